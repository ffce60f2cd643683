"""Numbered databases and keyspace notifications. test_command_fuzz.py compares replies and events with Redis."""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.kv.support.cluster import KvCluster
from tests.kv.support.keyspace_events import MARKER, EventSubscriber
from tests.kv.support.process import KvProcess
from tests.kv.support.redis_twin import Word
from tests.kv.support.sanitized_node import run_pipeline
from tests.support.waiting import SECONDS, eventually

SETTINGS = "notify_keyspace_events: Ex$x\n"
OK = ("+", b"OK")

Connect = Callable[[int], "redis.Redis"]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"), SETTINGS)
    yield process
    process.stop()


@pytest.fixture
def connect(node: KvProcess) -> Iterator[Connect]:
    """Opens a client with one connection to a database of the emptied node."""
    run_pipeline(node.port, [["FLUSHALL"]])
    with contextlib.ExitStack() as stack:
        yield lambda db: stack.enter_context(node.client(2, db=db, single_connection_client=True))


def values(port: int, *commands: list[Word]) -> list[Any]:
    return [value for _, value in run_pipeline(port, commands)]


def test_clearing_a_cache_database_keeps_the_other_databases(connect: Connect) -> None:
    jobs = connect(0)
    cache = connect(1)
    jobs.rpush("name", "job")
    cache.set("name", "page", ex=1000)
    assert cache.client_info()["db"] == 1
    assert {db: (row["keys"], row["expires"]) for db, row in jobs.info("keyspace").items()} == {
        "db0": (1, 0),
        "db1": (1, 1),
    }
    assert (cache.dbsize(), cache.scan()[1], cache.randomkey()) == (1, ["name"], "name")
    cache.flushdb()
    assert (cache.keys(), jobs.keys()) == ([], ["name"])
    cache.flushall()
    assert jobs.keys() == []


def test_select_lasts_until_reset_but_not_beyond_a_script_or_an_aborted_transaction(
    node: KvProcess, connect: Connect
) -> None:
    for db in range(4):
        connect(db).set("db", db)
    get: list[Word] = ["GET", "db"]
    assert values(node.port, ["MULTI"], ["SELECT", 2], ["SET", "a", 1], ["EXEC"], get)[-1] == b"2"
    assert values(node.port, ["SELECT", 1], ["MULTI"], ["SELECT", 2], ["DISCARD"], get)[-1] == b"1"
    aborted: list[list[Word]] = [["WATCH", "a"], ["SET", "a", 1], ["MULTI"], ["SELECT", 2], ["DEL", "db"], ["EXEC"]]
    assert values(node.port, *aborted, get)[-2:] == [None, b"0"]
    script = "local before = redis.call('get', 'db'); redis.call('select', 3); return before .. redis.call('get', 'db')"
    assert values(node.port, ["SELECT", 1], ["EVAL", script, 0], get, ["RESET"], get)[1:] == [
        b"13",
        b"1",
        b"RESET",
        b"0",
    ]


@pytest.mark.parametrize(
    ("change", "aborts"),
    [
        (["SET", "k", 2], False),
        (["FLUSHDB"], False),
        (["SWAPDB", 0, 1], True),
        (["COPY", "k", "k", "DB", 1, "REPLACE"], True),
    ],
)
def test_watch_applies_to_the_database_in_which_it_was_sent(connect: Connect, change: list[Word], aborts: bool) -> None:
    other = connect(0)
    watcher = connect(1)
    other.set("k", 1)
    watcher.set("k", 1)
    watcher.execute_command("WATCH", "k")
    other.execute_command(*change)
    for command in (["SELECT", 2], ["MULTI"], ["INCR", "count"]):
        watcher.connection.send_command(*command)  # type: ignore[union-attr]
        watcher.connection.read_response()  # type: ignore[union-attr]
    assert watcher.execute_command("EXEC") == (None if aborts else [1])


@pytest.mark.parametrize(("db", "aborts"), [(0, False), (1, True)])
@pytest.mark.parametrize("creation", [["SET", "k", 1], ["EVAL", "return redis.call('sadd', 'k', 1)", 0]])
def test_watch_notices_a_missing_key_that_was_created_and_deleted(
    node: KvProcess, connect: Connect, creation: list[Word], db: int, aborts: bool
) -> None:
    watch: list[list[Word]] = [["SELECT", 1], ["WATCH", "k", "other"], ["SELECT", db]]
    transaction: list[list[Word]] = [["MULTI"], ["SET", "a", 1], ["EXEC"]]
    replies = values(node.port, *watch, creation, ["DEL", "k"], *transaction, *watch, *transaction)
    assert (replies[7] is None, replies[-1] is None) == (aborts, False)


@pytest.mark.parametrize("command", [["SWAPDB", 0, 1], ["MOVE", "queue", 1], ["COPY", "queue", "queue", "DB", 1]])
def test_blocked_client_is_served_only_when_data_reaches_its_database(connect: Connect, command: list[Word]) -> None:
    producer = connect(0)
    waiters: list[Any] = [connect(2).connection, connect(1).connection]
    for count, waiter in enumerate(waiters, start=1):
        waiter.send_command("BLPOP", "queue", 0)
        eventually(lambda n=count: producer.info("clients")["blocked_clients"] == n, "a blocked client")  # type: ignore[misc]
    producer.rpush("queue", "job", "more")
    producer.execute_command(*command)
    assert waiters[1].read_response() == ["queue", "job"]
    assert producer.info("clients")["blocked_clients"] == 1
    waiters[0].disconnect()
    eventually(lambda: producer.info("clients")["blocked_clients"] == 0, "the disconnect")


