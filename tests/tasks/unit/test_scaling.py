"""How many workers there shall be: single decisions, and a simulated fleet whose load goes up and down."""

import heapq
import itertools
import math
import random
from collections import deque
from collections.abc import Callable

import pytest

from fastcore.tasks._worker.stabilization import CALM_SECONDS, Size
from fastcore_services.tasks.core.scaling import DecayingRate, Load, wanted, workers

START = 1_700_000_000_000  # ms since 1970
COMES_WITHIN = 2.0  # seconds a new worker takes until it works
ASKED_EVERY = 1.0


class Fleet:
    """Workers with `slots` jobs at a time each, by a virtual clock: random arrivals, exponential or given durations."""

    def __init__(self, load: Callable[[float], float], seconds: float, target: float, slots: int = 1, seed: int = 1):
        self._load, self._seconds, self._target, self._slots = load, seconds, target, slots
        self._dice = random.Random(seed)
        self._estimate = Load()
        self._size = Size(0, 10_000)
        self._events: list[tuple[float, int, str]] = []
        self._order = itertools.count()
        self._waiting: deque[float] = deque()
        self._ready = self._busy = 0
        self.there = 0
        self.waits: list[float] = []
        self.work = self.paid = 0.0
        """Seconds of jobs, and of slots."""

    def run(self, until: float, most: float) -> None:
        """most: arrivals a second that `load` never exceeds."""
        self._at(self._dice.expovariate(most), "arrival")
        self._at(0.0, "ask")
        before = 0.0
        while (event := heapq.heappop(self._events))[0] < until:
            now, _, kind = event
            self.paid += (now - before) * self.there * self._slots
            before = now
            if kind == "arrival":
                self._at(now + self._dice.expovariate(most), "arrival")
                if self._dice.random() * most < self._load(now):
                    self._waiting.append(now)
                    self._estimate.arrived(_ms(now))
            elif kind == "ask":
                self._at(now + ASKED_EVERY, "ask")
                self._resize(now)
            elif kind == "ready":
                self._ready += 1
            else:
                self._busy -= 1
                self._estimate.finished(_ms(now), float(kind))
            self._start(now)

    def _resize(self, now: float) -> None:
        oldest = now - self._waiting[0] if self._waiting else 0.0
        slots = self._estimate.wanted(_ms(now), len(self._waiting), oldest, self._target)
        size = self._size.settle(now, workers(slots, self._slots))
        for _ in range(size - self.there):
            self._at(now + COMES_WITHIN, "ready")
        self._ready -= min(self._ready, max(0, self.there - size))
        self.there = size

    def _start(self, now: float) -> None:
        while self._waiting and self._busy < self._ready * self._slots:
            self.waits.append(now - self._waiting.popleft())
            seconds = self._dice.expovariate(1 / self._seconds)
            self.work += seconds
            self._busy += 1
            self._estimate.started(_ms(now))
            self._at(now + seconds, str(seconds))

    def _at(self, time: float, kind: str) -> None:
        heapq.heappush(self._events, (time, next(self._order), kind))

    @property
    def p95(self) -> float:
        return sorted(self.waits)[int(len(self.waits) * 0.95)]


def _ms(seconds: float) -> int:
    return START + int(seconds * 1000)


@pytest.mark.parametrize(
    ("busy", "seconds", "target", "slots"),
    [(20, 0.5, 5.0, 1), (50, 0.5, 10.0, 1), (20, 2.0, 10.0, 1), (40, 0.5, 5.0, 8)],
)
def test_under_a_sine_of_load_waits_stay_short_and_hardly_a_worker_is_idle(
    busy: float, seconds: float, target: float, slots: int
) -> None:
    """busy: how many jobs run at a time in the mean; it goes down to a fifth of that and up to nearly twice."""

    def load(now: float) -> float:
        return busy * (1 + 0.8 * math.sin(2 * math.pi * now / 600)) / seconds

    fleet = Fleet(load, seconds, target, slots)
    fleet.run(1200, busy * 1.8 / seconds)
    # The least there can be is the work itself: no slot is ever idle.
    print(f"p95 {fleet.p95:.2f} s of {target:g}, {fleet.paid / fleet.work:.2f} times the work, {len(fleet.waits)} jobs")
    assert fleet.p95 < target
    assert fleet.paid < 1.3 * fleet.work


