"""Random members, scans, encodings and snapshots of collections. test_command_fuzz.py covers the other replies."""

import random
from collections import Counter
from collections.abc import Iterator
from typing import Any, Literal

import pytest

from fastcore.keyspace import Keyspace
from tests.support.kv.collection_commands import CollectionCommands
from tests.support.kv.redis_twin import RedisTwin, Reply, Word, read_reply, words_of
from tests.support.redis_server import RedisServer
from tests.support.seeds import SEED


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    server = RedisServer(tmp_path_factory.mktemp("redis"))
    yield server
    server.close()


def shape(reply: Reply | None) -> object:
    """Types and lengths alone."""
    assert reply is not None
    return (reply[0], [shape(item) for item in reply[1]]) if isinstance(reply[1], list) else reply[0]


def reply_of(keyspace: Keyspace, *words: Word, protocol: Literal[2, 3] = 2, chance: int | None = None) -> Reply:
    text = keyspace.run(*words_of(words), protocol=protocol, chance=chance)
    assert text is not None
    found = read_reply(text)
    assert found is not None
    return found[0]


def test_all_copies_answer_alike() -> None:
    """Hash tables have another seed in each process, and one copy began later: nobody can tell from the replies."""
    seed = SEED
    words = CollectionCommands(seed)
    first, second = Keyspace(), Keyspace()
    for number in range(1, 10_001):
        command = words.command() if words.random.random() < 0.8 else words.chosen_or_walked()
        call = {"now": 1_000_000 + number, "index": number, "chance": words.random.getrandbits(64)}
        replies = [keyspace.run(*words_of(command), **call) for keyspace in (first, second)]
        assert replies[0] == replies[1], f"seed {seed}, command {number}: {command}"
        if number % 1000 == 0:
            second = Keyspace()
            for piece in first.copy(piece_bytes=1000):
                second.load(piece)


# The command, its option, what fills a collection with a number and its value, and what walks over all.
DRAWS = [
    ("SRANDMEMBER", [], lambda i: ["SADD", "k", i], "SSCAN"),
    ("HRANDFIELD", ["WITHVALUES"], lambda i: ["HSET", "k", i, i], "HSCAN"),
    ("ZRANDMEMBER", ["WITHSCORES"], lambda i: ["ZADD", "k", i, i], "ZSCAN"),
]