def test_once_token_belongs_to_one_database(connect: Connect) -> None:
    script = "redis.call('select', 5); return redis.call('incr', 'n')"
    for db, total in ((0, 1), (1, 2), (0, 1), (1, 2)):
        assert connect(db).execute_command("ONCE", "a", 10**6, "INCR", "n") == 1
        assert connect(db).execute_command("ONCE", "b", 10**6, "EVAL", script, 0) == total


@pytest.mark.full
def test_sharded_cluster_has_one_database_and_publishes_each_event_on_one_node(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        cluster = KvCluster(tmp_path, settings="notify_keyspace_events: E$\n", groups=1)
        stack.callback(cluster.kill)
        cluster.wait_until_balanced()
        port = cluster.leader().port
        commands: list[list[Word]] = [["SELECT", 1], ["SWAPDB", 0, 1], ["MOVE", "a", 1], ["COPY", "a", "a", "DB", 1]]
        commands += [["ONCE", "t", 1000, "MOVE", "a", 1], ["EVAL", "return redis.call('select', 1)", 1, "a"]]
        assert all(b"not allowed in cluster mode" in reply for reply in values(port, *commands))

        subscribers = [stack.enter_context(EventSubscriber(one.port)) for one in cluster.running]
        cluster.retry("SET", "a", 1)
        cluster.wait_until_replicated()
        run_pipeline(port, [MARKER])
        assert [event for one in subscribers for event in one.read_until_marker()] == [(b"__keyevent@0__:set", b"a")]


# --- notifications ---


def test_event_flags_are_validated_and_reported_in_canonical_order(connect: Connect) -> None:
    client = connect(0)
    name = "notify-keyspace-events"
    assert client.config_get(name) == {name: "$xE"}
    with pytest.raises(redis.ResponseError, match="Invalid event class character"):
        client.config_set(name, "Eq")
    for flags, reported in (("", ""), ("mEKg$lshzxetd", "AKEm"), ("Ex$", "$xE")):
        client.config_set(name, flags)
        assert client.config_get(name) == {name: reported}


def test_expired_event_is_published_although_no_client_uses_the_key(node: KvProcess, connect: Connect) -> None:
    with EventSubscriber(node.port) as subscriber:
        connect(7).set("session", 1, px=1)
        assert subscriber.read() == (b"__keyevent@7__:set", b"session")
        assert subscriber.read() == (b"__keyevent@7__:expired", b"session")


def test_config_set_selects_only_expired_events(node: KvProcess, connect: Connect) -> None:
    client = connect(0)
    previous = client.config_get("notify-keyspace-events")["notify-keyspace-events"]
    client.config_set("notify-keyspace-events", "Ex")
    try:
        with EventSubscriber(node.port) as subscriber:
            client.set("session", 1, px=1)
            assert subscriber.read() == (b"__keyevent@0__:expired", b"session")
    finally:
        client.config_set("notify-keyspace-events", previous)


@pytest.mark.full
def test_restarted_node_does_not_report_the_same_expired_keys_again(tmp_path: Path) -> None:
    node = KvProcess(tmp_path, "notify_keyspace_events: Ex\n")
    try:
        with node.client() as client:
            client.eval("for i = 1, 100000 do redis.call('set', i, 1, 'px', 1) end", 0)
            eventually(lambda: client.info("stats")["expired_keys"] == 100_000, "the keys to expire")
            client.set("durable", 1)
        node.kill()
        node.start()
        with EventSubscriber(node.port) as subscriber, node.client() as client:
            client.set("new", 1, px=1)
            assert subscriber.read() == (b"__keyevent@0__:expired", b"new")
    finally:
        node.kill()


def test_killed_script_publishes_no_events(node: KvProcess, connect: Connect) -> None:
    client = connect(0)
    client.config_set("busy-reply-threshold", 1)
    with EventSubscriber(node.port) as subscriber:
        looping: Any = connect(0).connection
        looping.send_command("EVAL", "redis.call('set', 'lost', 1); while true do end", 0)
        eventually(lambda: run_pipeline(node.port, [["SCRIPT", "KILL"]]) == [OK], "the script to be killed")
        with pytest.raises(redis.ResponseError, match="killed"):
            looping.read_response()
        client.config_set("busy-reply-threshold", 5000)
        client.eval("redis.call('set', 'kept', 1)", 0)
        client.execute_command(*MARKER)
        assert subscriber.read_until_marker() == [(b"__keyevent@0__:set", b"kept")]


@pytest.mark.full
def test_every_replicated_node_publishes_each_event_once_across_a_failover(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        cluster = KvCluster(tmp_path, settings="notify_keyspace_events: Ex$m\n", replicated=True)
        stack.callback(cluster.kill)
        leader = cluster.leader()
        followers = cluster.followers()
        subscribers = [stack.enter_context(EventSubscriber(one.port)) for one in followers]
        client = stack.enter_context(followers[0].client(2, db=1, socket_timeout=3 * SECONDS))

        def check_event(event: bytes, key: bytes) -> None:
            assert [one.read() for one in subscribers] == [(b"__keyevent@1__:" + event, key)] * 2

        for key in (b"before", b"after"):
            client.set(key, 1, px=1)
            check_event(b"set", key)
            check_event(b"expired", key)
            client.get(key)
            check_event(b"keymiss", key)
            leader.kill()

        leader.start()
        subscribers.append(stack.enter_context(EventSubscriber(leader.port)))
        client.execute_command(*MARKER)
        assert [one.read_until_marker() for one in subscribers] == [[]] * 3
