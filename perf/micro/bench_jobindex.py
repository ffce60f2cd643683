"""Compare the job index and the timer wheel with typical pure-Python implementations.

usage: python -m perf.micro.bench_jobindex [--rounds N] [--quick]

The index holds a million jobs with 24-character IDs in 4 queues with 3 priorities, and run_at spread over an hour. Each
operation is applied to 100,000 jobs. The peers use a dict by ID plus, per queue and priority, a SortedList or a heap
with lazy deletion. They keep the same order, but lack fair scheduling, starvation protection, ready counts and size
limits. The goal is to beat both at every operation, except the heap's removal, which is only a dict deletion.

The timer benchmark uses a million timers. Its peers are a heap with lazy deletion, as in asyncio, and `sched`, which
cancels in linear time and therefore gets only 50 cancellations.

The C results are the best of five runs of bench_jobindex.c, and have no peer.
"""

import heapq
import random
import sched
import sys
import time
from typing import Any

import sortedcontainers

from fastcore.jobindex import JobIndex
from fastcore.timers import TimerWheel
from perf.support import cprogram, microbench

HOUR = 3_600_000
QUEUES = ["q0", "q1", "q2", "q3"]
PRIORITIES = [2, 1, 0]

Entry = tuple[str, str, int, int]  # id, queue, priority, run_at


class SortedIndex:
    """A job index made of a dict by ID and a sorted list per queue and priority."""

    def __init__(self) -> None:
        self.lists: dict[tuple[str, int], Any] = {}
        self.jobs: dict[str, Entry] = {}

    def add(self, id: str, queue: str, priority: int, run_at: int) -> None:
        key = (queue, priority)
        if id in self.jobs:
            raise ValueError(id)
        if key not in self.lists:
            self.lists[key] = sortedcontainers.SortedList()
        self.jobs[id] = (id, queue, priority, run_at)
        self.lists[key].add((run_at, id))

    def remove(self, id: str) -> None:
        _, queue, priority, run_at = self.jobs.pop(id)
        self.lists[queue, priority].remove((run_at, id))

    def claim(self, queues: list[str], now: int) -> Entry | None:
        for queue in queues:
            for priority in PRIORITIES:
                jobs = self.lists.get((queue, priority))
                if jobs and jobs[0][0] <= now:
                    return self.jobs.pop(jobs.pop(0)[1])
        return None


class HeapIndex:
    """A job index made of a dict by ID and a heap per queue and priority, with lazy deletion."""

    def __init__(self) -> None:
        self.heaps: dict[tuple[str, int], list[tuple[int, str]]] = {}
        self.jobs: dict[str, Entry] = {}

    def add(self, id: str, queue: str, priority: int, run_at: int) -> None:
        if id in self.jobs:
            raise ValueError(id)
        self.jobs[id] = (id, queue, priority, run_at)
        heapq.heappush(self.heaps.setdefault((queue, priority), []), (run_at, id))

    def remove(self, id: str) -> None:
        del self.jobs[id]

    def claim(self, queues: list[str], now: int) -> Entry | None:
        for queue in queues:
            for priority in PRIORITIES:
                heap = self.heaps.get((queue, priority), [])
                while heap and heap[0][0] <= now:
                    _, id = heapq.heappop(heap)
                    if id in self.jobs:
                        return self.jobs.pop(id)
        return None


def entries(count: int, seed: int) -> list[Entry]:
    rng = random.Random(seed)
    return [
        (f"{rng.getrandbits(96):024x}", rng.choice(QUEUES), rng.choice(PRIORITIES), rng.randrange(HOUR))
        for _ in range(count)
    ]


def filled(index: Any, jobs: list[Entry]) -> Any:
    for job in jobs:
        index.add(*job)
    return index


