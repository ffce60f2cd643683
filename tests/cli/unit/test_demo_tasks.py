"""The tasks that `fastcore up` shows do what they say."""

import time
from collections.abc import Iterator

import pytest

from fastcore_services.demo import tasks
from fastcore_services.tasks.testing import Broker


@pytest.fixture
def broker(monkeypatch: pytest.MonkeyPatch) -> Iterator[Broker]:
    with Broker(tasks.app) as broker:
        monkeypatch.setattr(time, "sleep", lambda seconds: broker.clock.forward(seconds=seconds))
        yield broker


def test_a_mail_is_sent_at_the_third_attempt(broker: Broker) -> None:
    handle = tasks.send_mail.enqueue("ann@example.com")
    broker.run_until_idle()
    assert handle.state == "failed"
    assert handle.get() == "sent to ann@example.com at attempt 3"


def test_a_report(broker: Broker) -> None:
    total = tasks.total.handle(tasks.report.enqueue(2026).get())
    assert total.get() == f"{18 * 2026} pieces"


def test_calls_are_limited(broker: Broker) -> None:
    tasks.locate.enqueue_many([("here",)] * 25)
    assert len(broker.fetch(["default"], 25)) == 2


def test_those_of_each_minute_do_not_pile_up(broker: Broker) -> None:
    with Broker(tasks.app, queues=["other"]) as idle:
        idle.clock.forward(hours=1)
        assert [job.jobtype for job in idle.jobs()] == ["tidy_up"]
