"""Bitmaps, HyperLogLogs and GEO commands against a real Redis, on inputs that test_command_fuzz.py rarely reaches."""

import math
import random
from collections.abc import Iterable, Iterator, Sequence

import pytest

from tests.kv.support.keyspace import Keyspace
from tests.kv.support.redis_twin import RedisTwin, Word, words_of
from tests.support.redis_server import RedisServer
from tests.support.seeds import SEED


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    server = RedisServer(tmp_path_factory.mktemp("redis"))
    yield server
    server.close()


@pytest.fixture(params=[2, 3], ids=["RESP2", "RESP3"])
def twin(request: pytest.FixtureRequest, server: RedisServer) -> Iterator[RedisTwin]:
    with RedisTwin(server.port, request.param) as twin:
        yield twin


def assert_same_replies(twin: RedisTwin, commands: Iterable[Sequence[Word]]) -> None:
    for command in commands:
        twin.queue_for_redis(*command)
        assert [twin.run(*command)] == twin.redis_replies(), f"seed {SEED}: {command!r:.300}"


def test_bit_ranges_match_redis(twin: RedisTwin) -> None:
    rng = random.Random(SEED)
    values = {"empty": b"", "zeros": bytes(40), "ones": b"\xff" * 40, "mixed": bytes(17) + rng.randbytes(23)}
    commands: list[list[Word]] = [["SET", key, value] for key, value in values.items()]
    for _ in range(600):
        key = rng.choice([*values, "missing"])
        unit = rng.choice(["BYTE", "BIT", "WORD"])
        bounds = [rng.choice([rng.randint(-50, 50), rng.randint(-400, 400)]) for _ in range(2)]
        options: list[Word] = [*bounds, unit]
        options = options[: rng.choice([0, 1, 2, 3, 3])]
        commands += [["BITCOUNT", key, *options], ["BITPOS", key, rng.randrange(2), *options]]
        sources = rng.choices([*values, "missing", "result"], k=rng.randint(1, 4))
        commands += [["BITOP", rng.choice(["AND", "OR", "XOR", "NOT"]), "result", *sources], ["GET", "result"]]
    assert_same_replies(twin, commands)


def test_bitfield_overflow_matches_redis(twin: RedisTwin) -> None:
    rng = random.Random(SEED)
    commands: list[list[Word]] = []
    for _ in range(1500):
        width = rng.choice([1, 2, 7, 8, 9, 31, 32, 33, 62, 63, 64])
        operand = rng.choice([-1, 1]) * (rng.choice([0, 2 ** (width - 1), 2**width]) + rng.randint(-2, 2))
        field: list[Word] = [rng.choice("iu") + str(width), rng.choice([rng.randrange(20), "#1"])]
        action = rng.choice(["SET", "INCRBY"])
        overflow = rng.choice(["WRAP", "SAT", "FAIL"])
        if action == "SET" and operand < -(2**62):  # The overflow check of Redis itself overflows.
            continue
        commands.append(["BITFIELD", "k", "OVERFLOW", overflow, action, *field, operand, "GET", *field])
    assert_same_replies(twin, [*commands, ["GET", "k"], ["OBJECT", "ENCODING", "k"]])


def test_hyperloglogs_have_the_bytes_and_counts_of_redis(twin: RedisTwin) -> None:
    commands: list[list[Word]] = [["PFADD", "empty"], ["GET", "empty"], ["PFCOUNT", "empty", "missing"]]
    for size in (1, 100, 1000, 3000, 30_000):
        commands += [["PFADD", size, *(f"{size}-{i}" * (i % 4) for i in range(half, size, 2))] for half in (0, 1)]
        commands += [["PFADD", size, ""], ["GET", size], ["PFMERGE", "all", size, size, "missing"], ["GET", "all"]]
        commands += [["PFCOUNT", size, size], ["PFCOUNT", size, 100]]
    assert_same_replies(twin, [*commands, ["PFCOUNT", "all"], ["PFCOUNT", 1000]])


