"""Metrics, alert rules and dashboard of the KV service."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.contracts.monitoring import MonitoringContract
from tests.support.waiting import eventually

SMALL = "limits: {request: 1MB}\n"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    """Start a single-node cluster."""
    cluster = KvCluster(tmp_path_factory.mktemp("kv"), 1, f"replicas: 1\n{SMALL}")
    yield cluster.nodes[1]
    cluster.stop()


def read_metrics(node: KvProcess) -> dict[str, float]:
    found = re.findall(r"^fastcore_kv_(\S+) (\S+)$", node.get("/metrics"), re.MULTILINE)
    return {name: float(value) for name, value in found}


class TestMonitoring(MonitoringContract):
    service = "kv"

    @pytest.fixture
    def exposition(self, node: KvProcess) -> str:
        text: str = node.get("/metrics")
        return text


def test_metrics_count_keys_hits_misses_and_syncs(node: KvProcess) -> None:
    before = read_metrics(node)
    with node.client() as client:
        client.mset({"a": "x" * 100})
        assert (client.get("a"), client.get("b")) == ("x" * 100, None)
        now = read_metrics(node)
        assert now["log_sync_seconds_count"] > before["log_sync_seconds_count"]
        assert 0 < now["log_sync_seconds_sum"] < 60
        assert now["request_seconds_count"] >= before["request_seconds_count"] + 3
        assert before["request_seconds_sum"] < now["request_seconds_sum"] < 60
        assert now["keys"] == now["key_hits_total"] == now["key_misses_total"] == 1, (
            "the cluster metadata key must not be counted"
        )
        assert now['nodes{state="up"}'] == now["clients"] == 1 and now["disk_full"] == 0 and now["cluster_joined"] == 1
        client.config_resetstat()
        client.get("a")
    assert read_metrics(node)["commands_total"] > now["commands_total"], "CONFIG RESETSTAT must not reset metrics"


def test_log_segment_size_follows_the_request_limit_and_can_change_at_restart(node: KvProcess, tmp_path: Path) -> None:
    standalone = KvProcess(tmp_path, "limits: {request: 1MB}\n")
    with standalone.client() as client:
        client.set("k", "v")
        assert sum(file.stat().st_size for file in standalone.data.iterdir()) < 1_000_000
        for _ in range(20):
            client.set("filler", "x" * 1_000_000)
        client.delete("filler")
    assert max(file.stat().st_size for file in standalone.data.glob("*.wal")) == 4 << 20
    standalone.stop()
    standalone.file.write_text(standalone.file.read_text().replace("request: 1MB", "request: 4MB"))
    standalone.start()
    with standalone.client() as client:
        assert client.get("k") == "v"
    eventually(lambda: read_metrics(standalone)["keys"] == 1)
    standalone.stop()
