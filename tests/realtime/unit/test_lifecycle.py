"""The lifecycle events of the embedded engine, with a fake clock and an application that fails at random."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock, patch

import gevent
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fastcore.shm import Region
from fastcore_services.realtime.core import event_shares
from fastcore_services.realtime.data import lifecycle
from fastcore_services.realtime.data.lifecycle import GRACE_MS, Lifecycle
from fastcore_services.realtime.engine.embedded.presence import EmbeddedPresence
from fastcore_services.realtime.engine.embedded.presence_counts import PresenceCounts
from fastcore_services.realtime.engine.presence_table import PresenceTable

SIZE = 1 << 16


class Worker:
    """A `Lifecycle` whose loops the test runs by hand."""

    def __init__(self) -> None:
        region = Region(1 << 23)
        self.node = MagicMock()
        self.presence = EmbeddedPresence(PresenceTable(region, SIZE), PresenceCounts(region, SIZE), MagicMock())
        self.presence.start(MagicMock())
        self.node.engine.presence = self.presence
        self.node.webhooks.notify = self._receive
        self.lifecycle = Lifecycle(self.node, 1000)
        gevent.killall(self.lifecycle._greenlets)
        self.now = 10**12
        self.outcome = "succeeds"
        self.during_call = ""
        self.events: dict[str, list[str]] = {}
        self.resets: list[dict[str, Any]] = []

    def _receive(self, name: str, payload: dict[str, Any]) -> bool:
        for event in payload["events"] if self.outcome != "is lost" else ():
            if event["type"] == "reset":
                self.resets.append(event)
            else:
                self.events.setdefault(event["channel"], []).append(event["type"])
        if channel := self.during_call:
            self.during_call = ""
            self.toggle(channel)
            self.lifecycle._flush()
        return self.outcome == "succeeds"

    def toggle(self, channel: str) -> None:
        if self.presence.get(channel):
            self.presence.remove(channel, "client")
        else:
            self.presence.add(channel, "client", b"{}")

    def run(self, milliseconds: int) -> None:
        self.now += milliseconds
        self.lifecycle._flush()
        while self.lifecycle._sweep():
            pass


@contextmanager
def running() -> Iterator[Worker]:
    worker = Worker()
    clock = SimpleNamespace(time_ns=lambda: worker.now * 10**6, monotonic=lambda: worker.now / 1000)
    with patch("time.time_ns", clock.time_ns), patch.object(lifecycle, "time", clock):
        try:
            yield worker
        finally:
            worker.presence.stop()


STEP = st.tuples(
    st.sampled_from(["", "a", "b"]),
    st.sampled_from(["", "", "a"]),
    st.sampled_from(["succeeds", "is lost", "times out"]),
    st.sampled_from([1, GRACE_MS]),
)


@settings(deadline=None)
@given(st.lists(STEP, max_size=12))
def test_last_event_of_a_channel_matches_its_state_and_empty_channels_leave_no_entry(steps: list[Any]) -> None:
    with running() as worker:
        for channel, worker.during_call, worker.outcome, milliseconds in steps:
            if channel:
                worker.toggle(channel)
            worker.run(milliseconds)
        worker.outcome = "succeeds"
        worker.during_call = ""
        for _ in range(3):
            worker.run(lifecycle.RETRY_MAX_MS)
        occupied = {channel for channel in "ab" if worker.presence.get(channel)}
        assert {channel for channel, events in worker.events.items() if events[-1] == "occupied"} == occupied
        assert len(worker.lifecycle._schedule._table) == 1 + 2 * len(occupied)  # type: ignore[attr-defined]


def test_reset_keeps_its_time_and_is_retried_for_days_until_it_is_acknowledged() -> None:
    with running() as worker:
        began_at = worker.now
        worker.outcome = "times out"
        for milliseconds in (0, 2 * lifecycle.AGE_MAX_MS):
            worker.run(milliseconds)
        worker.outcome = "succeeds"
        for _ in range(3):
            worker.run(lifecycle.RETRY_MAX_MS)
        assert worker.resets == [{"type": "reset", "time_ms": began_at}] * 3


def test_each_return_within_the_grace_period_restarts_it() -> None:
    with running() as worker:
        for _ in range(5):
            worker.toggle("a")
            worker.toggle("a")
            worker.run(GRACE_MS - 1)
        worker.run(GRACE_MS - 1)
        assert worker.events == {"a": ["occupied"]}
        worker.run(1)
        assert worker.events == {"a": ["occupied", "vacated"]}


def flood(worker: Worker, account: str, count: int) -> None:
    for number in range(count):
        worker.presence.add(f"{account} {number}", "client", b"{}", account=account)
        worker.presence.remove(f"{account} {number}", "client", account=account)


def test_only_a_share_of_one_accounts_events_precedes_those_of_another(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_shares, "QUEUED_MAX", 10)
    with running() as worker:
        flood(worker, "mallory", 100)
        for _ in range(5):  # The application is too slow to take any event meanwhile.
            worker.lifecycle._flush()
            worker.now += 500
        worker.presence.add("mallory 99", "other client", b"{}", account="ann")
        for _ in range(30):
            worker.run(1000)
        assert list(worker.events).index("mallory 99") == 10
        assert worker.events.pop("mallory 99") == ["occupied"]
        assert list(worker.events.values()) == [["occupied", "vacated"]] * 99


def test_account_that_fills_its_part_of_the_worker_loses_only_its_own_events(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lifecycle, "PENDING_MAX", 100)
    with running() as worker:
        flood(worker, "mallory", 200)
        flood(worker, "ann", 10)
        worker.run(1)
        assert Counter(channel.split()[0] for channel in worker.events) == {"mallory": 75, "ann": 10}


def test_stopping_worker_hands_over_the_events_that_it_has_held_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_shares, "QUEUED_MAX", 10)
    with running() as worker:
        flood(worker, "mallory", 50)
        worker.lifecycle.stop()
        worker.run(1)
        assert len(worker.events) == 50


def test_events_beyond_the_queue_are_dropped_counted_and_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(lifecycle, "PENDING_MAX", 100)
    with running() as worker:
        worker.outcome = "is lost"
        for number in range(2000):
            worker.toggle(str(number))
            worker.toggle(str(number))
            worker.lifecycle._flush()
        assert worker.node.metrics.lifecycle_drops.inc.called and caplog.text.count("events were dropped") == 1
        worker.outcome = "succeeds"
        for _ in range(5):
            worker.run(GRACE_MS)
        assert len(worker.events) > 100 and all(each == ["occupied", "vacated"] for each in worker.events.values())
