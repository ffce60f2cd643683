"""Compare the skip list with sortedcontainers, and time it in C. A ratio above 1 means that fastcore is faster.

usage: python -m perf.micro.bench_skiplist [--rounds N] [--quick]

Uses a million int keys in random order (20,000 with --quick). SkipList and SortedDict run the same loops; SortedList is
also a peer for the priority queue workload. Setup is untimed where possible. The C results are CPU time per operation
from bench_skiplist.c. The goals are 1,500 ns per insert and 300 ns per lookup.
"""

import itertools
import random
from collections.abc import Iterator
from importlib.metadata import version

from sortedcontainers import SortedDict, SortedList

from fastcore.skiplist import SkipList
from perf.support import cprogram, microbench

C_ROWS = {
    "word-insert": "C, insert, 8 random bytes (goal 1,500)",
    "word-lookup": "C, lookup (goal 300)",
    "word-miss": "C, lookup that misses",
    "word-iterate": "C, iterate, per key",
    "word-rank": "C, rank",
    "word-pop+insert": "C, pop-min and insert",
    "word-bytes": "C, memory per entry, including 16 bytes of data",
    "job-insert": "C, insert, 24-byte job keys",
    "job-lookup": "C, lookup, 24-byte job keys",
    "text-lookup": "C, lookup, 24-byte names",
    "rising-insert": "C, insert in order",
}


def c_results(keys: int) -> dict[str, float]:
    with cprogram.compiled("micro/bench_skiplist", "ds/skiplist/*.c", "shm/pidlock.c") as program:
        return {name: float(value) for name, value in program(keys)}


def mixed_ours(s: SkipList[int, None], batches: Iterator[list[int]]) -> None:
    for key in next(batches):
        s[key] = None
        s.pop_min()


def mixed_dict(s: SortedDict, batches: Iterator[list[int]]) -> None:
    for key in next(batches):
        s[key] = None
        s.popitem(0)


def mixed_list(s: SortedList, batches: Iterator[list[int]]) -> None:
    for key in next(batches):
        s.add(key)
        s.pop(0)


def fill(s: SkipList[int, None] | SortedDict, keys: list[int]) -> None:
    for key in keys:
        s[key] = None


def look_up(s: SkipList[int, None] | SortedDict, keys: list[int]) -> None:
    for key in keys:
        s[key]


def floor_ours(s: SkipList[int, None], keys: list[int]) -> None:
    for key in keys:
        s.floor(key)


def floor_dict(s: SortedDict, keys: list[int]) -> None:
    for key in keys:
        s.peekitem(s.bisect_right(key) - 1)


def ranges(s: SkipList[int, None] | SortedDict, pairs: list[tuple[int, int]]) -> None:
    for lo, hi in pairs:
        for _ in s.irange(lo, hi):
            pass


def main() -> None:
    bench = microbench.start("skiplist", __doc__.splitlines()[0], {"sortedcontainers": version("sortedcontainers")})
    n = 20_000 if bench.quick else 1_000_000
    few = n // 5
    rng = random.Random(1)
    keys = rng.sample(range(10 * n), n)
    fresh = [rng.randrange(10 * n) for _ in range(few)]
    lookups = rng.sample(keys, few)

    bench.rate(
        f"insert {n:,} random ints",
        n,
        {"ours": lambda: fill(SkipList(), keys), "SortedDict": lambda: fill(SortedDict(), keys)},
    )
    ours: SkipList[int, None] = SkipList((key, None) for key in sorted(keys))
    sorted_dict = SortedDict.fromkeys(keys)
    sorted_list = SortedList(keys)
    bench.rate(
        "look up",
        few,
        {"ours": lambda: look_up(ours, lookups), "SortedDict, a hash lookup": lambda: look_up(sorted_dict, lookups)},
    )
    bench.rate(
        "floor",
        few,
        {"ours": lambda: floor_ours(ours, fresh), "SortedDict": lambda: floor_dict(sorted_dict, fresh)},
    )
    bench.rate("iterate", n, {"ours": lambda: list(ours), "SortedDict": lambda: list(sorted_dict)})
    pairs = [(key, key + 1000) for key in fresh[: few // 10]]
    bench.rate(
        "range of 100",
        len(pairs) * 100,
        {"ours": lambda: ranges(ours, pairs), "SortedDict": lambda: ranges(sorted_dict, pairs)},
    )
    # Each round needs new keys, because those of earlier rounds are already in the list.
    batches = [[rng.randrange(10 * n) for _ in range(few)] for _ in range(bench.rounds + 1)]
    our_batches, dict_batches, list_batches = (itertools.chain(batches) for _ in range(3))
    bench.rate(
        f"insert and pop-min at {n:,} keys",
        2 * few,
        {
            "ours": lambda: mixed_ours(ours, our_batches),
            "SortedDict": lambda: mixed_dict(sorted_dict, dict_batches),
            "SortedList": lambda: mixed_list(sorted_list, list_batches),
        },
    )
    results = c_results(n)
    for name, label in C_ROWS.items():
        bench.report(label, "bytes" if name.endswith("bytes") else "ns", results[name])
    microbench.finish(bench)


if __name__ == "__main__":
    main()
