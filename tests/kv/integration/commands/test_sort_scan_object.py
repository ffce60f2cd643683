"""SORT, SCAN and OBJECT against a real Redis, where test_command_fuzz.py compares their replies only in part."""

from collections.abc import Iterator

import pytest

from tests.kv.support.key_commands import KeyCommands
from tests.kv.support.redis_twin import RedisTwin, Word
from tests.support.redis_server import RedisServer
from tests.support.seeds import SEED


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


@pytest.mark.parametrize("protocol", [2, 3])
def test_sort_replies_match_redis(server: RedisServer, protocol: int) -> None:
    seed = SEED
    words = KeyCommands(seed)
    with RedisTwin(server.port, protocol) as twin:
        commands = [*TO_SORT, *[c for _ in range(2000) for c in (words.sort_command(), ["LRANGE", "sorted", 0, -1])]]
        actual = [twin.run(*command) for command in commands]
        for command in commands:
            twin.queue_for_redis(*command)
        for command, reply, expected in zip(commands, actual, twin.redis_replies(), strict=True):
            assert reply == expected, f"seed {seed}: {command}"


@pytest.mark.parametrize(
    "options", [[], ["MATCH", "[a-c]*"], ["TYPE", "SET"], ["MATCH", "?", "TYPE", "string"]], ids=str
)
def test_complete_scan_returns_the_same_keys_as_redis(server: RedisServer, options: list[Word]) -> None:
    with RedisTwin(server.port, 2) as twin:
        for command in (["MSET", "a", 1, "d", 1, "bb", 1], ["SADD", "c", 1], ["SCAN", 0, "COUNT", 1000, *options]):
            actual = twin.run(*command)
            twin.queue_for_redis(*command)
        assert actual is not None
        assert sorted(actual[1][1][1]) == sorted(twin.redis_replies()[-1][1][1][1])


def test_string_encodings_are_named_as_in_redis(server: RedisServer) -> None:
    writes: list[list[Word]] = [["SET", "k", value] for value in (7, "x" * 44, "x" * 45, 2**63)]
    with RedisTwin(server.port, 2) as twin:
        for write in [*writes, ["APPEND", "k", 1]]:
            for command in (write, ["OBJECT", "ENCODING", "k"]):
                actual = twin.run(*command)
                twin.queue_for_redis(*command)
            assert actual == twin.redis_replies()[-1], write
