"""Commands on a million keys in C, without sockets and Python: `what | ours | peer | ratio`; there is no peer.

usage: python -m perf.micro.bench_keyspace [--rounds N] [--quick]

Keys of 16 bytes, values of 100; the median of the runs. A command on a random key waits for memory twice, for the table
and for the entry; what one wait costs on this machine is a row of its own. Together: the keys of 16 commands are
fetched before they run. perf/load/kv/standalone.py compares the whole server with Redis.
"""

from statistics import median

from perf.support import cprogram, microbench

SOURCES = (
    "kv/keyspace/*.c",
    "kv/commands/*.c",
    "base/*.c",
    "ds/wheel.c",
    "ds/skiplist*.c",
    "shm/pidlock.c",
    "proto/resp/*.c",
)
ROWS = {
    "add": "SET of a new key, ns",
    "get": "GET, ns",
    "set": "SET, ns",
    "get_together": "GET, 16 together, ns",
    "set_together": "SET, 16 together, ns",
    "delete": "DEL, ns",
    "wait": "one wait for memory, ns",
    "bytes": "memory of a key and its value, bytes",
}


def main() -> None:
    bench = microbench.start("keyspace", "commands on keys in memory", {}, rounds=5)
    keys = 1000 if bench.quick else 1_000_000
    with cprogram.compiled("micro/bench_keyspace", *SOURCES) as program:
        runs = [{name: float(value) for name, value in program(keys)} for _ in range(bench.rounds)]
    for name, what in ROWS.items():
        title, unit = what.rsplit(", ", 1)
        bench.alone(title, unit, median(run[name] for run in runs))
    microbench.finish(bench)


if __name__ == "__main__":
    main()
