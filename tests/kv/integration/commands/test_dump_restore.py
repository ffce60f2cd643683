"""DUMP, RESTORE and MIGRATE between a node and a real Redis."""

from collections.abc import Iterator
from contextlib import closing

import pytest
import redis

from tests.support.kv.process import KvProcess
from tests.support.kv.rdb import fill, payload, read_all, repeated, string
from tests.support.redis_server import RedisServer

Clients = tuple[redis.Redis, redis.Redis]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("dump"))
    yield process
    process.stop()


@pytest.fixture
def clients(node: KvProcess, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Clients]:
    """Return clients of the node and of a Redis that validates payloads completely. Both are empty."""
    with (
        closing(RedisServer(tmp_path_factory.mktemp("redis"), {"sanitize-dump-payload": "yes"})) as server,
        node.client(2, decode_responses=False) as ours,
    ):
        ours.flushall()
        yield ours, server.client(protocol=2)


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


def test_payload_that_expands_too_far_is_rejected(clients: Clients) -> None:
    ours, _ = clients
    # Each of 40,000 entries takes 12 bytes, but repeats the node's field name of 1 MB.
    name = b"\xf0" + (1 << 20).to_bytes(4, "little") + bytes(1 << 20) + b"\x40\x80\x85"
    entries = b"".join(b"\2\1\xf2" + i.to_bytes(3, "little") + b"\4\0\1\0\1\4\1" for i in range(40_000))
    items = b"\xf2\x40\x9c\0\4\0\1\1\1" + name + b"\0\1" + entries + b"\xff"
    node = (len(items) + 6).to_bytes(4, "little") + b"\xff\xff" + items
    with pytest.raises(redis.ResponseError, match=r"expands to too much data|would not fit"):
        ours.restore("k", 0, payload(b"\x13\1" + string(bytes(15) + b"\1") + string(node)))
    ours.restore("k", 0, payload(b"\0" + repeated(b"a", 1, 1000)))
    assert ours.strlen("k") == 264_001