@pytest.mark.parametrize("runs", [b"", b"\x7f", b"\x7f\xfe", b"\x7f\xff\x00", b"\x7f\xfd\x83", b"\x7f\xff" * 3])
def test_corrupt_hyperloglog_is_rejected_and_left_unchanged(twin: RedisTwin, runs: bytes) -> None:
    corrupt = b"HYLL\x01" + bytes(10) + b"\x80" + runs
    assert_same_replies(twin, [["SET", "k", corrupt], ["PFCOUNT", "k"], ["PFMERGE", "to", "k"], ["EXISTS", "to"]])
    assert twin.run("PFADD", "k", "element") == ("-", b"INVALIDOBJ Corrupted HLL object detected")
    assert twin.run("GET", "k") == ("$", corrupt)


def test_values_of_other_types_are_rejected_as_in_redis(twin: RedisTwin) -> None:
    commands: list[list[Word]] = [
        ["RPUSH", "list", 1],
        ["SET", "text", "x" * 20],
        ["SET", "short", b"HYLL" + bytes(99)],
    ]
    for key in ("list", "text", "short"):
        commands += [["PFADD", key, 1], ["PFCOUNT", "missing", key], ["PFMERGE", key], ["PFMERGE", "to", key]]
        commands += [["GEOADD", key, 1, 1, "a"], ["GEOPOS", key], ["GEOHASH", key, "a"], ["GEODIST", key, "a", "b"]]
        commands += [["GEORADIUS", key, 1, 1, 1, "m"], ["GEORADIUSBYMEMBER", key, "a", 1, "m", "STORE", "to"]]
    assert_same_replies(twin, [*commands, ["DBSIZE"]])


@pytest.mark.parametrize(("longitude", "latitude"), [(13.4, 52.5), (0, 0), (179.9, -17), (-70, 75)])
def test_geo_searches_match_redis(twin: RedisTwin, longitude: float, latitude: float) -> None:
    rng = random.Random(SEED)

    def point() -> list[Word]:
        return [(longitude + rng.uniform(-1, 1) + 180) % 360 - 180, latitude + rng.uniform(-1, 1)]

    commands: list[list[Word]] = [["GEOADD", "k", *(word for i in range(200) for word in (*point(), i))]]
    for i in range(25):
        center: list[Word] = rng.choice([["FROMMEMBER", i], ["FROMLONLAT", *point()]])
        shapes: list[list[Word]] = [["BYRADIUS", rng.uniform(0, 60)], ["BYBOX", rng.uniform(0, 90), rng.uniform(0, 90)]]
        search = [*center, *rng.choice(shapes), rng.choice(["km", "mi"]), rng.choice(["ASC", "DESC"]), "COUNT", 1 + i]
        commands += [["GEOSEARCH", "k", *search, "WITHDIST", "WITHHASH", "WITHCOORD"], ["GEOHASH", "k", i]]
        commands += [["GEOSEARCHSTORE", "to", "k", *search, "STOREDIST"], ["ZRANGE", "to", 0, -1]]
        commands += [["GEODIST", "k", i, i + 1, "ft"], ["GEORADIUSBYMEMBER_RO", "k", i, 20, "km", "ASC"]]
    assert_same_replies(twin, commands)


def test_geo_search_finds_every_point_near_the_poles_and_the_antimeridian() -> None:
    rng = random.Random(SEED)
    keyspace = Keyspace()
    points = [(rng.choice([-180, 180, rng.uniform(-180, 180)]), rng.uniform(60, 85.05112878)) for _ in range(300)]
    points += [(180, 85.05112878), (-180, 85.05112878)]
    for i, point in enumerate(points):
        keyspace.run(*words_of(("GEOADD", "k", *point, i)))

    def metres(a: tuple[float, float], b: tuple[float, float]) -> float:
        (x1, y1) = map(math.radians, a)
        (x2, y2) = map(math.radians, b)
        haversine = math.sin((y2 - y1) / 2) ** 2 + math.cos(y1) * math.cos(y2) * math.sin((x2 - x1) / 2) ** 2
        return 2 * 6372797.560856 * math.asin(math.sqrt(haversine))

    for center in points:
        radius = 10 ** rng.uniform(1, 7.5)
        reply = keyspace.run(*words_of(("GEORADIUS", "k", *center, radius, "m", "STORE", "found")))
        distances = [metres(center, point) for point in points]
        assert reply is not None
        assert sum(d < radius - 1 for d in distances) <= int(reply[1:]) <= sum(d < radius + 1 for d in distances)
