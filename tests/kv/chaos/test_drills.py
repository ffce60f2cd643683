"""Ordinary events in production, under steady traffic and with default settings. Redis is the control."""

import contextlib
import shutil
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from tests.kv.support.drills import (
    ONE,
    PATIENCE_SECONDS,
    REDIS,
    THREE,
    Store,
    connect,
    make_slow_union,
    steady_traffic,
)
from tests.kv.support.scripts import Pending
from tests.support.chaos_report import FaultCounts, Report

pytestmark = pytest.mark.timeout(120)
on_each = pytest.mark.parametrize("kind", [REDIS, ONE, THREE])

MB = 1 << 20
MILLION = 1_000_000


@pytest.fixture
def stack(tmp_path: Path) -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as instance:
        yield instance
    shutil.rmtree(tmp_path)  # The drills write gigabytes in total.


def write_values(store: Store, count: int, size: int, keys: int, **options: int) -> None:
    """Send `count` SET commands for `keys` different keys, in pipelines of 500."""
    for first in range(0, count, 500):
        pipeline = store.client.pipeline(transaction=False)
        for number in range(first, min(first + 500, count)):
            pipeline.set(f"key:{number % keys}", bytes(size), **options)
        assert all(pipeline.execute())


def resident_megabytes(store: Store) -> list[int]:
    found = []
    for port in store.ports:
        with connect(port) as client:
            found.append(client.info("memory")["used_memory_rss"] // MB)
    return found


@on_each
def test_rolling_restart(kind: str, tmp_path: Path, stack: contextlib.ExitStack, report: Report) -> None:
    store = Store(kind, tmp_path, stack)
    with steady_traffic(store, "rolling restart", report, restarts=len(store.ports)) as traffic:
        if kind == REDIS:
            store.redis.process.terminate()
            store.redis.process.wait()
            store.redis.start()
        for node in store.nodes:
            node.stop()
            node.start()
            traffic.wait()
    if kind == THREE:
        store.assert_logged("leader")
        assert any(store.metric("leader_changes_total"))


def test_leader_is_replaced_by_an_empty_node(tmp_path: Path, stack: contextlib.ExitStack, report: Report) -> None:
    store = Store(THREE, tmp_path, stack)
    write_values(store, 20_000, 1000, 20_000)
    with steady_traffic(store, "a node is replaced", report, restarts=1):
        node = store.cluster.leader()
        node.stop()
        shutil.rmtree(node.data)
        node.launch()
        store.assert_logged("joined the cluster")
        node.wait_for_line("installed a snapshot")
        store.cluster.wait_until_replicated()
    assert store.metric("keys") == [20_003] * 3


@on_each
def test_syncs_take_2_ms(kind: str, tmp_path: Path, stack: contextlib.ExitStack, report: Report) -> None:
    store = Store(kind, tmp_path, stack, sync_ms=[2, 2, 2])
    transaction = [("MULTI",), ("INCR", "n"), ("EXPIRE", "n", 60), ("EXEC",)]
    with steady_traffic(store, "syncs take 2 ms", report), store.client.pipeline(transaction=False) as pipeline:
        for _ in range(25):
            for command in transaction * 200:
                pipeline.execute_command(*command)
            pipeline.execute()
    assert store.client.get("n") == b"5000"
    assert all(0 < syncs < 2500 for syncs in store.metric("log_sync_seconds_count"))


def test_syncs_of_one_follower_take_200_ms(tmp_path: Path, stack: contextlib.ExitStack, report: Report) -> None:
    store = Store(THREE, tmp_path, stack, sync_ms=[2, 2, 200])
    if store.cluster.leader() is (slow := store.cluster.nodes[3]):
        slow.stop()
        slow.start()
    with steady_traffic(store, "one follower's syncs take 200 ms", report) as traffic:
        traffic.wait(200)
    assert traffic.slowest_median() < 0.1, "a request that waits for the slow disk takes at least 200 ms"
    assert max(store.metric("log_sync_seconds_sum")) >= 0.2


@pytest.mark.parametrize("kind", [REDIS, ONE])
def test_writes_outpace_the_disk(kind: str, tmp_path: Path, stack: contextlib.ExitStack, report: Report) -> None:
    store = Store(kind, tmp_path, stack, sync_ms=[300], write="quorum")
    with steady_traffic(store, "320 MB without waiting for syncs of 300 ms", report):
        write_values(store, 20_000, 16_384, 2000)


@on_each
def test_large_value_script_and_transaction(
    kind: str, tmp_path: Path, stack: contextlib.ExitStack, report: Report
) -> None:
    store = Store(kind, tmp_path, stack)
    value = b"0123456789abcdef" * (100 * MB // 16)
    with steady_traffic(store, "a 100 MB value", report):
        assert store.client.set("large", value) and store.client.getdel("large") == value
    store.client.flushall()
    with steady_traffic(store, "a script on a million keys", report):
        store.client.eval("for i = 1, ARGV[1] do redis.call('set', i, i) end", 0, MILLION)
    assert store.client.delete(*(f"counter:{port}" for port in store.ports)) and store.client.dbsize() == MILLION
    request = b"MULTI\r\n%bEXEC\r\n" % b"".join(b"DEL %d\r\n" % (number + 1) for number in range(MILLION))
    expected = b"+OK\r\n%b*%d\r\n%b" % (b"+QUEUED\r\n" * MILLION, MILLION, b":1\r\n" * MILLION)
    sock = stack.enter_context(socket.create_connection(("127.0.0.1", store.ports[0]), PATIENCE_SECONDS))
    with steady_traffic(store, "a transaction on a million keys", report), sock.makefile("rb") as replies:
        sock.sendall(request)
        assert replies.read(len(expected)) == expected
    assert kind == REDIS or any(store.metric("slow_commands_total"))


@on_each
def test_ten_times_maxmemory_is_written(kind: str, tmp_path: Path, stack: contextlib.ExitStack, report: Report) -> None:
    store = Store(kind, tmp_path, stack)
    store.client.config_set("maxmemory", 32 * MB, "maxmemory-policy", "volatile-lru")  # The counters have no TTL.
    before = resident_megabytes(store)
    with steady_traffic(store, "ten times maxmemory is written", report):
        write_values(store, 16_384, 20_480, MILLION, ex=3600)
    growth = [after - first for first, after in zip(before, resident_megabytes(store), strict=True)]
    assert max(growth) < 4 * 32 and all(size < 34 * MB for size in store.metric("key_bytes"))
    assert kind == REDIS or max(store.metric("evicted_keys_total")) > 14_000


@on_each
def test_command_takes_ten_seconds(kind: str, tmp_path: Path, stack: contextlib.ExitStack, report: Report) -> None:
    store = Store(kind, tmp_path, stack)
    with connect(store.ports[-1]) as client:
        arguments = make_slow_union(client, 10)
        changes = store.metric("leader_changes_total")
        slow = sum(store.metric("slow_commands_total"))
        with steady_traffic(store, "a ten-second command", report):
            assert len(client.execute_command("ZUNION", *arguments)) == 50_000
    assert store.metric("leader_changes_total") == changes
    assert kind == REDIS or sum(store.metric("slow_commands_total")) > slow
    assert not [line for node in store.nodes for line in node.log if " is down" in line]


@on_each
def test_subscriber_does_not_read(kind: str, tmp_path: Path, stack: contextlib.ExitStack, report: Report) -> None:
    store = Store(kind, tmp_path, stack)
    servers = store.nodes or [store.redis]
    stalled, reader = (stack.enter_context(Pending(servers[i], ("SUBSCRIBE", "news"))) for i in (0, -1))
    assert stalled.reply() and reader.reply()
    before = resident_megabytes(store)
    with steady_traffic(store, "50 MB for a subscriber that does not read", report):
        for number in range(1000):
            text = b"%50000d" % number
            receivers = store.client.publish("news", text)
            assert reader.reply()[1][2][1] == text
    assert receivers == 1
    assert all(after < first + 64 for first, after in zip(before, resident_megabytes(store), strict=True))
    assert all(size < 5 * MB for size in store.metric("log_bytes") + store.metric("snapshot_bytes"))
    assert kind == REDIS or sum(store.metric("slow_clients_total")) == 1


def test_subscribers_miss_nothing_when_the_leader_is_killed(
    tmp_path: Path, stack: contextlib.ExitStack, report: Report
) -> None:
    """A subscriber may instead be disconnected, which tells it that it has missed messages."""
    store = Store(THREE, tmp_path, stack)

    def receive(subscriber: Pending) -> tuple[list[int], bool]:
        numbers: list[int] = []
        try:
            while (text := subscriber.reply()[1][2][1]) != b"end":
                numbers.append(int(text))
        except AssertionError, ConnectionError:  # The server has closed the connection.
            return numbers, False
        return numbers, True

    with ThreadPoolExecutor() as pool:
        results = []
        for node in store.nodes:
            subscriber = stack.enter_context(Pending(node, ("SUBSCRIBE", "news")))
            subscriber.reply()
            results.append(pool.submit(receive, subscriber))
        acknowledged = set[int]()
        for numbers in (range(first, first + 100) for first in range(0, 10_000, 100)):
            if numbers[0] == 3000:
                pool.submit(store.nodes[-1].kill)
            with contextlib.suppress(redis.ConnectionError), store.client.pipeline(transaction=False) as pipeline:
                for number in numbers:
                    pipeline.publish("news", number)
                pipeline.execute()
                acknowledged.update(numbers)
        store.client.publish("news", "end")
    received = [result.result() for result in results]
    lost = sum(len(acknowledged - set(numbers)) for numbers, is_open in received if is_open)
    duplicated = sum(len(numbers) - len(set(numbers)) for numbers, _ in received)
    closed = sum(not is_open for _, is_open in received)
    scenario = f"the leader is killed during PUBLISH: {closed} of 3 subscribers closed"
    report(FaultCounts("kv", scenario, 1, len(acknowledged), lost, duplicated))
    assert not lost and not duplicated and all(numbers == sorted(numbers) for numbers, _ in received)
