"""Soak tests for limiters shared by processes that are killed and replaced at random.

FASTCORE_SOAK_SECONDS (default 3) sets the duration of each test.
"""

import array
import os
import random
import signal
import time
from collections.abc import Callable

import pytest

from fastcore.limiter import RateLimiter
from fastcore.shm import Region
from tests.support.endurance import SOAK_SECONDS, SOAK_TIMEOUT
from tests.support.seeds import SEED

RNG = random.Random(SEED)

pytestmark = SOAK_TIMEOUT

WORKERS = 4
KEYS = 1000


class WorkerPool:
    """Forked processes that run `work(number)` forever. `kill_one` sends SIGKILL to one and replaces it."""

    def __init__(self, work: Callable[[int], None]) -> None:
        self.work = work
        self.kills = 0
        self.pids: list[int] = []
        for number in range(WORKERS):
            self.pids.append(self.fork(number))

    def fork(self, number: int) -> int:
        pid = os.fork()
        if pid == 0:
            self.pids = []
            try:
                self.work(number)
            finally:
                os._exit(1)
        return pid

    def kill(self, number: int) -> int:
        pid = self.pids[number]
        os.kill(pid, signal.SIGKILL)
        _, status = os.waitpid(pid, 0)
        assert os.WIFSIGNALED(status), "a worker exited unexpectedly"
        return pid

    def kill_one(self) -> int:
        number = RNG.randrange(WORKERS)
        pid = self.kill(number)
        self.kills += 1
        self.pids[number] = self.fork(number)
        return pid

    def end(self) -> None:
        while self.pids:
            self.kill(len(self.pids) - 1)
            self.pids.pop()

    def __del__(self) -> None:
        self.end()  # Stop the workers even if the test failed.


def worker_counters(region: Region, name: str) -> list[memoryview]:
    """Return one shared array of per-key counters for each worker."""
    view = region.section(name, WORKERS * KEYS * 8).cast("Q")
    return [view[i * KEYS : (i + 1) * KEYS] for i in range(WORKERS)]


@pytest.mark.sampled
@pytest.mark.timeout(2 * SOAK_SECONDS + 60)
@pytest.mark.parametrize(
    ("capacity", "rate", "burst"),
    [
        pytest.param(2000, 50, 20, id="all keys fit"),
        # Quotas refill in 5 ms and the table holds a tenth of the keys, so entries are constantly reused.
        pytest.param(50, 200, 1, id="entries are reused"),
    ],
)
def test_rate_limit_is_never_exceeded_when_workers_are_killed(capacity: int, rate: int, burst: int) -> None:
    region = Region(1 << 22)
    counts = worker_counters(region, "admitted")
    begin = time.monotonic()

    def work(number: int) -> None:
        limiter = RateLimiter(rate, 1.0, burst, region, capacity=capacity, on_table_full="closed")
        admitted = counts[number]
        keys = list(range(KEYS))
        random.seed(SEED + number)
        while True:
            random.shuffle(keys)
            for key in keys:
                if limiter.hit(key):
                    admitted[key] += 1

    pool = WorkerPool(work)
    samples = []
    while time.monotonic() - begin < SOAK_SECONDS or pool.kills < 5 * SOAK_SECONDS:
        before = time.monotonic()
        seen = array.array("Q", map(sum, zip(*counts, strict=True)))
        samples.append((before, seen, time.monotonic()))
        time.sleep(RNG.uniform(0.01, 0.05))
        pool.kill_one()
    pool.end()
    elapsed = time.monotonic() - begin

    totals = [sum(column) for column in zip(*counts, strict=True)]
    assert pool.kills >= 5 * SOAK_SECONDS and sum(totals) > KEYS * burst
    for key, total in enumerate(totals):
        # A worker killed between a hit and its count only lowers the total.
        assert total <= burst + elapsed * rate + 1, f"key {key}: {total} in {elapsed} s"
    # The limit also holds from each sample to the last. Each worker may have one admitted but uncounted request.
    last, seen_last, after_last = samples[-1]
    for first, seen_first, _ in samples[:-1]:
        maximum = burst + (after_last - first) * rate + 1 + WORKERS
        assert all(b - a <= maximum for a, b in zip(seen_first, seen_last, strict=True)), (first, last)
    limiter = RateLimiter(rate, 1.0, burst, region, capacity=capacity, on_table_full="closed")
    time.sleep(burst / rate + 0.01)
    assert limiter.hit("a new key", burst).remaining == 0, "dead workers should not block new keys"
    assert limiter.counts().live <= 1
    if capacity > KEYS:
        # The lower bound is loose, because a busy machine may not send enough requests.
        assert sum(totals) >= KEYS * (burst + 0.2 * elapsed * rate)


@pytest.mark.full
@pytest.mark.timeout(2 * SOAK_SECONDS + 60)
def test_sliding_window_is_never_exceeded_when_workers_are_killed() -> None:
    region = Region(1 << 22)
    counts = worker_counters(region, "admitted")
    limiter = RateLimiter(5, 0.1, region=region, capacity=KEYS // 2, log_entries=KEYS)
    begin = time.monotonic()

    def work(number: int) -> None:
        rng = random.Random(os.getpid())
        while True:
            key = rng.randrange(KEYS)
            counts[number][key] += limiter.hit(key).allowed

    pool = WorkerPool(work)
    while time.monotonic() - begin < SOAK_SECONDS:
        time.sleep(RNG.uniform(0.002, 0.01))
        pool.kill_one()
    pool.end()
    totals = [sum(column) for column in zip(*counts, strict=True)]
    assert 5 < max(totals) <= 5 * ((time.monotonic() - begin) // 0.1 + 1)
    later = time.monotonic() + 1
    assert all(limiter.hit(("new", key), 5, later) for key in range(KEYS * 45 // 100)), "no record may have leaked"
