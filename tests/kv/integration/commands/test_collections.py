"""Random members, scans, encodings and snapshots of collections. test_command_fuzz.py covers the other replies."""

import random
from collections import Counter
from collections.abc import Iterator
from typing import Any, Literal

import pytest

from tests.kv.support.collection_commands import CollectionCommands
from tests.kv.support.keyspace import Keyspace
from tests.kv.support.redis_twin import RedisTwin, Reply, Word, read_reply, words_of
from tests.support.redis_server import RedisServer
from tests.support.seeds import SEED


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    server = RedisServer(tmp_path_factory.mktemp("redis"))
    yield server
    server.close()


def shape(reply: Reply | None) -> object:
    """Return the types and lengths of a reply, without its values."""
    assert reply is not None
    return (reply[0], [shape(item) for item in reply[1]]) if isinstance(reply[1], list) else reply[0]


def reply_of(keyspace: Keyspace, *words: Word, protocol: Literal[2, 3] = 2, seed: int | None = None) -> Reply:
    text = keyspace.run(*words_of(words), protocol=protocol, seed=seed)
    assert text is not None
    found = read_reply(text)
    assert found is not None
    return found[0]


def test_replicas_give_identical_replies_to_collection_commands() -> None:
    """The replicas have different hash seeds, and one of them is repeatedly rebuilt from a snapshot."""
    seed = SEED
    words = CollectionCommands(seed)
    first = Keyspace()
    second = Keyspace()
    for number in range(1, 10_001):
        command = words.command() if words.random.random() < 0.8 else words.random_member_or_scan()
        call = {"now": 1_000_000 + number, "index": number, "seed": words.random.getrandbits(64)}
        replies = [keyspace.run(*words_of(command), **call) for keyspace in (first, second)]
        assert replies[0] == replies[1], f"seed {seed}, command {number}: {command}"
        if number % 1000 == 0:
            second = Keyspace()
            for chunk in first.snapshot(chunk_bytes=1000):
                second.load(chunk)


# For each type: the random-member command, its option to include values, a command that adds member i, and its SCAN.
DRAWS = [
    ("SRANDMEMBER", [], lambda i: ["SADD", "k", i], "SSCAN"),
    ("HRANDFIELD", ["WITHVALUES"], lambda i: ["HSET", "k", i, i], "HSCAN"),
    ("ZRANDMEMBER", ["WITHSCORES"], lambda i: ["ZADD", "k", i, i], "ZSCAN"),
]


