"""Autoscaling decisions, individually and for a simulated fleet under varying load."""

import heapq
import itertools
import math
import random
from collections import deque
from collections.abc import Callable

import pytest

from fastcore_client._worker.stabilization import SCALE_DOWN_SECONDS, Stabilizer
from fastcore_services.tasks.core.scaling import DecayingRate, Load, wanted, workers

START = 1_700_000_000_000  # Unix milliseconds.
STARTUP_SECONDS = 2.0  # Time until a new worker can run jobs.
POLL_SECONDS = 1.0


class Fleet:
    """Simulates workers with `slots` concurrent jobs each, Poisson arrivals and exponential run times."""

    def __init__(self, load: Callable[[float], float], seconds: float, target: float, slots: int = 1, seed: int = 1):
        self._load = load
        self._seconds = seconds
        self._target = target
        self._slots = slots
        self._rng = random.Random(seed)
        self._estimate = Load()
        self._size = Stabilizer(0, 10_000)
        self._events: list[tuple[float, int, str]] = []
        self._order = itertools.count()
        self._waiting: deque[float] = deque()
        self._ready = 0
        self._busy = 0
        self.worker_count = 0
        self.waits: list[float] = []
        self.work = 0.0
        self.provisioned = 0.0
        """Total job-seconds executed, and slot-seconds provisioned."""

    def run(self, until: float, max_rate: float) -> None:
        """Simulate `until` seconds. `max_rate` is an upper bound of `load`, in arrivals per second."""
        self._at(self._rng.expovariate(max_rate), "arrival")
        self._at(0.0, "poll")
        before = 0.0
        while (event := heapq.heappop(self._events))[0] < until:
            now, _, kind = event
            self.provisioned += (now - before) * self.worker_count * self._slots
            before = now
            if kind == "arrival":
                self._at(now + self._rng.expovariate(max_rate), "arrival")
                if self._rng.random() * max_rate < self._load(now):
                    self._waiting.append(now)
                    self._estimate.arrived(_ms(now))
            elif kind == "poll":
                self._at(now + POLL_SECONDS, "poll")
                self._resize(now)
            elif kind == "ready":
                self._ready += 1
            else:
                self._busy -= 1
                self._estimate.finished(_ms(now), float(kind))
            self._start(now)

    def _resize(self, now: float) -> None:
        oldest = now - self._waiting[0] if self._waiting else 0.0
        slots = wanted([(self._estimate, len(self._waiting))], _ms(now), oldest, self._target)
        size = self._size.update(now, workers(slots, self._slots))
        for _ in range(size - self.worker_count):
            self._at(now + STARTUP_SECONDS, "ready")
        self._ready -= min(self._ready, max(0, self.worker_count - size))
        self.worker_count = size

    def _start(self, now: float) -> None:
        while self._waiting and self._busy < self._ready * self._slots:
            self.waits.append(now - self._waiting.popleft())
            seconds = self._rng.expovariate(1 / self._seconds)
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


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("busy", "seconds", "target", "slots"),
    [(20, 0.5, 5.0, 1), (50, 0.5, 10.0, 1), (20, 2.0, 10.0, 1), (40, 0.5, 5.0, 8)],
)
def test_sinusoidal_load_meets_wait_target_with_little_idle_capacity(
    busy: float, seconds: float, target: float, slots: int
) -> None:
    """`busy` is the mean number of running jobs. The load varies between 0.2 and 1.8 times the mean."""

    def load(now: float) -> float:
        return busy * (1 + 0.8 * math.sin(2 * math.pi * now / 600)) / seconds

    fleet = Fleet(load, seconds, target, slots)
    fleet.run(1200, busy * 1.8 / seconds)
    # A ratio of 1 would mean that no slot is ever idle.
    print(
        f"p95 {fleet.p95:.2f} s of {target:g}, {fleet.provisioned / fleet.work:.2f} times the work, {len(fleet.waits)} jobs"
    )
    assert fleet.p95 < target
    assert fleet.provisioned < 1.3 * fleet.work


