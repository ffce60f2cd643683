"""Writes that are larger than a log record, or that arrive faster than the disk syncs them."""

import contextlib
from pathlib import Path
from random import Random

import pytest

from fastcore_services.kv.repair.diagnosis import Diagnosis
from tests.kv.support.cluster import KvCluster
from tests.kv.support.damage import flip_byte
from tests.kv.support.drills import slow_disk
from tests.kv.support.process import KvProcess

SMALL_PARTS = "limits: {request: 256KB}\nsnapshot: {log_size: 1GB}\n"
"""Log entries are split into parts of 32 KB."""
VALUE = Random(1).randbytes(200_000)


def test_entry_with_a_torn_tail_stays_dropped_after_later_writes(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        node = KvProcess(tmp_path, SMALL_PARTS)
        stack.callback(node.kill)
        with node.client() as client:
            client.set("whole", VALUE)
            client.mset({"torn": VALUE, "tail": "the last part"})
        node.kill()
        (node.data / "wal.state").unlink()
        (segment,) = (file for file in node.data.glob("*.wal") if b"the last part" in file.read_bytes())
        content = segment.read_bytes()
        segment.write_bytes(content[: content.index(b"the last part")].ljust(len(content), b"\0"))
        for key in "first", "second":
            node.start()
            with node.client(decode_responses=False) as client:
                client.set(key, VALUE)
                assert client.mget("whole", "torn", "tail", "first") == [VALUE, None, None, VALUE]
            node.kill()


@pytest.mark.parametrize("lost_part", [None, 0, 3])
def test_repair_reads_only_whole_entries(tmp_path: Path, lost_part: int | None) -> None:
    node = KvProcess(tmp_path, SMALL_PARTS)
    with node.client() as client:
        client.set("first", VALUE)
        client.set("second", VALUE[::-1])
    node.stop()
    if lost_part is not None:
        flip_byte(node.data, "*.wal", VALUE[lost_part << 15 :][:16])
    diagnosis = Diagnosis(node.data, 60)
    assert not diagnosis.unappliable
    assert diagnosis.outcomes[0].keys == (2 if lost_part is None else 1)


@pytest.mark.full
def test_writes_wait_for_a_slow_disk(tmp_path: Path) -> None:
    node = KvProcess(tmp_path, "write: quorum\nlimits: {request: 2MB}\n", environment=slow_disk(tmp_path, 300))
    try:
        with node.client() as client, client.pipeline(transaction=False) as pipeline:
            for number in range(1500):
                pipeline.set(f"key{number}", VALUE[:16384])
            assert all(pipeline.execute())
    finally:
        node.kill()


@pytest.mark.full
def test_large_value_is_forwarded_and_survives_restarts_and_snapshot_transfer(tmp_path: Path) -> None:
    value = VALUE * 500
    cluster = KvCluster(tmp_path, settings="limits: {request: 512MB}\n", replicated=True)
    try:
        cluster.wait_until_balanced()
        leader = cluster.leader()
        (follower, absent) = cluster.followers()
        absent.stop()
        changes = follower.count_leader_changes()
        with follower.client(decode_responses=False) as client:
            assert client.append("large", value) == len(value)
        assert follower.count_leader_changes() == changes
        leader.wait_for_line("(group 1|groups 0-1): compacted the Raft log")
        absent.start()
        absent.wait_for_line("installed a snapshot")
        with absent.client(decode_responses=False) as client:
            assert client.append("large", VALUE * 50) == len(VALUE) * 550
        cluster.kill()
        assert Diagnosis(leader.data, 60).outcomes[1].keys == 1
        cluster.start()
        for node in cluster.nodes.values():
            with node.client(decode_responses=False) as client:
                assert client.get("large") == VALUE * 550
    finally:
        cluster.kill()
