"""The traffic history that the workers share."""

from typing import Any

import gevent
import gevent.event
import msgspec
import pytest

from fastcore.metrics import SERIES_MAX, Metrics
from fastcore.shm import Region
from fastcore_services.common.runtime import time_slice
from fastcore_services.gateway.statistics.counts import COLUMNS, RouteCounts
from fastcore_services.gateway.statistics.history import TrafficHistory
from fastcore_services.gateway.statistics.store import open_store
from tests.support.waiting import SECONDS


class Workers:
    """The shared memory of a gateway, with a clock and a leader that the test controls."""

    def __init__(self) -> None:
        region = Region()
        self.metrics = Metrics(region, slots_max=1)
        self.store = open_store(region, SERIES_MAX)
        self.now = 3000.0
        self.leader = self.start()

    def start(self) -> TrafficHistory:
        history = TrafficHistory(
            RouteCounts(self.metrics, "g"), self.store, lambda: self.leader is history, lambda: self.now
        )
        history.counts.follow(["a", "b"])
        return history

    def serve(self, route: str, count: int, code: str = "200", seconds: float = 0.01) -> None:
        self.metrics.counter("g_requests", route=route, code=code).inc(count)
        self.metrics.histogram("g_request_duration_seconds", route=route).observe(seconds, count)

    def tick(self, seconds: float = 1) -> None:
        self.now += seconds
        self.leader.sample()


def series(history: TrafficHistory, span: str = "5m", route: str | None = None) -> dict[str, Any]:
    history.counts.read()
    return history.spans[span].to_columns(COLUMNS, 6, route and history.counts.id_of(route))


@pytest.fixture
def workers() -> Workers:
    workers = Workers()
    workers.tick(0)
    return workers


def test_rates_and_percentiles_are_recorded_by_route_and_in_total(workers: Workers) -> None:
    workers.serve("a", 98)
    workers.serve("b", 2, "502", seconds=2)
    workers.tick()
    workers.serve("a", 6, "404")
    workers.tick(12)
    total = series(workers.leader)
    b = series(workers.leader, route="b")
    assert (total["requests"], total["errors"], total["client_errors"]) == ([100, 0.5], [2, 0], [0, 0.5])
    assert 0.01 <= total["median"][0] == total["p95"][0] < 0.0125 and 2 <= total["p99"][0] < 2.5
    assert (b["requests"], b["median"]) == ([2, 0], [total["p99"][0], None])


def test_rates_of_the_shortest_span_cover_ten_seconds(workers: Workers) -> None:
    for second in range(30):
        workers.serve("a", 4 * (second % 2))
        workers.tick()
    assert series(workers.leader)["requests"][9:] == [2] * 21


def test_new_leader_continues_the_history_without_losing_or_repeating_requests(workers: Workers) -> None:
    first = workers.leader
    follower = workers.start()
    for leader in (first, workers.start(), first, workers.start()):
        workers.leader = leader
        workers.serve("a", 300)
        workers.tick(75)
        follower.sample()
    for history in (first, follower, workers.start()):
        assert series(history, "1h", "a")["requests"] == [4] * 4
        assert series(history, "24h")["requests"] == [4]


def test_recorder_pauses_between_its_steps(workers: Workers, monkeypatch: pytest.MonkeyPatch) -> None:
    has_paused = gevent.event.Event()

    def sleep(seconds: float) -> None:
        if seconds == time_slice.PERIODIC_PAUSE_SECONDS:
            has_paused.set()
        gevent.event.Event().wait()

    workers.serve("a", 1)
    monkeypatch.setattr(time_slice, "PERIODIC_SLICE_SECONDS", 0)
    monkeypatch.setattr(gevent, "sleep", sleep)
    workers.leader.start()
    has_paused.wait(SECONDS)
    workers.leader.stop()
    assert has_paused.is_set()


def test_reload_at_any_step_of_a_sample_keeps_the_other_routes_right(monkeypatch: pytest.MonkeyPatch) -> None:
    def sample_with_reload(reload_step: int) -> bool:
        """Take a sample during which a reload removes the route "a", and return whether that step was reached."""
        workers = Workers()
        workers.tick(0)
        workers.serve("a", 5)
        workers.serve("b", 3)
        pauses = []

        def sleep(seconds: float) -> None:
            if len(pauses) == reload_step:
                workers.leader.counts.follow(["b"])
            pauses.append(seconds)

        with monkeypatch.context() as patch:
            patch.setattr(time_slice, "PERIODIC_SLICE_SECONDS", 0)
            patch.setattr(gevent, "sleep", sleep)
            with time_slice.periodic():
                workers.tick()
        assert series(workers.leader, route="b")["requests"] == [3]
        _, sample = msgspec.msgpack.decode(workers.store.get(b"previous:5m"))
        assert len(sample) <= 2 and all(isinstance(route, str) and route != "None" for route in sample)
        return len(pauses) > reload_step

    reload_step = 0
    while sample_with_reload(reload_step):
        reload_step += 1
    assert reload_step > 5


def test_old_steps_are_replaced_and_hidden(workers: Workers) -> None:
    for _ in range(310):
        workers.tick()
    assert len(series(workers.leader)["at"]) == 300
    assert len(workers.store) == 300 + 31 + 1 + 3  # The steps of the three spans, and the previous sample of each.
    workers.now += 299
    assert len(series(workers.leader)["at"]) == 1


def test_store_holds_a_whole_day_in_which_all_routes_are_busy(workers: Workers) -> None:
    routes = range(workers.metrics.series_max // 4)  # A histogram takes the cells of four series.
    row = [1.0] * len(COLUMNS)
    workers.leader.spans["5m"].append(workers.now, row, {str(100_000 + route): row for route in routes})
    steps = sum(span.times.maxlen or 0 for span in workers.leader.spans.values())
    assert steps * workers.store.stats().bytes < 0.95 * workers.store.capacity