def test_autoscaler_handles_a_job_burst_within_the_wait_target_and_then_scales_to_zero() -> None:
    fleet = Fleet(lambda now: 1000.0 if 100 <= now < 101 else 0.0, 1.0, 30.0)
    fleet.run(300, 1000.0)
    assert fleet.p95 < 30
    assert fleet.provisioned < 2.5 * fleet.work
    assert fleet.worker_count == 0, "the idle fleet must scale to zero"


class TestLoad:
    def test_recommended_concurrency_under_steady_load_is_about_arrival_rate_times_job_duration(self) -> None:
        load = Load()
        for second in range(600):
            load.arrived(_ms(second), 10)
            load.started(_ms(second), 10)
            load.finished(_ms(second), 0.5, 10)
        assert load.arrivals(_ms(600)) == pytest.approx(10, rel=0.1)
        assert load.service(_ms(600)) == pytest.approx(0.5)
        assert wanted([(load, 0)], _ms(600), 0.0, 60.0) == pytest.approx(5, rel=0.25)

    def test_idle_queue_needs_no_worker_slots(self) -> None:
        assert wanted([(Load(), 0)], START, 0.0, 5.0) == 0

    def test_autoscaler_recommends_a_concurrency_of_one_for_a_backlog_until_job_duration_is_known(self) -> None:
        assert wanted([(Load(), 100_000)], START, 0.0, 5.0) == 1

    def test_jobs_that_are_still_running_increase_the_estimated_job_duration(self) -> None:
        load = Load()
        load.finished(START, 0.01, 1000)
        before = wanted([(load, 100)], START, 1.0, 5.0)
        load.started(START, 10)
        assert load.service(_ms(60)) > 5
        assert wanted([(load, 100)], _ms(60), 60.0, 5.0) > 20 * before

    def test_older_backlog_needs_more_worker_slots(self) -> None:
        load = Load()
        load.finished(START, 1.0, 100)
        assert wanted([(load, 100)], START, 10.0, 30.0) > wanted([(load, 100)], START, 0.0, 30.0) > 0

    def test_autoscaler_adds_spare_capacity_if_jobs_run_longer_than_the_target_queue_wait(self) -> None:
        load = Load()
        for second in range(600):
            load.arrived(_ms(second), 2)
        load.finished(_ms(600), 10.0, 1000)
        busy = load.arrivals(_ms(600)) * 10
        assert busy + 3 < wanted([(load, 0)], _ms(600), 0.0, 5.0) < busy * 1.5

    def test_lightly_loaded_queues_share_one_worker(self) -> None:
        loads = [Load() for _ in range(20)]
        for load in loads:
            load.arrived(START)
            load.finished(START, 0.01)
        assert workers(wanted([(load, 1) for load in loads], START, 0.0, 5.0), 1) == 1

    def test_rate_estimate_decays_exponentially(self) -> None:
        average = DecayingRate(10_000)
        average.add(START, 100)
        assert average.at(START) == 10
        assert average.at(START + 10_000) == pytest.approx(10 / math.e)
        average.add(START - 5000, 100)  # The clock has stepped backwards.
        assert average.at(START) == pytest.approx(20)


def test_required_worker_count_is_rounded_up_unless_its_fractional_part_is_below_one_tenth() -> None:
    assert [workers(slots, 10) for slots in (0, 0.5, 2, 10.5, 12)] == [0, 0, 1, 1, 2]


class TestStabilizer:
    def test_scale_up_is_immediate_and_scale_down_is_delayed(self) -> None:
        size = Stabilizer(0, 100)
        assert [size.update(now, n) for now, n in ((0, 5), (1, 9), (2, 3), (5, 4))] == [5, 9, 9, 9]
        assert size.update(SCALE_DOWN_SECONDS + 1, 2) == 4
        assert size.update(SCALE_DOWN_SECONDS + 5, 2) == 2

    def test_worker_count_is_clamped_to_minimum_and_maximum(self) -> None:
        size = Stabilizer(2, 4)
        assert [size.update(now, n) for now, n in ((0, 0), (1, 100), (100, 3))] == [2, 4, 3]
