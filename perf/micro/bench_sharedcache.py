"""Compare the shared memory cache with redis-py on a local redis-server, and with a dict for scale.

usage: python -m perf.micro.bench_sharedcache [--rounds N] [--quick]

We know of no shared memory cache on PyPI, so the peer is the usual cross-process cache: redis-py with hiredis, over a
Unix socket to a redis-server without persistence. Only the calling thread's CPU time is counted, not the server's. By
default there are 10,000 64-byte keys with 100-byte values, and all lookups hit. The goal is 1.5 M hits/s.

The C results are the best of five runs of bench_sharedcache.c, and have no peer.
"""

import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import metadata

import redis

from fastcore.sharedcache import SharedCache
from perf.support import cprogram, microbench
from perf.support.loadlib import temp_directory

KEYS = [os.urandom(64) for _ in range(10_000)]
VALUE = os.urandom(100)
LARGE = os.urandom(64 << 10)
START_S = 20


@contextmanager
def redis_server() -> Iterator[redis.Redis]:
    """Start redis-server on a Unix socket without persistence, and yield a client."""
    with temp_directory() as directory:
        path = directory / "redis.sock"
        command = ["redis-server", "--port", "0", "--unixsocket", str(path), "--save", "", "--appendonly", "no"]
        with subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL) as server:
            try:
                until = time.monotonic() + START_S
                while not path.exists():
                    if server.poll() is not None or time.monotonic() > until:
                        raise RuntimeError("redis-server failed to start")
                    time.sleep(0.01)
                with redis.Redis(unix_socket_path=str(path)) as client:
                    yield client
            finally:
                server.terminate()


@contextmanager
def concurrent_writer(cache: SharedCache) -> Iterator[None]:
    """Overwrite all keys continuously from another process while the block runs."""
    pid = os.fork()
    if pid == 0:
        while True:
            for key in KEYS:
                cache.set(key, VALUE)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def c_results(loops: int) -> dict[str, float]:
    """Run the C benchmark and return the nanoseconds per operation, by name."""
    with cprogram.compiled("micro/bench_sharedcache", "shm/cache/*.c", "shm/pidlock.c", "base/h*.c") as program:
        return {name: float(ns) for name, ns in program(loops)}


def compare(bench: microbench.Bench, client: redis.Redis) -> None:
    keys = KEYS[:200] if bench.quick else KEYS
    cache = SharedCache()
    plain = dict.fromkeys(keys, VALUE)
    for key in keys:
        cache.set(key, VALUE)
        client.set(key, VALUE)
    large = b"large"
    cache.set(large, LARGE)
    client.set(large, LARGE)
    batches = [keys[at : at + 100] for at in range(0, len(keys), 100)]

    def each(operation):  # type: ignore[no-untyped-def]
        return lambda: [operation(key) for key in keys] and None

    def our_set() -> None:
        for key in keys:
            cache.set(key, VALUE, 60)

    def redis_set() -> None:
        for key in keys:
            client.set(key, VALUE, ex=60)

    def dict_set() -> None:
        for key in keys:
            plain[key] = VALUE

    hits = {"ours": each(cache.get), "redis-py": each(client.get), "dict": each(plain.get)}
    bench.rate("get, 100 bytes", len(keys), hits)
    bench.rate("set with ttl, 100 bytes", len(keys), {"ours": our_set, "redis-py": redis_set, "dict": dict_set})
    bench.rate(
        "get_many, 100 keys per call",
        len(keys),
        {
            "ours": lambda: [cache.get_many(batch) for batch in batches],
            "redis-py MGET": lambda: [client.mget(batch) for batch in batches],
        },
    )
    repeat = range(len(keys) // 20)
    bench.rate(
        "get, 64 KiB",
        len(repeat),
        {
            "ours": lambda: [cache.get(large) for _ in repeat] and None,
            "redis-py": lambda: [client.get(large) for _ in repeat] and None,
        },
    )
    with concurrent_writer(cache):
        bench.rate("get while another process sets the same keys", len(keys), {"ours": each(cache.get)})


def main() -> None:
    versions = {"redis-py": metadata.version("redis"), "hiredis": metadata.version("hiredis")}
    bench = microbench.start("sharedcache", "cache in shared memory", versions)
    for name, ns in c_results(1000 if bench.quick else 1_000_000).items():
        bench.report(f"C, {name}", "ns", ns)
    with redis_server() as client:
        bench.versions = {**versions, "redis-server": str(client.info("server")["redis_version"])}
        compare(bench, client)
    microbench.finish(bench)


if __name__ == "__main__":
    main()
