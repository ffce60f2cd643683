"""Compare the in-process caches of fastcore.cache with dict, cachetools, lru-dict and cachebox on one thread.

    python -m perf.micro.bench_cache [--rounds N] [--quick]

The mixed workload calls `get` and sets the key on a miss. Keys are Zipf-distributed strings of about 10 characters, and
every cache is full before it is timed. The hit ratios are those of an exact LRU; cachebox's TTL cache evicts by age and
gets fewer hits. Catching KeyError or testing with `in` is slower than `get` for all peers.

Small caches show the cost of the code. With 10,000 items and ten times as many keys, every contender spends half of its
time on CPU cache misses for the key objects. The Python loop accounts for about a third of the fastest results.
"""

import random
from collections.abc import Callable
from importlib.metadata import version
from types import FunctionType
from typing import Any

import cachebox
import cachetools
from lru import LRU

from fastcore.cache import LRUCache, TTLCache
from perf.support import microbench

SIZE = 1_000
LARGE = 10_000
Loop = Callable[[Any, list[str]], None]
TTL_SECONDS = 3600.0  # Long enough that nothing expires during a run.
# The cache size, key count and Zipf exponent that produce each hit ratio.
LOADS = {
    "95 % hits": (SIZE, 2_000, 1.2),
    "50 % hits": (SIZE, 20_000, 0.95),
    "95 % hits, 10,000 items": (LARGE, 30_000, 1.2),
    "50 % hits, 10,000 items": (LARGE, 100_000, 0.83),
}


def zipf(keys: int, exponent: float, count: int) -> list[str]:
    weights = [1 / (rank + 1) ** exponent for rank in range(keys)]
    names = [f"key:{number}" for number in random.Random(1).sample(range(10 * keys), keys)]
    return random.Random(2).choices(names, weights, k=count)


def mixed(cache: Any, keys: list[str]) -> None:
    get = cache.get
    for key in keys:
        if get(key) is None:
            cache[key] = key


def subscript(cache: Any, keys: list[str]) -> None:
    for key in keys:
        cache[key]


def insert(cache: Any, keys: list[str]) -> None:
    for key in keys:
        cache[key] = key


def missing(cache: Any, keys: list[str]) -> None:
    get = cache.get
    for key in keys:
        get(key)


def isolated(loop: Loop, cache: Any, keys: list[str]) -> Callable[[], None]:
    """Bind `loop` to a private copy of its code object.

    CPython specializes bytecode for the types it sees, so a shared loop would favor the first contender.
    """
    copy = FunctionType(loop.__code__.replace(), loop.__globals__)
    return lambda: copy(cache, keys)


def make_caches(size: int) -> tuple[dict[str, Any], dict[str, Any]]:
    lru = {
        "ours": LRUCache(size),
        "cachetools": cachetools.LRUCache(size),
        "lru-dict": LRU(size),
        "cachebox": cachebox.LRUCache(size),
    }
    ttl = {
        "ours": TTLCache(size, TTL_SECONDS),
        "cachetools": cachetools.TTLCache(size, TTL_SECONDS),
        "cachebox": cachebox.TTLCache(size, TTL_SECONDS),
    }
    return lru, ttl


def main() -> None:
    packages = ("cachetools", "lru-dict", "cachebox")
    bench = microbench.start("cache", __doc__.splitlines()[0], {name: version(name) for name in packages})
    count = 5_000 if bench.quick else 200_000
    for load, (size, keys, exponent) in LOADS.items():
        lookups = zipf(keys, exponent, count)
        for kind, caches in zip(("LRU", "TTL"), make_caches(size), strict=True):
            for cache in caches.values():
                mixed(cache, lookups)
            before = caches["ours"].stats()
            mixed(caches["ours"], lookups)
            hit_ratio = (caches["ours"].stats().hits - before.hits) / count
            label = f"{kind} mixed, {load} ({hit_ratio:.0%} measured)"
            bench.rate(label, count, {name: isolated(mixed, cache, lookups) for name, cache in caches.items()})
    present = [f"key:{number}" for number in range(SIZE)]
    lookups = random.Random(3).choices(present, k=count)
    absent = [f"none:{number}" for number in range(count)]
    for kind, caches in zip(("LRU", "TTL"), make_caches(SIZE), strict=True):
        for cache in caches.values():
            insert(cache, present)
        peers = {**caches, "dict": dict.fromkeys(present)}
        bench.rate(f"{kind} hit by []", count, {n: isolated(subscript, c, lookups) for n, c in peers.items()})
        bench.rate(f"{kind} miss by get", count, {n: isolated(missing, c, absent) for n, c in peers.items()})
        bench.rate(f"{kind} insert and evict", count, {n: isolated(insert, c, absent) for n, c in caches.items()})
    microbench.finish(bench)


if __name__ == "__main__":
    main()
