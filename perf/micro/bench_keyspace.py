"""Benchmark commands on a million keys in C, without sockets or Python. There is no peer.

usage: python -m perf.micro.bench_keyspace [--rounds N] [--quick]

Keys have 16 bytes and values 100; results are medians. A command on a random key incurs two CPU cache misses, for the
table and the entry, so one row shows the cost of a miss. The prefetch rows load the keys of 16 commands before running
them. perf/load/kv/standalone.py compares the whole server with Redis.
"""

from statistics import median

from perf.support import cprogram, microbench

SOURCES = (
    "kv/keyspace/*.c",
    "kv/commands/*.c",
    "base/*.c",
    "ds/wheel.c",
    "ds/skiplist/*.c",
    "shm/pidlock.c",
    "proto/resp/*.c",
)
ROWS = {
    "add": "SET of a new key, ns",
    "get": "GET, ns",
    "set": "SET, ns",
    "get_prefetched": "GET, prefetching 16 keys, ns",
    "set_prefetched": "SET, prefetching 16 keys, ns",
    "delete": "DEL, ns",
    "wait": "one CPU cache miss, ns",
    "bytes": "memory per key and value, bytes",
}


def main() -> None:
    bench = microbench.start("keyspace", "benchmark keyspace commands", {})
    keys = 1000 if bench.quick else 1_000_000
    with cprogram.compiled("micro/bench_keyspace", *SOURCES) as program:
        runs = [{name: float(value) for name, value in program(keys)} for _ in range(bench.rounds)]
    for name, label in ROWS.items():
        title, unit = label.rsplit(", ", 1)
        bench.report(title, unit, median(run[name] for run in runs))
    microbench.finish(bench)


if __name__ == "__main__":
    main()
