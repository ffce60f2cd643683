"""Compare the key-value server with redis-server as a cache. A ratio above 1 favors fastcore.

usage: python -m perf.load.kv.cache [--only NAME] [--redis PATH] [--megabytes N] [--requests N]

  sizes  Growth in resident memory per key, for several types and sizes, and how much of it used_memory reports.
  hits   Hit ratio at equal maxmemory. The client reads keys with a Zipf distribution and sets those that are missing.

Neither result depends on the speed of the machine, so each is measured once.

Not covered: clusters, collections that grow over time, and traces whose popular keys change over time.
"""

import argparse
import itertools
import random
import socket
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager

import redis

from perf.load.kv.standalone import ours
from perf.load.tasks import servers
from perf.support import loadlib
from perf.support.loadlib import Row, Service, version

Words = Sequence[str | int]
ZIPF_EXPONENT = 0.99
ZIPF_KEYS = 500_000
PIPELINE = 100


def fields(count: int, value: Callable[[int], str | int]) -> list[str | int]:
    return [word for i in range(count) for word in (f"field{i}", value(i))]


def scored(count: int, score: Callable[[int], str | int]) -> list[str | int]:
    return [word for i in range(count) for word in (score(i), f"member{i}")]


# The command that creates each key, without the key, and whether the key gets a TTL.
SHAPES: dict[str, tuple[Words, bool]] = {
    "string of 10 bytes": (["SET", "v" * 10], False),
    "string of 100 bytes with a TTL": (["SET", "v" * 100], True),
    "hash of 1 field": (["HSET", *fields(1, "value{}".format)], False),
    "hash of 5 fields": (["HSET", *fields(5, "value{}".format)], False),
    "hash of 5 fields with a TTL": (["HSET", *fields(5, "value{}".format)], True),
    "hash of 5 fields of 100 bytes": (["HSET", *fields(5, lambda _: "v" * 100)], False),
    "hash of 20 integers": (["HSET", *fields(20, lambda i: 1000 * i)], False),
    "hash of 100 fields": (["HSET", *fields(100, "value{}".format)], False),
    "hash of 500 fields": (["HSET", *fields(500, "value{}".format)], False),
    "hash of 500 integers with integer names": (["HSET", *(n for i in range(500) for n in (i, 1000 * i))], False),
    "list of 5 letters": (["RPUSH", *"abcde"], False),
    "list of 100 integers": (["RPUSH", *range(1000, 1100)], False),
    "list of 200 IDs of 19 digits": (["RPUSH", *range(10**18, 10**18 + 200)], False),
    "list of 500 integers": (["RPUSH", *range(1000, 1500)], False),
    "list of 1,000 words": (["RPUSH", *map("element{}".format, range(1000))], False),
    "set of 5 words": (["SADD", *map("member{}".format, range(5))], False),
    "set of 20 integers": (["SADD", *range(1000, 1020)], False),
    "set of 500 integers": (["SADD", *range(1000, 1500)], False),
    "set of 1,000 words": (["SADD", *map("member{}".format, range(1000))], False),
    "sorted set of 5 members": (["ZADD", *scored(5, int)], False),
    "sorted set of 20 prices": (["ZADD", *scored(20, "{}.25".format)], False),
    "sorted set of 100 timestamps": (["ZADD", *scored(100, lambda i: 1_800_000_000 + i)], False),
    "sorted set of 128 members of 24 bytes": (["ZADD", *(w for i in range(128) for w in (i, f"m{i:023}"))], False),
    "sorted set of 1,000 members": (["ZADD", *scored(1000, int)], False),
    "stream of 1 entry": (["XADD", "*", *fields(3, "value{}".format)], False),
}


@contextmanager
def start(name: str, redis_server: str) -> Iterator[tuple[Service, redis.Redis]]:
    with loadlib.temp_directory() as directory:
        service = ours(directory, durable=False) if name == "fastcore" else servers.redis(directory)
        if name != "fastcore":
            service.command[0] = redis_server
        with loadlib.running(service, directory), redis.Redis(port=service.port, socket_timeout=60) as client:
            client.ping()
            yield service, client


def encode(words: Words) -> bytes:
    return "".join(f"${len(str(word))}\r\n{word}\r\n" for word in words).encode()


