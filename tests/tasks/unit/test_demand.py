"""What the broker makes of a look at its queues once a second."""

from fastcore_services.tasks.autoscaling import Demand
from fastcore_services.tasks.store.interface import QueueFigures

NOW = 1_800_000_000_000


def test_steady_work_needs_what_littles_law_says_and_something_to_spare() -> None:
    demand = Demand()
    for second in range(300):  # 10 a second, each takes 2 s, and workers keep up
        queue = QueueFigures(name="q", leased=20, done=10 * second, service_seconds=2.0)
        demand.look(NOW + second * 1000, [queue])
    now = NOW + 299_000
    told = demand.answer([queue], now, 5.0, 1)
    assert 9 < told["arrivals"] < 11 and told["service_seconds"] == 2.0 and told["backlog_seconds"] == 0
    assert 20 <= told["workers"] <= 30
    assert demand.answer([queue], now, 5.0, 10)["workers"] in (2, 3)


def test_a_backlog_needs_more_and_a_queue_that_is_gone_nothing() -> None:
    demand = Demand()
    for second in range(60):
        demand.look(
            NOW + second * 1000, [QueueFigures(name="q", leased=2, done=2 * second, service_seconds=1.0, ready=0)]
        )
    now = NOW + 60_000
    busy = QueueFigures(name="q", leased=2, done=120, service_seconds=1.0, ready=1000, oldest=now)
    demand.look(now, [busy])
    assert demand.answer([busy], now, 5.0, 1)["workers"] > 100
    demand.look(now + 1000, [])
    assert demand.answer([busy], now, 5.0, 1) == {
        "workers": 0,
        "arrivals": 0.0,
        "service_seconds": 0.0,
        "backlog_seconds": 0,
    }
