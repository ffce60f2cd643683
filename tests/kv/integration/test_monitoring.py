"""Alert rules and dashboard of the key-value store, and what its figures count."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.contracts.monitoring import MonitoringContract
from tests.support.kv.cluster import KvCluster
from tests.support.kv.process import KvProcess
from tests.support.waiting import eventually

SMALL = "limits: {request: 1MB, segment: 4MB}\n"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    """A cluster of one."""
    made = KvCluster(tmp_path_factory.mktemp("kv"), 1, f"replicas: 1\n{SMALL}")
    yield made.nodes[1]
    made.stop()


def figures(node: KvProcess) -> dict[str, float]:
    found = re.findall(r"^fastcore_kv_(\S+) (\S+)$", node.get("/metrics"), re.MULTILINE)
    return {name: float(value) for name, value in found}


class TestMonitoring(MonitoringContract):
    service = "kv"

    @pytest.fixture
    def exposition(self, node: KvProcess) -> str:
        text: str = node.get("/metrics")
        return text


def test_what_happened_is_counted(node: KvProcess) -> None:
    before = figures(node)
    with node.client() as client:
        client.mset({"a": "x" * 100})
        assert (client.get("a"), client.get("b")) == ("x" * 100, None)
        now = figures(node)
        assert now["log_sync_seconds_count"] > before["log_sync_seconds_count"]
        assert 0 < now["log_sync_seconds_sum"] < 60
        assert now["keys"] == now["key_hits_total"] == now["key_misses_total"] == 1, "the cluster's own is not counted"
        assert now['nodes{state="up"}'] == now["clients"] == 1 and now["disk_full"] == 0 and now["cluster_joined"] == 1
        client.config_resetstat()
        client.get("a")
    assert figures(node)["commands_total"] > now["commands_total"], "a counter goes on"


def test_segments_are_as_large_as_settings_say(node: KvProcess, tmp_path: Path) -> None:
    """And may be others at the next start."""
    alone = KvProcess(tmp_path, "limits: {request: 1MB, segment: 8MB}\n")
    with alone.client() as client:
        client.set("k", "v")
    assert {file.stat().st_size for file in alone.data.glob("*.wal")} == {8 << 20}
    alone.stop()
    alone.file.write_text(alone.file.read_text().replace("segment: 8MB", "segment: 16MB"))
    alone.start()
    with alone.client() as client:
        assert client.get("k") == "v"
    eventually(lambda: figures(alone)["keys"] == 1)
    alone.stop()
