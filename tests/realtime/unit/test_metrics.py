"""Channel publication rates and chart history, with a fake clock."""

import math

import pytest

from fastcore.metrics import Metrics
from fastcore_services.common.control.history import History
from fastcore_services.realtime.metrics import CHART_COLUMNS, Rates, RealtimeMetrics


class Clock:
    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


def test_channel_rate_tracks_publications_and_decays_to_zero() -> None:
    clock = Clock()
    rates = Rates(clock)
    seen = []
    for second in range(40):
        for _ in range(20 if second < 20 else 0):
            rates.count(["busy"])
        clock.now += 1
        seen.append(rates.of("busy"))
        rates.rotate()
    # The rate ramps up from zero.
    assert [round(rate) for rate in seen[:10]] == [2 * second for second in range(1, 11)]
    assert all(math.isclose(rate, 20) for rate in seen[10:20])
    assert seen[20:30] == sorted(seen[20:30], reverse=True) and seen[29:] == [0] * 11
    assert not rates.channels()


def test_publication_rates_are_tracked_for_a_limited_number_of_channels(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fastcore_services.realtime.metrics.CHANNELS_MAX", 10)
    rates = Rates()
    for number in range(100):
        rates.count([f"c{number}"])
        rates.count(["c0"])
    assert rates.channels() == {f"c{number}" for number in range(10)}
    assert rates.of("c0") > 10


def test_charted_publication_rate_is_the_sum_over_all_channel_namespaces() -> None:
    clock = Clock()
    metrics = Metrics()
    counted = RealtimeMetrics(metrics)
    history = History(metrics, CHART_COLUMNS, clock=clock)
    history.sample()
    for namespace in ("chat", "news"):
        for _ in range(5):
            counted.published([f"{namespace}:x"])
    counted.latency.observe(0.010)
    clock.now += 2
    history.sample()
    clock.now += 10
    history.sample()
    clock.now -= 100  # The clock jumps backwards.
    history.sample()
    rows = [dict(zip(CHART_COLUMNS.names, row, strict=True)) for row in history.spans["5m"].rows]
    assert [row["publications"] for row in rows] == [5, 0]
    assert 0.009 < rows[0]["p99"] < 0.013 and math.isnan(rows[1]["p99"])
    assert len(history.spans["1h"].rows) == 1