def test_a_burst_is_worked_off_in_time_and_taken_for_no_rate() -> None:
    fleet = Fleet(lambda now: 1000.0 if 100 <= now < 101 else 0.0, 1.0, 30.0)
    fleet.run(300, 1000.0)
    assert fleet.p95 < 30
    assert fleet.paid < 2.5 * fleet.work
    assert fleet.there == 0, "it ends with nobody, who has nothing to do"


class TestLoad:
    def test_little_s_law(self) -> None:
        load = Load()
        for second in range(600):
            load.arrived(_ms(second), 10)
            load.started(_ms(second), 10)
            load.finished(_ms(second), 0.5, 10)
        assert load.arrivals(_ms(600)) == pytest.approx(10, rel=0.1)
        assert load.service(_ms(600)) == pytest.approx(0.5)
        assert load.wanted(_ms(600), 0, 0.0, 60.0) == pytest.approx(5, rel=0.25)

    def test_nothing_comes_and_nothing_waits(self) -> None:
        assert Load().wanted(START, 0, 0.0, 5.0) == 0

    def test_one_where_nothing_is_known(self) -> None:
        assert Load().wanted(START, 100_000, 0.0, 5.0) == 1

    def test_jobs_that_have_not_ended_say_how_long_they_take(self) -> None:
        """It is not known yet, or they take longer than those before: the backlog needs more than it did."""
        load = Load()
        load.finished(START, 0.01, 1000)
        before = load.wanted(START, 100, 1.0, 5.0)
        load.started(START, 10)
        assert load.service(_ms(60)) > 5
        assert load.wanted(_ms(60), 100, 60.0, 5.0) > 20 * before

    def test_those_that_wait_long_already_need_more(self) -> None:
        load = Load()
        load.finished(START, 1.0, 100)
        assert load.wanted(START, 100, 10.0, 30.0) > load.wanted(START, 100, 0.0, 30.0) > 0

    def test_jobs_longer_than_the_wait_need_some_to_spare(self) -> None:
        load = Load()
        for second in range(600):
            load.arrived(_ms(second), 2)
        load.finished(_ms(600), 10.0, 1000)
        busy = load.arrivals(_ms(600)) * 10
        assert busy + 3 < load.wanted(_ms(600), 0, 0.0, 5.0) < busy * 1.5

    def test_queues_with_the_same_workers_share_them(self) -> None:
        loads = [Load() for _ in range(20)]
        for load in loads:
            load.arrived(START)
            load.finished(START, 0.01)
        assert workers(wanted([(load, 1) for load in loads], START, 0.0, 5.0), 1) == 1

    def test_an_average_forgets(self) -> None:
        average = DecayingRate(10_000)
        average.add(START, 100)
        assert average.at(START) == 10
        assert average.at(START + 10_000) == pytest.approx(10 / math.e)
        average.add(START - 5000, 100)  # a clock that was set back
        assert average.at(START) == pytest.approx(20)


def test_a_tenth_of_a_worker_is_none() -> None:
    assert [workers(slots, 10) for slots in (0, 0.5, 2, 10.5, 12)] == [0, 0, 1, 1, 2]


class TestSize:
    def test_up_at_once_and_down_when_it_has_been_calm(self) -> None:
        size = Size(0, 100)
        assert [size.settle(now, n) for now, n in ((0, 5), (1, 9), (2, 3), (5, 4))] == [5, 9, 9, 9]
        assert size.settle(CALM_SECONDS + 1, 2) == 4
        assert size.settle(CALM_SECONDS + 5, 2) == 2

    def test_within_its_bounds(self) -> None:
        size = Size(2, 4)
        assert [size.settle(now, n) for now, n in ((0, 0), (1, 100), (100, 3))] == [2, 4, 3]
