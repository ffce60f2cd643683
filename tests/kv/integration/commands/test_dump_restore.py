"""DUMP, RESTORE and MIGRATE between a node and a real Redis."""

import itertools
from collections.abc import Iterator
from contextlib import closing

import pytest
import redis

from tests.kv.support.process import KvProcess
from tests.kv.support.rdb import add_expanding_stream, fill, payload, read_all
from tests.kv.support.redis_twin import RedisTwin, Word
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually

Clients = tuple[redis.Redis, redis.Redis]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("dump"))
    yield process
    process.stop()


@pytest.fixture(scope="module")
def reference(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    """Return a Redis that validates payloads completely."""
    with closing(RedisServer(tmp_path_factory.mktemp("redis"), {"sanitize-dump-payload": "yes"})) as server:
        yield server


@pytest.fixture
def clients(node: KvProcess, reference: RedisServer) -> Iterator[Clients]:
    """Return clients of the node and of Redis. Both servers are empty."""
    with node.client(2, decode_responses=False) as ours, reference.client(protocol=2) as theirs:
        ours.flushall()
        theirs.flushall()
        yield ours, theirs


def copy_keys(source: redis.Redis, target: redis.Redis) -> None:
    for key in source.keys("*"):
        target.restore(key, max(0, source.pexpiretime(key)), source.dump(key), absttl=True)


def test_payloads_of_all_types_restore_in_both_directions(clients: Clients) -> None:
    ours, theirs = clients
    fill(theirs)
    expected = read_all(theirs)
    copy_keys(theirs, ours)
    assert read_all(ours) == expected
    theirs.flushall()
    copy_keys(ours, theirs)
    assert read_all(theirs) == expected
    assert theirs.xrevrange("stream") == ours.xrevrange("stream")


def test_redis_migrates_keys_into_a_database(clients: Clients, node: KvProcess) -> None:
    _, theirs = clients
    fill(theirs)
    theirs.persist("hash:small"), theirs.persist(b"binary\0\xff")  # MIGRATE sends relative TTLs.
    expected = read_all(theirs)
    theirs.migrate("127.0.0.1", node.port, list(expected), 3, 60_000)
    with node.client(2, decode_responses=False, db=3) as ours:
        assert (read_all(ours), theirs.dbsize()) == (expected, 0)


def test_restore_wakes_blocked_clients_and_notifies(clients: Clients, node: KvProcess) -> None:
    ours, _ = clients
    ours.rpush("source", "a")
    ours.config_set("notify-keyspace-events", "Eg")
    with closing(ours.pubsub(ignore_subscribe_messages=True)) as events, node.client(2) as waiter:
        events.subscribe("__keyevent@0__:restore")
        connection = waiter.connection_pool.get_connection()
        connection.send_command("BLPOP", "list", 0)
        eventually(lambda: ours.info("clients")["blocked_clients"] and ours.pubsub_channels(), "the other clients")
        ours.restore("list", 0, ours.dump("source"))
        assert connection.read_response() == ["list", "a"]
        assert eventually(events.get_message, "the event")["data"] == b"list"


def test_compressed_payload_may_expand_to_any_size_that_fits_in_memory(clients: Clients) -> None:
    ours, theirs = clients
    add_expanding_stream(theirs, "stream")
    theirs.rpush("list", *[0] * 4000)
    ours.restore("stream", 0, theirs.dump("stream"))
    ours.restore("list", 0, theirs.dump("list"))
    assert (ours.xlen("stream"), ours.llen("list")) == (theirs.xlen("stream"), 4000)


@pytest.mark.parametrize("options", ["", "REPLACE", "ABSTTL REPLACE", "IDLETIME 9 REPLACE", "FREQ 255", "FREQ 256"])
@pytest.mark.parametrize("protocol", [2, 3])
def test_restore_options_and_errors_match_redis(reference: RedisServer, protocol: int, options: str) -> None:
    invalid = ["IDLETIME -1", "IDLETIME x", "IDLETIME 1 FREQ 1", "FREQ 1 IDLETIME 1", "FREQ", "other"]
    commands: list[list[Word]] = []
    for ttl, extra, exists in itertools.product([0, 10**10, 5 * 10**12, -1, "x"], ["", *invalid], [False, True]):
        restore: list[Word] = ["RESTORE", "k", ttl, payload(b"\2\1\1a"), *f"{options} {extra}".split()]
        commands += [["SET", "k", 1] if exists else ["DEL", "k"], restore, ["TYPE", "k"], ["PERSIST", "k"]]
    with RedisTwin(reference.port, protocol) as twin:
        for words in commands:
            twin.queue_for_redis(*words)
        assert [twin.run(*words) for words in commands] == twin.redis_replies()
