"""A node whose data directory is incomplete or damaged, or whose disk is full."""

import gc
import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import redis

from fastcore._internal.kvserver import Node
from fastcore._internal.kvtransfer import SnapshotReader
from fastcore_client._shared.exits import UNAVAILABLE
from fastcore_services.cli.main import main
from tests.kv.support.cluster import single_node_cluster
from tests.kv.support.process import KvProcess
from tests.support.log_damage import flip_bit_in
from tests.support.ports import free_ports
from tests.support.small_disk import SmallDisk
from tests.support.waiting import eventually

SMALL = "limits: {request: 64KB}\n"
LEADERLESS = "leaderless: [{prefix: 'cart:', kind: register}]\n"
KEYS = 100

Start = Callable[..., KvProcess]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Start a node with KEYS keys."""
    started: list[KvProcess] = []

    def start_node(settings: str = "", *, clustered: bool = False, prefix: str = "key:") -> KvProcess:
        if clustered:
            settings += single_node_cluster(tmp_path / "data", *free_ports(1)) + "peer_secret: a secret of all nodes\n"
        started.append(KvProcess(tmp_path, SMALL + settings, data=tmp_path / "data"))
        with started[0].client() as client:
            for number in range(KEYS):
                client.set(f"{prefix}{number}", f"value-{number}")
        return started[0]

    yield start_node
    for node in started:
        node.kill()


def take_snapshot(node: KvProcess) -> Path:
    """Return the snapshot of the clients' keys, and stop the node."""
    with node.client() as client:
        client.bgsave()
        pattern = "1-*.copy" if (node.data / "cluster.json").exists() else "0-*.copy"
        eventually(lambda: list(node.data.glob(pattern)), "a snapshot")
    node.stop()
    return max(node.data.glob(pattern))


def refused(node: KvProcess, message: str) -> None:
    node.log.clear()
    with pytest.raises(AssertionError, match=message):
        node.start()
    assert node.process.returncode == UNAVAILABLE
    node.log.clear()


def count_keys(node: KvProcess, prefix: str = "key:") -> int:
    with node.client() as client:
        return sum(client.get(f"{prefix}{number}") == f"value-{number}" for number in range(KEYS))


MODES = [pytest.param(False, id="standalone"), pytest.param(True, id="cluster", marks=pytest.mark.full)]


@pytest.mark.parametrize("clustered", MODES)
def test_node_refuses_to_start_until_missing_data_files_are_restored(
    start: Start, clustered: bool, tmp_path: Path
) -> None:
    node = start(clustered=clustered)
    take_snapshot(node)
    options = {"id": 1, "secret": "a secret of all nodes"} if clustered else {}
    for patterns, reported in [
        (["*.wal"], "the write-ahead log is missing"),
        (["*wal*", "*.tmp"], "the write-ahead log is missing"),
        (["*.copy"], "a snapshot is missing"),
    ]:
        files = [file for pattern in patterns for file in node.data.glob(pattern)]
        for file in files:
            file.rename(tmp_path / file.name)
        with pytest.raises(OSError, match=f"{reported}.*put the original file back"):
            Node(node.data, request_bytes=1 << 16, segment_bytes=1 << 20, **options)
        for file in files:
            (tmp_path / file.name).rename(file)
    node.start()
    assert count_keys(node) == KEYS


@pytest.mark.full
def test_node_without_a_snapshot_refuses_to_start_if_its_log_is_missing(start: Start) -> None:
    node = start()
    node.stop()
    next(node.data.glob("*.wal")).unlink()
    refused(node, "the write-ahead log is missing")


@pytest.mark.full
def test_node_that_persists_keys_only_in_snapshots_refuses_to_start_if_its_snapshot_is_missing(start: Start) -> None:
    node = start("write: memory\n")
    node.stop()
    next(node.data.glob("*.copy")).unlink()
    refused(node, "a snapshot is missing")


@pytest.mark.full
def test_missing_node_identity_file_does_not_discard_the_log(start: Start) -> None:
    node = start()
    take_snapshot(node)
    node.start()
    with node.client() as client:
        client.set("after the snapshot", "1")
    node.stop()
    (node.data / "node").unlink()
    node.start()
    with node.client() as client:
        assert client.dbsize() == KEYS + 1


@pytest.mark.full
def test_node_that_lost_its_identity_file_recovers_its_keys_with_the_fix_that_its_error_suggests(start: Start) -> None:
    node = start()
    node.kill()
    (node.data / "node").unlink()
    refused(node, "create an empty file `node` there and run `fastcore kv repair`")
    (node.data / "node").touch()
    assert main(["kv", "repair", "--data", str(node.data)]) == 0
    node.start()
    assert count_keys(node) == KEYS