def send_all(port: int, requests: Iterable[bytes], replies_each: int) -> None:
    """Send encoded requests in pipelines of about 64 kB, so that the server's buffers stay small."""
    with socket.create_connection(("127.0.0.1", port)) as connection, connection.makefile("rb") as replies:
        pipeline: list[bytes] = []
        for request in itertools.chain(requests, [b""]):
            if pipeline and (not request or len(pipeline) * len(request) > 65536):
                connection.sendall(b"".join(pipeline))
                for _ in range(len(pipeline) * replies_each):
                    line = replies.readline()
                    assert line[:1] in (b"+", b":", b"$"), line
                    if line[:1] == b"$":
                        replies.readline()
                pipeline.clear()
            pipeline.append(request)


def measure_size(service: Service, client: redis.Redis, words: Words, ttl: bool, megabytes: int) -> tuple[float, float]:
    """Return the growth per key of the resident memory and of used_memory."""
    head = b"*%d\r\n" % (len(words) + 1) + encode(words[:1])
    tail = encode(words[1:])
    keys = (megabytes << 20) // (100 + len(tail))

    def requests() -> Iterator[bytes]:
        for i in range(keys):
            key = b"$11\r\nkey:%07d\r\n" % i
            yield head + key + tail + (b"*3\r\n$6\r\nEXPIRE\r\n%b$4\r\n3600\r\n" % key if ttl else b"")

    before = client.info("memory")
    send_all(service.port, requests(), 1 + ttl)
    time.sleep(0.25)  # Redis updates used_memory_rss only ten times a second.
    after = client.info("memory")
    resident, used = ((after[name] - before[name]) / keys for name in ("used_memory_rss", "used_memory"))
    return resident, used


def sizes(args: argparse.Namespace) -> Iterator[Row]:
    for shape, (words, ttl) in SHAPES.items():
        found = []
        for name in ("fastcore", "redis"):
            with start(name, args.redis) as (service, client):
                found.append(measure_size(service, client, words, ttl, args.megabytes))
        (resident, used), (peer, _) = found
        label = f"{shape} (used_memory reports {used / resident:.0%})"
        yield loadlib.row(label, "resident bytes per key", [resident], [peer], less_is_better=True)


def measure_hits(client: redis.Redis, trace: Sequence[int]) -> float:
    """Return the percentage of hits in the second half of the trace. The first half fills the cache."""
    hits = 0
    for at in range(0, len(trace), PIPELINE):
        keys = [b"key:%07d" % number for number in trace[at : at + PIPELINE]]
        missing = [key for key, value in zip(keys, client.mget(keys), strict=True) if value is None]
        if missing:
            client.mset(dict.fromkeys(missing, b"v" * 100))
        hits += len(keys) - len(missing) if at >= len(trace) // 2 else 0
    return 200 * hits / len(trace)


def hits(args: argparse.Namespace) -> Iterator[Row]:
    weights = [rank**-ZIPF_EXPONENT for rank in range(1, ZIPF_KEYS + 1)]
    trace = random.Random(0).choices(range(ZIPF_KEYS), weights, k=args.requests)
    for policy, limit in itertools.product(("allkeys-lru", "allkeys-lfu"), ("5mb", "20mb")):
        found = []
        for name in ("fastcore", "redis"):
            with start(name, args.redis) as (_, client):
                client.config_set("maxmemory-policy", policy)
                client.config_set("maxmemory", limit)
                found.append(measure_hits(client, trace))
        yield loadlib.row(f"{policy}, maxmemory {limit}", "% hits", found[:1], found[1:])


SCENARIOS = {scenario.__name__: scenario for scenario in (sizes, hits)}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=SCENARIOS, help="the scenario to run; by default both")
    parser.add_argument("--redis", default="redis-server", metavar="PATH", help="the Redis server to compare with")
    parser.add_argument("--megabytes", type=int, default=40, help="approximate amount of data of each shape (40)")
    parser.add_argument("--requests", type=int, default=2_000_000, help="length of the Zipf trace (2,000,000)")
    args = parser.parse_args(argv)
    names = [args.only] if args.only else list(SCENARIOS)
    print(loadlib.HEADER)
    rows = []
    for name in names:
        for row in SCENARIOS[name](args):
            print(row, flush=True)
            rows.append(row)
    loadlib.write_results(f"kv-cache: {','.join(names)}", rows, {}, {"redis": version(args.redis, "--version")})


if __name__ == "__main__":
    main()
