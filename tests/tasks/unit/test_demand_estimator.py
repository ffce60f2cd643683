"""The broker's estimate of worker demand, from queue statistics sampled once per second."""

from fastcore_services.tasks.autoscaling import DemandEstimator
from fastcore_services.tasks.store.interface import QueueStats

NOW = 1_800_000_000_000


def test_worker_estimate_under_steady_load_is_arrival_rate_times_run_time_plus_headroom() -> None:
    demand = DemandEstimator()
    for second in range(300):  # Ten jobs per second, 2 s each, without a backlog.
        queue = QueueStats(name="q", leased=20, done=10 * second, service_seconds=2.0)
        demand.sample(NOW + second * 1000, [queue])
    now = NOW + 299_000
    reply = demand.scale_reply([queue], now, 5.0, 1)
    assert 9 < reply["arrivals"] < 11 and reply["service_seconds"] == 2.0 and reply["backlog_seconds"] == 0
    assert 20 <= reply["workers"] <= 30
    assert demand.scale_reply([queue], now, 5.0, 10)["workers"] in (2, 3)


def test_worker_estimate_rises_with_a_backlog_and_is_zero_for_a_removed_queue() -> None:
    demand = DemandEstimator()
    for second in range(60):
        demand.sample(
            NOW + second * 1000, [QueueStats(name="q", leased=2, done=2 * second, service_seconds=1.0, ready=0)]
        )
    now = NOW + 60_000
    busy = QueueStats(name="q", leased=2, done=120, service_seconds=1.0, ready=1000, oldest=now)
    demand.sample(now, [busy])
    assert demand.scale_reply([busy], now, 5.0, 1)["workers"] > 100
    demand.sample(now + 1000, [])
    assert demand.scale_reply([busy], now, 5.0, 1) == {
        "workers": 0,
        "arrivals": 0.0,
        "service_seconds": 0.0,
        "backlog_seconds": 0,
    }