class Contestant:
    """An index under test, with its timed operations and a reset between runs."""

    def __init__(self, index: Any, base: list[Entry], extra: list[Entry]) -> None:
        self.index = filled(index, base)
        self.extra = extra
        self.claimed: list[Entry] = []

    def reset(self, with_extra: bool) -> None:
        jobs = self.index.jobs if hasattr(self.index, "jobs") else self.index
        for job in self.claimed:
            self.index.add(*job)
        self.claimed = []
        for job in self.extra:
            if (job[0] in jobs) is not with_extra:
                self.index.add(*job) if with_extra else self.index.remove(job[0])

    def add(self) -> None:
        add = self.index.add
        for job in self.extra:
            add(*job)

    def add_many(self) -> None:
        self.index.add_many([job[0] for job in self.extra], QUEUES[0], 0, HOUR)

    def remove(self, ids: list[str]) -> None:
        remove = self.index.remove
        for id in ids:
            remove(id)

    def claim(self) -> None:
        claim = self.index.claim
        for _ in self.extra:
            self.claimed.append(claim(QUEUES, HOUR))

    def claim_each(self) -> None:
        claim = self.index.claim
        for _ in self.extra:
            self.claimed += claim(QUEUES, HOUR)

    def claim_hundreds(self) -> None:
        claim = self.index.claim
        for _ in range(len(self.extra) // 100):
            self.claimed += claim(QUEUES, HOUR, 100)


def index_rows(bench: microbench.Bench, jobs: int, operations: int) -> None:
    base = entries(jobs, 1)
    extra = entries(operations, 2)
    shuffled = random.Random(3).sample([job[0] for job in extra], operations)
    begin = JobIndex().nbytes
    ours = Contestant(JobIndex(), base, extra)
    bench.report(f"memory per job, {jobs:,} waiting", "bytes", (ours.index.nbytes - begin) / jobs)
    peers = {
        "sortedcontainers": Contestant(SortedIndex(), base, extra),
        "heapq": Contestant(HeapIndex(), base, extra),
    }
    contestants = {"fastcore": ours, **peers}
    full = {name: lambda contestant=contestant: contestant.reset(True) for name, contestant in contestants.items()}
    base_only = {
        name: lambda contestant=contestant: contestant.reset(False) for name, contestant in contestants.items()
    }
    waiting = f"{jobs:,} waiting"
    bench.rate(
        f"add, {waiting}", operations, {name: contestant.add for name, contestant in contestants.items()}, base_only
    )
    bench.rate(
        f"remove, {waiting}",
        operations,
        {name: lambda contestant=contestant: contestant.remove(shuffled) for name, contestant in contestants.items()},
        full,
    )
    claims = {name: contestant.claim for name, contestant in peers.items()}
    bench.rate(f"claim one, {waiting}", operations, {"fastcore": ours.claim_each, **claims}, full)
    bench.rate(f"claim 100 (peers: one), {waiting}", operations, {"fastcore": ours.claim_hundreds, **claims}, full)
    bench.rate(
        f"add_many (peers: add), {waiting}",
        operations,
        {"fastcore": ours.add_many, **{name: contestant.add for name, contestant in peers.items()}},
        base_only,
    )


class HeapTimers:
    """A timer heap with lazy deletion, as in asyncio."""

    def __init__(self) -> None:
        self.heap: list[list[Any]] = []
        self.count = 0

    def set(self, deadline: int, item: object) -> list[Any]:
        self.count += 1
        entry = [deadline, self.count, item]
        heapq.heappush(self.heap, entry)
        return entry

    def advance(self, now: int) -> list[object]:
        due = []
        while self.heap and self.heap[0][0] <= now:
            item = heapq.heappop(self.heap)[2]
            if item is not None:
                due.append(item)
        return due


def timer_rows(bench: microbench.Bench, count: int) -> None:
    rng = random.Random(4)
    deadlines = [rng.randrange(1, HOUR) for _ in range(count)]

    def wheel(cancel: bool) -> None:
        timers = TimerWheel(tick=1)
        handles = [timers.set(deadline, 1) for deadline in deadlines]
        if cancel:
            for handle in handles[: count * 9 // 10]:
                handle.cancel()
        for now in range(0, HOUR + 1, HOUR // 100):
            timers.advance(now)

    def heap(cancel: bool) -> None:
        timers = HeapTimers()
        handles = [timers.set(deadline, 1) for deadline in deadlines]
        if cancel:
            for handle in handles[: count * 9 // 10]:
                handle[2] = None
        for now in range(0, HOUR + 1, HOUR // 100):
            timers.advance(now)

    bench.rate(
        f"timers: set {count:,}, cancel 90 %, fire the rest",
        count,
        {"fastcore": lambda: wheel(True), "heap, lazy": lambda: heap(True)},
    )
    bench.rate(
        f"timers: set {count:,}, fire all",
        count,
        {"fastcore": lambda: wheel(False), "heap, lazy": lambda: heap(False)},
    )
    few = 50
    clock = sched.scheduler(time.monotonic)
    for deadline in deadlines[: count // 10]:
        clock.enterabs(deadline, 0, int)
    timers = TimerWheel(tick=1)
    for deadline in deadlines[: count // 10]:
        timers.set(deadline, int)

    def wheel_few() -> None:
        for handle in [timers.set(deadline, int) for deadline in deadlines[:few]]:
            handle.cancel()

    def sched_few() -> None:
        for event in [clock.enterabs(deadline, 0, int) for deadline in deadlines[:few]]:
            clock.cancel(event)

    bench.rate(f"timers: set and cancel with {count // 10:,} pending", few, {"fastcore": wheel_few, "sched": sched_few})


def c_rows(bench: microbench.Bench, jobs: int) -> None:
    best: dict[str, float] = {}
    with cprogram.compiled("micro/bench_jobindex", "ds/**/*.c", "base/*.c", "shm/pidlock.c") as program:
        for _ in range(1 if bench.quick else 5):
            for name, value in program(jobs):
                better = min if name.startswith("bytes") else max
                best[name] = better(best.get(name, float(value)), float(value))
    for name, result in best.items():
        operation, _, order = name.partition("_")
        unit = "bytes" if operation == "bytes" else "M/s"
        text = "timers" if order == "timer" else f"{jobs:,} jobs, {order.replace('_', ' ')}"
        bench.report(f"C: {operation}, {text}", unit, result)


def main() -> int:
    versions = {"sortedcontainers": sortedcontainers.__version__}
    bench = microbench.start("jobindex", __doc__.splitlines()[0], versions)
    jobs = 20_000 if bench.quick else 1_000_000
    index_rows(bench, jobs, jobs // 10)
    timer_rows(bench, jobs)
    c_rows(bench, jobs)
    microbench.finish(bench)
    return 0


if __name__ == "__main__":
    sys.exit(main())
