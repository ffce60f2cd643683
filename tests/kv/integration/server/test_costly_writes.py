"""Neither expensive writes nor the reads that are pipelined behind them can make one batch take arbitrarily long."""

import os
import signal
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.kv.support.rdb import payload
from tests.kv.support.scripts import Pending
from tests.support.waiting import SECONDS, eventually

SIZE = 32 << 20
Command = tuple[Any, ...]
COPY = ("COPY", "k", "copy", "REPLACE")
# LZF data that expands to a listpack of 264,001 zeros, and a list that consists of it.
LZF = b"\x07%b\xff\xff\0\1%b\0\xff" % ((528_009).to_bytes(4, "little"), b"\xe0\xff\1" * 2000)
COMPRESSED = b"\x12\1\2\xc3\x80%b\x80%b%b" % (len(LZF).to_bytes(4), (528_009).to_bytes(4), LZF)
# Each case has the commands that come first, and those that are repeated. The key "big" has SIZE bytes.
CASES: dict[str, tuple[list[Command], list[Command]]] = {
    "setbit": ([], [("DEL", "big"), ("SETBIT", "big", SIZE * 8 - 1, 1)]),
    "setrange": ([], [("SET", "big", ""), ("SETRANGE", "big", SIZE - 1, "x")]),
    "bitfield": ([], [("DEL", "big"), ("BITFIELD", "big", "SET", "u8", SIZE * 8 - 8, 1)]),
    "enlarged": ([("SETBIT", "k", SIZE * 8 - 1, 1)], [("BITOP", "NOT", "copy", "k")]),
    "renamed": ([("RENAME", "big", "k")], [COPY]),
    "script": ([("EVAL", "redis.call('rename', 'big', 'k')", 0)], [COPY]),
    "restore": ([], [("RESTORE", "k", 0, payload(COMPRESSED), "REPLACE")]),
    "getex": ([], [("GETEX", "big")]),
    "set-get": ([], [("SET", "big", "", "NX", "GET")]),
    "lmove": ([("RPUSH", "l", "x" * (8 << 20))], [("LMOVE", "l", "l", "LEFT", "RIGHT")]),
    "once": ([("ONCE", "token", 60_000, "GETEX", "big")], [("ONCE", "token", 60_000, "SET", "k", "v")]),
}


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"))
    yield process
    process.stop()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    nodes = KvCluster(tmp_path_factory.mktemp("cluster"), replicated=True, small_log=False)
    yield nodes
    nodes.stop()


@pytest.fixture
def client(kv: KvProcess) -> Iterator[Any]:
    with kv.client() as client:
        client.flushall()
        client.setrange("big", SIZE - 1, "x")
        yield client


def queue(pipeline: Any, case: str, times: int) -> Any:
    first, repeated = CASES[case]
    for command in first + repeated * times:
        pipeline.execute_command(*command)
    return pipeline


def kill(client: Any) -> bool:
    try:
        return bool(client.script_kill())
    except redis.ResponseError:
        return False


def kill_transaction(kv: KvProcess, client: Any, commands: list[Command]) -> None:
    with Pending(kv, ("MULTI",), *commands) as transaction:
        for _ in range(1 + len(commands)):
            transaction.reply()
        transaction.send(("EXEC",))
        eventually(lambda: kill(client))
        assert transaction.error().startswith("EXECABORT")


@pytest.mark.parametrize("case", CASES)
def test_costly_transaction_runs_tentatively_and_can_be_killed(kv: KvProcess, client: Any, case: str) -> None:
    first, repeated = CASES[case]
    kill_transaction(kv, client, [("SET", "first", 1), *first, *repeated * 2000])
    assert client.keys() == ["big"]


def test_tentative_transaction_that_rotates_a_list_is_applied_once(client: Any) -> None:
    items = [f"{number:05000}" for number in range(7)]
    client.rpush("l", *items)
    transaction = client.pipeline()
    for _ in range(100):
        transaction.lmove("l", "l")
    assert transaction.execute() == [items[number % 7] for number in range(100)]
    assert client.lrange("l", 0, -1) == items[2:] + items[:2]


@pytest.mark.full
def test_transaction_is_timed_although_its_node_has_not_seen_its_source_grow(cluster: KvCluster) -> None:
    follower = cluster.followers()[0]
    commands: list[Command] = [("SET", "first", 1), *[COPY] * 2000]
    with cluster.leader().client() as leader, Pending(follower, ("MULTI",), *commands) as transaction:
        for _ in range(1 + len(commands)):
            transaction.reply()
        os.killpg(follower.process.pid, signal.SIGSTOP)
        try:
            leader.setrange("k", SIZE - 1, "x")
            transaction.send(("EXEC",))
        finally:
            os.killpg(follower.process.pid, signal.SIGCONT)
        with follower.client() as client:
            eventually(lambda: kill(client))
        assert transaction.error().startswith("EXECABORT")
        assert not leader.exists("first", "copy")


@pytest.mark.full
def test_transaction_whose_writes_take_too_long_is_discarded(client: Any) -> None:
    with pytest.raises(redis.ResponseError, match="more than 5 seconds"):
        queue(client.pipeline(), "renamed", 20_000).execute()
    assert client.keys() == ["big"]