@pytest.mark.parametrize(("draw", "both", "add", "scan"), DRAWS, ids=[draw[0] for draw in DRAWS])
@pytest.mark.parametrize("size", [10, 1000])
def test_members_drawn(server: RedisServer, draw: str, both: list[Word], add: Any, scan: str, size: int) -> None:
    for protocol in (2, 3):
        with RedisTwin(server.port, protocol) as twin:
            for i in range(size):
                twin.run(*add(i))
                twin.theirs(*add(i))
            twin.answers()
            for count in (0, 1, 3, size // 3, size - 1, size, size + 5, -1, -7, -2 * size):
                for option in ([], both):
                    mine = twin.run(draw, "k", count, *option)
                    twin.theirs(draw, "k", count, *option)
                    assert shape(mine) == shape(twin.answers()[0]), (protocol, count, option)
                names = [name[1] for name in twin.run(draw, "k", count)[1]]
                assert set(names) <= {b"%d" % i for i in range(size)}
                assert count < 0 or len(set(names)) == len(names) == min(count, size)


@pytest.mark.parametrize("protocol", [2, 3])
def test_members_popped_look_as_in_redis(server: RedisServer, protocol: int) -> None:
    with RedisTwin(server.port, protocol) as twin:
        for command in (["SADD", "k", *range(9)], *(["SPOP", "k", *count] for count in ([], [2], [0], [99], [1], []))):
            mine = twin.run(*command)
            twin.theirs(*command)
            assert shape(mine) == shape(twin.answers()[0]), command


@pytest.mark.parametrize(("draw", "both", "add", "scan"), DRAWS, ids=[draw[0] for draw in DRAWS])
def test_members_are_drawn_evenly(draw: str, both: list[Word], add: Any, scan: str) -> None:
    """Each of 200 is expected 200 times in 4,000 draws of ten; 100 more or less is seven standard deviations."""
    keyspace = Keyspace()
    for i in range(200):
        keyspace.run(*add(i))
    found = Counter[bytes]()
    for chance in range(4000):
        found.update(name for _, name in reply_of(keyspace, draw, "k", 10, chance=chance)[1])
    assert len(found) == 200
    assert 100 < min(found.values()) < max(found.values()) < 300


@pytest.mark.parametrize(("draw", "both", "add", "scan"), DRAWS, ids=[draw[0] for draw in DRAWS])
@pytest.mark.parametrize("size", [50, 3000])
def test_a_scan_misses_nothing_that_stays(draw: str, both: list[Word], add: Any, scan: str, size: int) -> None:
    keyspace, chance = Keyspace(), random.Random(size)
    remove = {"SSCAN": "SREM", "HSCAN": "HDEL", "ZSCAN": "ZREM"}[scan]
    for i in range(size):
        keyspace.run(*add(i))
    cursor, seen = b"0", set[bytes]()
    while True:
        (_, cursor), (_, items) = reply_of(keyspace, scan, "k", cursor, "COUNT", 7)[1]
        seen.update(item for _, item in items[:: 2 if both else 1])
        if cursor == b"0":
            break
        for _ in range(5):
            keyspace.run(remove, "k", 2 * chance.randrange(size // 2) + 1)
            keyspace.run(*add(2 * chance.randrange(size) + 1))
    assert seen >= {b"%d" % i for i in range(0, size, 2)}
    some = reply_of(keyspace, scan, "k", 0, "MATCH", "1[02]", "COUNT", 10**6)[1][1][1]
    assert {item for _, item in some[:: 2 if both else 1]} == {b"10", b"12"}


@pytest.mark.parametrize("add", [["HSET", 1], ["ZADD"], ["RPUSH"]], ids=["hash", "sorted set", "list"])
def test_encodings_are_called_as_in_redis(server: RedisServer, add: list[Word]) -> None:
    name, *value = add
    score: list[Word] = [1] if name == "ZADD" else []
    with RedisTwin(server.port, 2) as twin:
        for size, long in ((1, 64), (1, 65), (128, 1), (600, 1)):
            commands = [[name, "k", *score, f"{i}".rjust(long, "x"), *value] for i in range(size)]
            for command in [["DEL", "k"], *commands, ["OBJECT", "ENCODING", "k"]]:
                mine = twin.run(*command)
                twin.theirs(*command)
            assert mine == twin.answers()[-1], (size, long)


def test_small_sets_of_integers_are_called_intset() -> None:
    keyspace = Keyspace()
    for member, encoding in ((-5, b"intset"), ("x", b"listpack"), ("long" * 20, b"hashtable")):
        keyspace.run("SADD", "k", member)
        assert reply_of(keyspace, "OBJECT", "ENCODING", "k") == ("$", encoding)


def test_a_copy_has_large_collections_as_they_were() -> None:
    """They are written in many pieces while they change, and one of them is gone before it is complete."""
    chance = random.Random(1)
    keyspace, copy = Keyspace(), Keyspace()
    for i in range(5000):
        for command in (["RPUSH", "l", i], ["SADD", "s", i], ["HSET", "h", i, i], ["ZADD", "z", i % 7, i]):
            keyspace.run(*command)
        keyspace.run("XADD", "x", i + 1, "field", i)
    read = [["LRANGE", "l", 0, -1], ["SMEMBERS", "s"], ["HGETALL", "h"], ["ZRANGE", "z", 0, -1, "WITHSCORES"]]
    read.append(["XRANGE", "x", "-", "+"])
    before = [keyspace.run(*command) for command in read]
    for number, piece in enumerate(keyspace.copy(piece_bytes=5000)):
        copy.load(piece)
        for i in [chance.randrange(6000) for _ in range(20)]:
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
    assert [copy.run(*command) for command in read] == before
