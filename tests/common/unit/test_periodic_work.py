"""Periodic work pauses after each short slice, and leaves other work alone."""

import gevent
import pytest

from fastcore_services.common.runtime import time_slice
from fastcore_services.common.runtime.time_slice import PERIODIC_PAUSE_SECONDS, checkpoint, periodic

STEP_SECONDS = 0.4 * time_slice.PERIODIC_SLICE_SECONDS


class Worker:
    """Stands in for the clock and the event loop, and records after which steps the work has paused."""

    def __init__(self) -> None:
        self.now = 0.0
        self.steps = 0
        self.paused_after: list[int] = []

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds
        if seconds == PERIODIC_PAUSE_SECONDS:
            self.paused_after.append(self.steps)

    def work(self, steps: int) -> None:
        for _ in range(steps):
            self.now += STEP_SECONDS
            self.steps += 1
            checkpoint()


@pytest.fixture
def worker(monkeypatch: pytest.MonkeyPatch) -> Worker:
    worker = Worker()
    monkeypatch.setattr(time_slice, "time", worker)
    monkeypatch.setattr(time_slice, "_slice_end", 0.0)
    monkeypatch.setattr(gevent, "sleep", worker.sleep)
    return worker


def test_long_round_pauses_after_each_slice(worker: Worker) -> None:
    with periodic():
        worker.work(10)
    assert worker.paused_after == [3, 6, 9]


def test_rounds_that_fit_into_a_slice_never_pause(worker: Worker) -> None:
    for _ in range(5):
        worker.now += 1
        with periodic():
            worker.work(2)
    assert worker.paused_after == []


def test_work_in_other_greenlets_and_after_the_round_does_not_pause(worker: Worker) -> None:
    with periodic():
        gevent.spawn(worker.work, 10).get()
    worker.work(10)
    assert worker.paused_after == []
