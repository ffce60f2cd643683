"""Replicas are compared in the background and on demand."""

import json
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.kv.support.cluster import KvCluster, RedirectingClient
from tests.kv.support.damage import forge_snapshots, kv_command, take_snapshot
from tests.kv.support.process import KvProcess
from tests.support.waiting import eventually

pytestmark = [pytest.mark.full, pytest.mark.timeout(300)]

SETTINGS = "limits: {request: 1MB}\nchecksum_interval: 1s\n"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path, settings=SETTINGS)
    yield cluster
    cluster.stop()


def test_replica_checksums_match_while_keys_expire_and_writes_continue(cluster: KvCluster) -> None:
    cluster.wait_until_balanced()
    leader = cluster.leader()
    stop = threading.Event()

    def write() -> None:
        with leader.client() as client:
            client.execute_command("CONSISTENCY", "WRITE", "quorum")
            while not stop.is_set():
                number = client.incr("counter")
                client.set(f"key{number % 500}", number, px=1 + number % 50)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        checks = [kv_command("verify", "-c", leader.file, "--json") for _ in range(3)]
        assert writer.is_alive()
    finally:
        stop.set()
        writer.join()
    assert [check.returncode for check in checks] == [0, 0, 0], checks
    results = [json.loads(check.stdout)[1]["checksums"] for check in checks]
    assert all(len(result) == 3 for result in results) and len({result["1"] for result in results}) == 3
    assert not any("mismatch" in line for node in cluster.running for line in node.log)


def test_replica_checksums_can_be_verified_in_a_raft_group_that_receives_no_writes(cluster: KvCluster) -> None:
    cluster.wait_until_balanced()
    leader = cluster.leader()
    with leader.client() as client:
        client.set("key", "value")
        for _ in range(3):
            check = kv_command("verify", "-c", leader.file, "--timeout", "20")
            assert check.returncode == 0, check.stderr
            assert client.get("key") == "value"


def test_replica_with_diverged_data_is_reported_until_it_is_replaced(cluster: KvCluster) -> None:
    call = RedirectingClient(cluster)
    call("SET", "key", "original value")
    call.close()
    healthy = cluster.nodes[1]
    diverged = cluster.nodes[3]
    take_snapshot(diverged, b"original value")
    diverged.stop()
    forge_snapshots(diverged.data, b"original value", b"modified value")
    diverged.start()

    eventually(lambda: "Diverged node(s): 3." in str(healthy.get("/conditions")), "the background check finds it", 60)
    assert any("different data: checksum mismatch in group 1" in line for line in healthy.log)
    assert "\nfastcore_kv_diverged_groups 1" in healthy.get("/metrics")
    for name in "status", "verify":
        result = kv_command(name, "-c", healthy.file)
        assert result.returncode == 1 and "Replicas differ" in result.stdout and "kv repair --replace" in result.stdout

    diverged.stop()
    assert kv_command("repair", "--replace", "-c", diverged.file).returncode == 0
    diverged.start()
    cluster.wait_until_replicated()
    assert kv_command("verify", "-c", healthy.file).returncode == 0
    eventually(lambda: "\nfastcore_kv_diverged_groups 0" in healthy.get("/metrics"), "the report clears")
    with diverged.client() as client:
        client.readonly()
        assert client.get("key") == "original value"


def test_cluster_can_be_rebuilt_from_one_good_replica_if_all_replica_checksums_differ(cluster: KvCluster) -> None:
    cluster.retry("SET", "key", "original value")
    for node in cluster.running:
        take_snapshot(node, b"original value")
    cluster.stop()
    for number in 2, 3:
        forge_snapshots(cluster.nodes[number].data, b"original value", b"modified in #%d" % number)
    cluster.start()
    good = cluster.nodes[1]
    eventually(
        lambda: "Diverged node(s): 1, 2, 3." in str(good.get("/conditions")), "the background check finds it", 60
    )
    assert "`fastcore kv repair --force-new-cluster` on the one that is right" in str(good.get("/conditions"))

    def read_locally(node: KvProcess) -> object:
        with node.client() as client:
            client.readonly()
            return client.get("key")

    assert [node for node in cluster.running if read_locally(node) == "original value"] == [good]
    cluster.stop()
    for node in cluster.nodes.values():
        assert (
            kv_command("repair", "--force-new-cluster" if node is good else "--replace", "-c", node.file).returncode
            == 0
        )
    cluster.start()
    cluster.wait_until_replicated()
    assert kv_command("verify", "-c", good.file).returncode == 0
    assert cluster.retry("GET", "key") == "original value"
