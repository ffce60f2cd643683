"""Quotas and usage when the day and the month end."""

import time
from datetime import UTC, datetime

import pytest

from tests.gateway.support.store_fleet import call, create_consumer, status_with
from tests.support.fake_clock import FakeClock
from tests.support.waiting import eventually

SETTINGS = """
auth: {providers: {keys: {api_keys: {consumers: true}}}}
plans: {free: {quota: [2/day, 3/month]}}
routes: [{path: /, auth: keys, respond: ok}]
"""


@pytest.mark.full
def test_quotas_begin_again_with_the_calendar_and_earlier_usage_stays(fleet, tmp_path, monkeypatch):
    def offset_to(month, day):
        return round(datetime(2031, month, day, 12, tzinfo=UTC).timestamp() - time.time())

    clock = FakeClock(tmp_path / "clock", offset_to(1, 30))
    with monkeypatch.context() as patch:
        for name, value in clock.environment.items():
            patch.setenv(name, value)
        gateway = fleet.start(SETTINGS, workers=2)
    key = create_consumer(gateway, "acme", "free")
    assert [status_with(gateway, key) for _ in range(3)] == [200, 200, 429]
    for month, day, statuses in (1, 31, [429]), (2, 1, [200, 429]):
        clock.set(offset_to(month, day))
        eventually(lambda: status_with(gateway, key) == 200, "the new day")
        assert [status_with(gateway, key) for _ in statuses] == statuses

    def listed(query):
        return [(row["period"], row["units"]) for row in call(gateway, "GET", f"/usage?from=2031-01&{query}")[1]]

    assert listed("to=2031-02") == [("2031-01", 3), ("2031-02", 2)]
    assert listed("to=2031-02&by=day") == [("2031-01-30", 2), ("2031-01-31", 1), ("2031-02-01", 2)]