@pytest.mark.parametrize(("draw", "with_values", "add", "scan"), DRAWS, ids=[draw[0] for draw in DRAWS])
@pytest.mark.parametrize("size", [10, 1000])
def test_random_member_replies_have_the_same_shape_as_in_redis(
    server: RedisServer, draw: str, with_values: list[Word], add: Any, scan: str, size: int
) -> None:
    for protocol in (2, 3):
        with RedisTwin(server.port, protocol) as twin:
            for i in range(size):
                twin.run(*add(i))
                twin.queue_for_redis(*add(i))
            twin.redis_replies()
            for count in (0, 1, 3, size // 3, size - 1, size, size + 5, -1, -7, -2 * size):
                for option in ([], with_values):
                    reply = twin.run(draw, "k", count, *option)
                    twin.queue_for_redis(draw, "k", count, *option)
                    assert shape(reply) == shape(twin.redis_replies()[0]), (protocol, count, option)
                names = [name[1] for name in twin.run(draw, "k", count)[1]]
                assert set(names) <= {b"%d" % i for i in range(size)}
                assert count < 0 or len(set(names)) == len(names) == min(count, size)


@pytest.mark.parametrize("protocol", [2, 3])
def test_spop_replies_have_the_same_shape_as_in_redis(server: RedisServer, protocol: int) -> None:
    with RedisTwin(server.port, protocol) as twin:
        for command in (["SADD", "k", *range(9)], *(["SPOP", "k", *count] for count in ([], [2], [0], [99], [1], []))):
            reply = twin.run(*command)
            twin.queue_for_redis(*command)
            assert shape(reply) == shape(twin.redis_replies()[0]), command


@pytest.mark.parametrize(("draw", "with_values", "add", "scan"), DRAWS, ids=[draw[0] for draw in DRAWS])
def test_random_members_are_uniformly_distributed(draw: str, with_values: list[Word], add: Any, scan: str) -> None:
    """In 4,000 draws of ten, each of the 200 members is expected 200 times. The margin of 100 is seven standard
    deviations.
    """
    keyspace = Keyspace()
    for i in range(200):
        keyspace.run(*add(i))
    found = Counter[bytes]()
    for seed in range(4000):
        found.update(name for _, name in reply_of(keyspace, draw, "k", 10, seed=seed)[1])
    assert len(found) == 200
    assert 100 < min(found.values()) < max(found.values()) < 300


@pytest.mark.parametrize(("draw", "with_values", "add", "scan"), DRAWS, ids=[draw[0] for draw in DRAWS])
@pytest.mark.parametrize("size", [50, 3000])
def test_scan_returns_every_member_that_exists_throughout_the_scan(
    draw: str, with_values: list[Word], add: Any, scan: str, size: int
) -> None:
    keyspace = Keyspace()
    rng = random.Random(size)
    remove = {"SSCAN": "SREM", "HSCAN": "HDEL", "ZSCAN": "ZREM"}[scan]
    for i in range(size):
        keyspace.run(*add(i))
    cursor = b"0"
    seen = set[bytes]()
    while True:
        (_, cursor), (_, items) = reply_of(keyspace, scan, "k", cursor, "COUNT", 7)[1]
        seen.update(item for _, item in items[:: 2 if with_values else 1])
        if cursor == b"0":
            break
        for _ in range(5):
            keyspace.run(remove, "k", 2 * rng.randrange(size // 2) + 1)
            keyspace.run(*add(2 * rng.randrange(size) + 1))
    assert seen >= {b"%d" % i for i in range(0, size, 2)}
    some = reply_of(keyspace, scan, "k", 0, "MATCH", "1[02]", "COUNT", 10**6)[1][1][1]
    assert {item for _, item in some[:: 2 if with_values else 1]} == {b"10", b"12"}


@pytest.mark.parametrize("add", [["HSET", 1], ["ZADD"], ["RPUSH"]], ids=["hash", "sorted set", "list"])
def test_object_encoding_of_collections_matches_redis(server: RedisServer, add: list[Word]) -> None:
    name, *value = add
    score: list[Word] = [1] if name == "ZADD" else []
    with RedisTwin(server.port, 2) as twin:
        for size, long in ((1, 64), (1, 65), (128, 1), (600, 1)):
            commands = [[name, "k", *score, f"{i}".rjust(long, "x"), *value] for i in range(size)]
            for command in [["DEL", "k"], *commands, ["OBJECT", "ENCODING", "k"]]:
                reply = twin.run(*command)
                twin.queue_for_redis(*command)
            assert reply == twin.redis_replies()[-1], (size, long)


def test_set_encoding_changes_from_intset_to_listpack_to_hashtable() -> None:
    keyspace = Keyspace()
    for member, encoding in ((-5, b"intset"), ("x", b"listpack"), ("long" * 20, b"hashtable")):
        keyspace.run("SADD", "k", member)
        assert reply_of(keyspace, "OBJECT", "ENCODING", "k") == ("$", encoding)


def test_snapshot_of_large_collections_ignores_concurrent_writes() -> None:
    """The collections change between the chunks of the snapshot, and one is deleted before the snapshot is complete."""
    rng = random.Random(1)
    keyspace = Keyspace()
    restored = Keyspace()
    for i in range(5000):
        for command in (["RPUSH", "l", i], ["SADD", "s", i], ["HSET", "h", i, i], ["ZADD", "z", i % 7, i]):
            keyspace.run(*command)
        keyspace.run("XADD", "x", i + 1, "field", i)
    read = [["LRANGE", "l", 0, -1], ["SMEMBERS", "s"], ["HGETALL", "h"], ["ZRANGE", "z", 0, -1, "WITHSCORES"]]
    read.append(["XRANGE", "x", "-", "+"])
    before = [keyspace.run(*command) for command in read]
    for number, chunk in enumerate(keyspace.snapshot(chunk_bytes=5000)):
        restored.load(chunk)
        for i in [rng.randrange(6000) for _ in range(20)]:
            for command in (
                ["RPUSH", "l", i],
                ["LREM", "l", 0, i + 1],
                ["LPOP", "l"],
                ["SADD", "s", i],
                ["SPOP", "s"],
                ["HINCRBY", "h", i, 1],
                ["HDEL", "h", i + 1],
                ["ZINCRBY", "z", 3, i],
                ["ZREM", "z", i + 1],
                ["XADD", "x", "MAXLEN", 4900, "*", "field", i],
                ["XDEL", "x", i],
            ):
                keyspace.run(*command)
        if number == 10:
            keyspace.run("DEL", "z")
    assert [restored.run(*command) for command in read] == before


@pytest.mark.parametrize(("largest", "redis_bytes"), [(2**15, 1100), (10**7, 2100), (2**63, 4100)])
def test_set_of_integers_is_sorted_and_about_as_small_as_in_redis(largest: int, redis_bytes: int) -> None:
    draw = random.Random(SEED)
    keyspace = Keyspace()
    members = list({draw.randrange(-largest, largest) for _ in range(499)} | {0})
    for member in sorted(members, key=abs):
        keyspace.run("SADD", "k", member)
    assert reply_of(keyspace, "MEMORY", "USAGE", "k")[1] < 1.2 * redis_bytes
    assert reply_of(keyspace, "OBJECT", "ENCODING", "k")[1] == b"intset"
    assert [int(name) for _, name in reply_of(keyspace, "SMEMBERS", "k")[1]] == sorted(members)
    assert reply_of(keyspace, "SMISMEMBER", "k", 0, "00", "-0")[1] == [(":", 1), (":", 0), (":", 0)]
    keyspace.run("SADD", "k", "text")
    assert reply_of(keyspace, "SMISMEMBER", "k", *members)[1] == [(":", 1)] * len(members)