def test_transaction_may_set_many_bits_at_high_offsets(client: Any) -> None:
    transaction = client.pipeline().set("other", 1)
    for bit in range(2000):
        transaction.setbit("big", SIZE * 4 + bit, 1)
    assert transaction.get("other").execute() == [True, *[0] * 2000, "1"]
    assert client.bitcount("big", SIZE // 2, SIZE // 2 + 1000) == 2000


@pytest.mark.full
def test_pipeline_that_deletes_and_recreates_a_large_key_is_split(kv: KvProcess, client: Any) -> None:
    requests = b"DEL big\r\nSETBIT big %d 1\r\n" % (SIZE * 8 - 1) * 40
    before = kv.count_entries()
    with socket.create_connection(("127.0.0.1", kv.port), SECONDS) as sock, sock.makefile("rb") as replies:
        sock.sendall(requests)
        assert replies.read(8 * 40) == b":1\r\n:0\r\n" * 40
    assert kv.count_entries() - before > 2


@pytest.mark.full
@pytest.mark.parametrize("transaction", [False, True])
def test_tentative_writes_through_a_follower_are_applied_once(cluster: KvCluster, transaction: bool) -> None:
    with cluster.followers()[0].client() as client:
        client.set("n", 0)
        client.setrange("big", SIZE - 2, "x\0")
        pipeline = client.pipeline(transaction=transaction).incr("n")
        for _ in range(100):
            pipeline.execute_command("BITFIELD", "big", "INCRBY", "u8", SIZE * 8 - 8, 1)
        assert pipeline.get("n").execute() == [1, *([count] for count in range(1, 101)), "1"]
    with cluster.leader().client() as client:
        assert (client.get("n"), client.getrange("big", -1, -1)) == ("1", chr(100))


def test_transaction_that_repeats_one_large_stream_entry_can_be_killed(kv: KvProcess, client: Any) -> None:
    client.xadd("s", {"f": "x" * (15 << 20)}, "1")
    client.eval("for i = 2, 2000 do redis.call('xadd', 's', i, 'f', 'v') end", 0)
    client.xgroup_create("s", "g", "0")
    kill_transaction(kv, client, [("XCLAIM", "s", "g", "alice", 0, "1", "FORCE")] * 3000)


@pytest.mark.full
def test_write_with_an_oversized_reply_reports_that_it_was_executed(tmp_path: Path) -> None:
    node = KvProcess(tmp_path, "limits: {output: 1MB}\n")
    try:
        with node.client() as client:
            client.xgroup_create("s", "g", "0", mkstream=True)
            for _ in range(3):
                client.xadd("s", {"f": "x" * 500_000})
                client.rpush("l", "x" * 500_000)
            for command in ("XREADGROUP GROUP g alice NOACK STREAMS s >", "LPOP l 3"):
                with pytest.raises(redis.ResponseError, match="was executed, but its reply was discarded"):
                    client.execute_command(*command.split())
            assert (client.xinfo_groups("s")[0]["lag"], client.llen("l")) == (0, 0)
    finally:
        node.stop()


@pytest.mark.full
def test_transaction_that_decodes_one_sketch_many_times_can_be_killed(kv: KvProcess, client: Any) -> None:
    client.pfadd("h", *range(1500))
    kill_transaction(kv, client, [("PFADD", "h", 1)] * 200_000)


@pytest.mark.full
def test_pipelined_reads_with_oversized_replies_do_not_share_one_batch(tmp_path: Path) -> None:
    node = KvProcess(tmp_path, "limits: {output: 1MB}\n")

    def pipeline(client: Any, key: str, times: int) -> list[Any]:
        commands = client.pipeline(transaction=False)
        for _ in range(times):
            commands.incr("n").lrange(key, 0, -1)
        return list(commands.execute(raise_on_error=False))

    def is_disconnected_after_cheap_reads() -> bool:
        with node.client() as client:
            pipeline(client, "missing", 200)
            try:
                pipeline(client, "l", 100)
            except redis.ConnectionError:
                return True
            return False

    try:
        with node.client() as client:
            client.rpush("l", *["x" * 500_000] * 3)
            before = node.count_entries()
            replies = pipeline(client, "l", 50)
            assert replies[::2] == list(range(1, 51))
            assert all("reply was discarded" in str(reply) for reply in replies[1::2])
            assert node.count_entries() - before > 10
        eventually(is_disconnected_after_cheap_reads)
    finally:
        node.stop()


def test_sort_does_not_scan_its_options_for_each_item(client: Any) -> None:
    client.rpush("l", *[b"1"] * 60_000)
    assert client.execute_command("SORT", "l", *[b"ASC"] * 60_000, "GET", "#", "STORE", "sorted") == 60_000


def test_pipelined_stream_reads_without_block_share_log_entries(kv: KvProcess, client: Any) -> None:
    pipeline = client.pipeline(transaction=False).xgroup_create("s", "g", mkstream=True)
    for number in range(50):
        pipeline.xadd("s", {"n": number}).xreadgroup("g", "c", {"s": ">"}).xread({"s": "$"})
    before = kv.count_entries()
    pipeline.execute()
    assert kv.count_entries() - before < 25
    assert client.xpending("s", "g")["pending"] == 50
