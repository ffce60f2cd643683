"""The example tasks of `fastcore up`."""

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


def test_send_mail_task_succeeds_on_the_third_attempt(broker: Broker) -> None:
    handle = tasks.send_mail.enqueue("ann@example.com")
    broker.run_until_idle()
    assert handle.state == "failed"
    assert handle.get() == "sent to ann@example.com at attempt 3"


def test_report_task_totals_the_sales_of_all_regions(broker: Broker) -> None:
    total = tasks.total.handle(tasks.report.enqueue(2026).get())
    assert total.get() == f"{18 * 2026} pieces"


def test_broker_hands_out_at_most_two_jobs_at_a_time_for_the_demo_task_named_locate(broker: Broker) -> None:
    tasks.locate.enqueue_many([("here",)] * 25)
    assert len(broker.fetch(["default"], 25)) == 2


def test_periodic_jobs_do_not_accumulate_without_a_worker(broker: Broker) -> None:
    with Broker(tasks.app, queues=["other"]) as idle:
        idle.clock.forward(hours=1)
        assert [job.jobtype for job in idle.jobs()] == ["fastcore_services.demo.tasks.tidy_up"]