@pytest.mark.parametrize("clustered", MODES)
def test_damaged_last_record_is_reported_as_corruption_after_clean_stop(start: Start, clustered: bool) -> None:
    node = start(clustered=clustered)
    node.stop()
    segment = flip_bit_in(node.data, b"value-99")
    refused(node, rf"a record that had been synced to disk is damaged \({segment.name}, byte \d+\)")


@pytest.mark.parametrize(
    ("clustered", "directory"),
    [
        pytest.param(False, "", id="standalone"),
        pytest.param(True, "", id="cluster", marks=pytest.mark.full),
        pytest.param(True, "available/", id="leaderless", marks=pytest.mark.full),
    ],
)
def test_truncation_of_a_torn_log_tail_is_logged(start: Start, clustered: bool, directory: str) -> None:
    node = start(LEADERLESS if directory else "", clustered=clustered, prefix="cart:")
    node.kill()
    (segment,) = (node.data / directory).glob("*.wal")
    content = segment.read_bytes()
    end = len(content.rstrip(b"\0"))
    segment.write_bytes(content[: end - 1] + bytes(len(content) - end + 1))
    node.start()
    warning = rf"WARNING.* discarded \d+ bytes .* at byte \d+ of {directory}{segment.name}"
    eventually(lambda: re.search(warning, "".join(node.log)), "the warning")


@pytest.mark.full
def test_node_with_a_damaged_or_missing_leaderless_store_starts_after_the_fix_that_its_error_suggests(
    start: Start,
) -> None:
    node = start(LEADERLESS, clustered=True, prefix="cart:")
    node.stop()
    next((node.data / "available").glob("MANIFEST-*")).unlink()
    flip_bit_in(node.data / "available", b"value-99")
    refused(node, f"leaderless keys: .* run `fastcore kv repair --data {node.data}`")
    assert main(["kv", "repair", "--data", str(node.data)]) == 0
    node.start()
    assert count_keys(node, "cart:") == KEYS - 1
    node.stop()

    shutil.rmtree(node.data / "available")
    refused(node, r"leaderless keys \(available/\) is missing; put it back, or delete available\.expected")
    (node.data / "available.expected").unlink()
    node.start()
    assert count_keys(node, "cart:") == 0


@pytest.mark.full
def test_full_disk_and_recovery_are_logged(tmp_path: Path) -> None:
    with SmallDisk(tmp_path / "disk", 128 << 20) as disk:
        node = KvProcess(tmp_path, SMALL, data=disk.path)
        try:
            eventually((disk.path / "spare.tmp").exists, "the log's reserve")
            disk.fill()
            with node.client() as client:
                with pytest.raises(redis.ResponseError):
                    for number in range(2000):
                        client.set(str(number), "x" * 60_000)
                eventually(lambda: "problem DiskFull opened" in "".join(node.log), "the error")
                assert any("free other disk space" in condition["advice"] for condition in node.get("/conditions"))
                disk.free()
                eventually(lambda: "DiskFull" not in str(node.get("/conditions")), "the recovery")
                assert client.set("again", "x" * 60_000)
        finally:
            node.kill()


@pytest.mark.full
def test_node_with_a_full_disk_runs_scripts_that_only_delete(tmp_path: Path) -> None:
    delete = "return redis.call('del', KEYS[1])"
    with SmallDisk(tmp_path / "disk", 128 << 20) as disk:
        node = KvProcess(tmp_path, SMALL, data=disk.path)
        try:
            eventually((disk.path / "spare.tmp").exists, "the log's reserve")
            with node.client() as client:
                client.mset({"kept": 1, "alone": 1, "queued": 1})
                disk.fill()
                with pytest.raises(redis.ResponseError, match="disk is full"):
                    for number in range(2000):
                        client.set(str(number), "x" * 60_000)
                with pytest.raises(redis.ResponseError, match="disk is full"):
                    client.eval("redis.call('del', 'kept') redis.pcall('set', 'new', 1)", 0)
                assert client.eval(delete, 1, "alone") == 1
                assert client.pipeline().eval(delete, 1, "queued").execute() == [1]
            node.kill()
            node.start()
            with node.client() as client:
                assert client.mget("kept", "new", "alone", "queued") == ["1", None, None, None]
        finally:
            node.kill()


def test_garbage_collecting_a_node_in_a_reference_cycle_unlocks_its_data_directory(tmp_path: Path) -> None:
    gc.collect()  # The next collection then clears objects in creation order, starting with the node.
    cycle: list[object] = [Node(tmp_path, request_bytes=1 << 16, segment_bytes=1 << 20)]
    cycle.append(cycle)
    del cycle
    gc.collect()
    Node(tmp_path, request_bytes=1 << 16, segment_bytes=1 << 20)


def test_snapshot_reader_collected_in_reference_cycle_does_not_crash(start: Start) -> None:
    path = take_snapshot(start())
    gc.collect()
    cycle: list[object] = [SnapshotReader(path)]
    cycle.append(cycle)
    del cycle
    gc.collect()
