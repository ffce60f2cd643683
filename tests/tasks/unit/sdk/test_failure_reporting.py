"""The failure and dead-letter hooks, and the log of failures, with the in-process broker."""

import logging
from collections.abc import Iterator

import pytest

from fastcore_client import App, Discard, ReceivedJob, Retry, Snooze
from fastcore_client._internal import eventloop
from fastcore_services.tasks.testing import Broker


@pytest.fixture
def app() -> Iterator[App]:
    yield App()
    eventloop.stop()


def test_hooks_run_for_each_failure_and_once_for_the_death_even_if_another_hook_fails(app: App) -> None:
    events: list[tuple[object, ...]] = []

    @app.task(retry=1)
    def broken(number: int) -> None:
        raise KeyError("customer")

    def bad_hook(*_: object) -> None:
        raise RuntimeError

    with Broker(app) as broker:
        app.on_failure(bad_hook)
        app.on_dead_letter(bad_hook)
        app.on_failure(lambda job, error: events.append((job.attempt, repr(error))))

        @app.on_dead_letter
        async def dead(job: ReceivedJob) -> None:
            events.append((job.jid, job.args, job.failure and job.failure.errtype, broken.handle(job.jid).state))

        handle = broken.enqueue(7)
        broker.clock.forward(days=1)
        assert [job.jid for job in broker.jobs("dead")] == [handle.id]
    assert events == [(1, "KeyError('customer')"), (2, "KeyError('customer')"), (handle.id, [7], "KeyError", "dead")]


@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        ([KeyError(), KeyError()], [("ERROR", "will be retried"), ("ERROR", "is dead")]),
        ([Retry(), Retry()], [("INFO", "will be retried"), ("ERROR", "is dead")]),
        ([Snooze(1), Discard()], [("ERROR", "is dead")]),
    ],
)
def test_log_says_whether_the_job_will_be_retried(
    app: App, caplog: pytest.LogCaptureFixture, errors: list[Exception], expected: list[tuple[str, str]]
) -> None:
    remaining = iter(errors)

    @app.task(retry=1)
    def work() -> None:
        raise next(remaining)

    with Broker(app) as broker, caplog.at_level(logging.INFO, "fastcore.tasks.worker"):
        work.enqueue()
        broker.clock.forward(days=1)
    records = [record for record in caplog.records if record.name == "fastcore.tasks.worker"]
    assert [(r.levelname, r.getMessage().split(" and ")[1].split(":")[0]) for r in records] == expected
    assert all(bool(record.exc_info) == (record.levelname == "ERROR") for record in records)
