"""Compare the rate limiter with the in-memory limiters of the `limits` package, and time a check in C.

usage: python -m perf.micro.bench_limiter [--rounds N] [--quick]

The "strict window" rows compare equal guarantees: our sliding window and the moving window of `limits`, with the same
quota. The other rows measure GCRA, which `limits` does not have, against all its strategies. Each
contender cycles through the same 1,000 keys, once with a limit that admits everything and once with one that rejects
almost everything. The goals are 3 M checks/s from Python and 20 M/s in C on one core.
"""

from importlib.metadata import version

import limits
from limits.storage import MemoryStorage
from limits.strategies import FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter

from fastcore.limiter import RateLimiter, RateLimits
from fastcore.shm import Region
from perf.support import cprogram, microbench
from perf.support.microbench import Bench, Contender

KEYS = [f"user:{i}" for i in range(1000)]
C_SOURCES = ("shm/limiter.c", "shm/window.c", "shm/window_table.c", "shm/pidlock.c", "base/hash.c")
C_ROWS = {
    "decision": "C, GCRA decision only",
    "check": "C, hash and check, without clock read",
    "check-clock": "C, hash and check, with clock read",
    "refused": "C, hash and check, rejected",
}


def ours(limiter: RateLimiter | RateLimits, loops: int) -> Contender:
    def run() -> None:
        hit = limiter.hit
        for _ in range(loops):
            for key in KEYS:
                hit(key)

    return run


def peer(strategy: type, quota: str, loops: int) -> Contender:
    limiter = strategy(MemoryStorage())
    item = limits.parse(quota)

    def run() -> None:
        hit = limiter.hit
        for _ in range(loops):
            for key in KEYS:
                hit(item, key)

    return run


def tuples(limiter: RateLimiter, loops: int) -> Contender:
    def run() -> None:
        hit = limiter.hit
        for _ in range(loops):
            for key in KEYS:
                hit(("route", key))

    return run


def python_rows(bench: Bench) -> None:
    loops = 2 if bench.quick else 20
    operations = loops * len(KEYS)
    region = Region(1 << 24)
    for label, quota, options in (
        ("checks, admitted", "1000000 per 1 second", {"rate": 1_000_000_000, "period": 1.0, "burst": 1_000_000_000}),
        ("checks, rejected", "1 per 1 day", {"rate": 1, "period": 86400.0, "burst": 1}),
    ):
        contenders = {"fastcore": ours(RateLimiter(**options), loops)}
        for name, strategy in (
            ("limits fixed window", FixedWindowRateLimiter),
            ("limits moving window", MovingWindowRateLimiter),
            ("limits sliding window", SlidingWindowCounterRateLimiter),
        ):
            if label == "checks, admitted" and strategy is MovingWindowRateLimiter:
                quota = "1000 per 1 second"  # The moving window stores and scans every hit.
            contenders[name] = peer(strategy, quota, loops)
        bench.rate(label, operations, contenders)
    for label, quota in (("strict window, admitted", "1000 per 1 second"), ("strict window, rejected", "1 per 1 day")):
        contenders = {
            "fastcore": ours(RateLimiter.parse(quota), loops),
            "limits moving window": peer(MovingWindowRateLimiter, quota, loops),
        }
        bench.rate(label, operations, contenders)
    bench.rate(
        "checks in a shared region", operations, {"fastcore": ours(RateLimiter(10**6, 1, 10**6, region=region), loops)}
    )
    bench.rate("checks, two-part keys", operations, {"fastcore": tuples(RateLimiter(10**6, 1, 10**6), loops)})
    combined = RateLimits.parse("1000000/s burst 1000000; 10000000/m burst 10000000")
    bench.rate("checks against two limits", operations, {"fastcore": ours(combined, loops)})


def c_rows(bench: Bench) -> None:
    with cprogram.compiled("micro/bench_limiter", *C_SOURCES) as program:
        lines = program()
    for name, ns in lines:
        if name in C_ROWS:
            bench.report(C_ROWS[name], "M/s", 1e3 / float(ns))


def main() -> None:
    bench = microbench.start("limiter", "benchmark rate limit checks", {"limits": version("limits")})
    python_rows(bench)
    c_rows(bench)
    microbench.finish(bench)


if __name__ == "__main__":
    main()
