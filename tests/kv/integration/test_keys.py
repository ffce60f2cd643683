"""Strings, keys of any type and their time: random commands, each answered as a real Redis does."""

from collections.abc import Iterator

import pytest

from tests.support.kv.key_commands import TIMES, KeyCommands
from tests.support.kv.redis_twin import RedisTwin, Reply, Word
from tests.support.redis_server import RedisServer
from tests.support.seeds import SEED

COMMANDS = 16_000
TOGETHER = 400


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    server = RedisServer(tmp_path_factory.mktemp("redis"))
    yield server
    server.close()


TO_SORT: list[list[Word]] = [
    ["RPUSH", "items", 3, 1, 10, 2, 30, 4],
    ["SADD", "members", 3, 1, 10, 2, 30, 4],
    ["ZADD", "scored", 5, 3, 4, 1, 3, 10, 2, 2, 1, 30],
    ["MSET", "weight_1", 9, "weight_2", "1.5", "weight_3", 70, "weight_10", 8, "weight_30", "x"],
    *[["HSET", f"object_{n}", "weight", 100 - n] for n in (1, 2, 3, 4, 10, 30)],
]


def comparable(words: list[Word], reply: Reply | None) -> object:
    """Without what depends on the order of a hash table."""
    assert reply is not None
    kind, value = reply
    if words[0] == "OBJECT" and value in (b"int", b"embstr", b"listpack", b"hashtable"):
        return "small"  # Redis calls a number INCRBYFLOAT has written no number; collections' names have a test of their own
    if words[0] == "KEYS" and kind == "*":
        return sorted(value)
    if words[0] == "SCAN" and kind == "*":
        return value[0], sorted(value[1][1])
    return reply


def is_same(words: list[Word], mine: Reply | None, theirs: Reply) -> bool:
    if words[0] in TIMES and mine is not None and mine[0] == theirs[0] == ":" and mine[1] > 0:
        unit = 1000 if str(words[0])[0] == "P" else 1
        return abs(int(mine[1]) - int(theirs[1])) < 100 * unit  # Redis hears of it a little later
    if words[0] in ("OBJECT", "MEMORY") and len(words) < 3:  # what they say without a key is the server's affair
        return mine is not None and mine[0] == theirs[0] == "-"
    return comparable(words, mine) == comparable(words, theirs)


@pytest.mark.parametrize("protocol", [2, 3])
def test_sorting_is_that_of_redis(server: RedisServer, protocol: int) -> None:
    seed = SEED
    words = KeyCommands(seed)
    with RedisTwin(server.port, protocol) as twin:
        commands = [*TO_SORT, *[c for _ in range(2000) for c in (words.of_sort(), ["LRANGE", "sorted", 0, -1])]]
        ours = [twin.run(*command) for command in commands]
        for command in commands:
            twin.theirs(*command)
        for command, mine, theirs in zip(commands, ours, twin.answers(), strict=True):
            assert mine == theirs, f"seed {seed}: {command}"


@pytest.mark.parametrize("protocol", [2, 3])
def test_replies_are_those_of_redis(server: RedisServer, protocol: int) -> None:
    seed = SEED
    words = KeyCommands(seed)
    with RedisTwin(server.port, protocol) as twin:
        for _ in range(COMMANDS // TOGETHER):
            commands = [words.command() for _ in range(TOGETHER)]
            commands.append(["KEYS", "*"])
            ours = [twin.run(*command) for command in commands]
            for command in commands:
                twin.theirs(*command)
            for command, mine, theirs in zip(commands, ours, twin.answers(), strict=True):
                assert is_same(command, mine, theirs), f"seed {seed}: {command}: {mine}, and Redis {theirs}"
