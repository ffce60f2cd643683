"""The adaptive limit, against a simulated application and clock."""

import contextlib
import heapq
import itertools
import random
from collections.abc import Callable
from types import SimpleNamespace

import gevent
import gevent.event
import pytest

from fastcore_services.realtime import admission as admission_module
from fastcore_services.realtime.admission import LIMIT_INITIAL, REPLY_SECONDS, Admission, OverloadedError
from tests.support.seeds import SEED

LIMIT_MAX = 64
FOREVER = 1e6


class Application:
    """Serves calls in order of arrival with `workers` workers. Each call takes `duration()` simulated seconds."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, workers: int, duration: Callable[[], float]):
        self.now = 0.0
        self.duration = duration
        self.latencies: list[float] = []
        self._free_at = [0.0] * workers
        self._numbers = itertools.count()
        self._replies: list[tuple[float, int, gevent.event.Event]] = []
        monkeypatch.setattr(admission_module, "time", SimpleNamespace(monotonic=lambda: self.now))

    def call(self) -> None:
        end = max(self.now, heapq.heappop(self._free_at)) + self.duration()
        replied = gevent.event.Event()
        heapq.heappush(self._free_at, end)
        heapq.heappush(self._replies, (end, next(self._numbers), replied))
        self.latencies.append(end - self.now)
        replied.wait()

    def serve(self, admissions: list[Admission], calls: int, seconds: float = FOREVER) -> float:
        """Offer each admission `calls` at once, and return the simulated time until all are answered or refused."""

        def offer(admission: Admission, key: int) -> None:
            with contextlib.suppress(OverloadedError):
                admission.run(self.call, str(key), began, seconds)

        began = self.now
        clients = [gevent.spawn(offer, admission, key) for key in range(calls) for admission in admissions]
        gevent.idle()
        while self._replies:
            self.now, _, replied = heapq.heappop(self._replies)
            replied.set()
            gevent.idle()
        gevent.joinall(clients, raise_error=True)
        return self.now - began


@pytest.mark.parametrize(("workers", "seconds"), [(4, 0.02), (2, 0.1), (16, 0.05)])
def test_workers_keep_a_small_application_busy_without_letting_calls_time_out(
    monkeypatch: pytest.MonkeyPatch, workers: int, seconds: float
) -> None:
    application = Application(monkeypatch, workers, lambda: seconds)
    elapsed = application.serve([Admission("it", LIMIT_MAX, 4) for _ in range(4)], 200)
    assert elapsed < 1.05 * 800 * seconds / workers
    assert max(application.latencies) < 4


@pytest.mark.parametrize(("mean", "timeout"), [(0.3, 1), (0.3, 4), (1.5, 4)])
def test_slow_but_concurrent_application_is_not_throttled_even_if_it_was_fast_before(
    monkeypatch: pytest.MonkeyPatch, mean: float, timeout: float
) -> None:
    rng = random.Random(SEED)
    admission = Admission("it", LIMIT_MAX, timeout)
    application = Application(monkeypatch, 1000, lambda: 0.005)
    application.serve([admission], 20)
    application.duration = lambda: mean * rng.uniform(0.2, 1.8)
    assert application.serve([admission], 1000) < 2 * 1000 * mean / LIMIT_MAX


def test_calls_that_time_out_lower_the_limit_and_it_recovers(monkeypatch: pytest.MonkeyPatch) -> None:
    admission = Admission("it", LIMIT_MAX, 1)
    application = Application(monkeypatch, 1000, lambda: 0.01)
    application.serve([admission], 200)
    application.duration = lambda: 1
    assert application.serve([admission], 100) > 3 * 100 / LIMIT_INITIAL
    application.duration = lambda: 0.01
    assert application.serve([admission], 500) < 2 * 500 * 0.01 / LIMIT_MAX


def test_no_call_starts_that_would_end_after_its_client_has_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    application = Application(monkeypatch, 2, lambda: 0.1)
    assert 3 < application.serve([Admission("it", LIMIT_MAX, 4)], 500, REPLY_SECONDS) < REPLY_SECONDS


def test_dependency_that_takes_bursts_gets_them_at_once_even_after_single_calls(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    application = Application(monkeypatch, 1000, lambda: 0.01)
    admission = Admission("it", LIMIT_MAX, 4, burst=LIMIT_MAX)
    for calls in (LIMIT_MAX, 1, LIMIT_MAX):
        assert application.serve([admission], calls) == pytest.approx(0.01)
