"""Compare the CPU cost of the most common commands with Redis. A ratio above 1 favors fastcore.

usage: python -m perf.load.kv.commands [--seconds S] [--pairs N] [--match REGEX] [--directory DIR]

redis-benchmark sends pipelines of 16 over 100,000 keys or members. Both servers log writes and sync once a second.

Not covered: large values, blocking commands, clusters.
"""

import argparse
import re
import shlex
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import redis

from perf.load.kv import redis_benchmark, standalone
from perf.load.tasks import servers
from perf.support import loadlib, programs
from perf.support.loadlib import ROOT, Service

KEYS = 100_000
OPTIONS = ["-P", 16, "-r", KEYS]
LIMITER = "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 60) end return n"
SCORES = {"integer": lambda i: i, "timestamp": lambda i: 1798694400123450 + 1013 * i, "fraction": lambda i: i / 7}
COMMANDS = [
    "GET string:#",
    "SET string:# value",
    "SET lock:# value NX PX 1000",
    "SETEX session:# 600 value",
    "INCR counter:#",
    "MGET string:# string:# string:# string:#",
    "MSET string:# a string:# b string:# c string:# d",
    "EXISTS string:#",
    "EXPIRE string:# 600",
    "TTL string:#",
    "DEL lock:#",
    "HGET hash:# name",
    "HSET hash:# name value",
    "HGETALL hash:#",
    "HMGET hash:# name visits",
    "HINCRBY hash:# visits 1",
    "LPUSH queue value",
    "RPOP queue",
    "LRANGE list 0 49",
    "SADD set #",
    "SISMEMBER set #",
    "SISMEMBER ids 1000250",
    "SMEMBERS tags",
    "ZADD board 1 #",
    "ZINCRBY board 1 #",
    "ZSCORE board #",
    "ZRANGEBYSCORE large:integer 100 149",
    "XADD stream MAXLEN ~ 1000 * name value",
    "PUBLISH channel value",
    *(f"ZRANGE {size}:{kind} 0 49 WITHSCORES" for size in ("small", "large") for kind in SCORES),
    f'EVAL "{LIMITER}" 1 limit:#',
]
"""Each # stands for a random number."""


def populate(service: Service) -> None:
    with redis.Redis(port=service.port) as client:
        for start in range(0, KEYS, 5000):
            fill = "for i = ARGV[1], ARGV[1] + 4999 do local n = string.format('%012d', i) "
            fill += "redis.call('SET', 'string:' .. n, 'value') "
            fill += "redis.call('HSET', 'hash:' .. n, 'name', 'value', 'visits', i, 'city', 'Paris') end"
            client.eval(fill, 0, start)
        client.rpush("list", *range(100))
        client.sadd("ids", *range(10**6, 10**6 + 500))
        client.sadd("tags", *(f"tag:{i}" for i in range(20)))
        for kind, score in SCORES.items():
            for size, count in (("small", 100), ("large", 10_000)):
                client.zadd(f"{size}:{kind}", {f"member:{i}": score(i) for i in range(count)})


def measure(service: Service, requests: int, options: list[object]) -> float:
    before = loadlib.cpu_seconds(service.pid)
    redis_benchmark.run(service.port, requests, options)
    return requests / max(loadlib.cpu_seconds(service.pid) - before, 1e-3)


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=1, help="approximate length of a run (%(default)s)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each server")
    parser.add_argument("--match", default="", metavar="REGEX", help="measure only the commands that match")
    parser.add_argument("--directory", type=Path, default=ROOT / "build", help="parent of the data directories")
    args = parser.parse_args(argv)
    programs.require("redis-server", "redis-benchmark")
    args.directory.mkdir(exist_ok=True)
    rows = []
    raw = {}
    print(loadlib.HEADER)
    with tempfile.TemporaryDirectory(dir=args.directory) as name, ExitStack() as stack:
        ours = standalone.ours(Path(name), durable=True)
        peer = servers.redis(Path(name), synced=True)
        ours.command = [*ours.command[:-1], "quorum"]
        peer.command = [*peer.command[:-1], "everysec"]
        services = [stack.enter_context(loadlib.running(service, Path(name))) for service in (ours, peer)]
        for service in services:
            populate(service)
        for line in filter(re.compile(args.match).search, COMMANDS):
            options: list[object] = [*OPTIONS, *shlex.split(line.replace("#", "__rand_int__"))]
            requests = min(redis_benchmark.count_requests(each.port, args.seconds, options) for each in services)
            label = line.replace(LIMITER, "rate limiter")
            raw[label] = loadlib.interleave(services, args.pairs, partial(measure, requests=requests, options=options))
            rows.append(loadlib.row(label, "commands per CPU-second", *raw[label].values()))
            print(rows[-1], flush=True)
    loadlib.write_results("kv: commands", rows, raw, {"redis-server": loadlib.version("redis-server", "--version")})


if __name__ == "__main__":
    main()
