"""The in-process test broker and its simulated clock."""

import asyncio
import os
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from fastcore_client import App, JobFailedError, NotUniqueError, Snooze, chain, current
from fastcore_services.tasks.testing import Broker
from tests.support.processes import ROOT

PAGE = ROOT / "docs/tasks/testing.md"
START = datetime(2027, 1, 1, tzinfo=UTC)


@pytest.fixture
def app() -> App:
    return App("tcp://127.0.0.1:1")  # A closed port.


@pytest.fixture
def seen() -> list[float]:
    """Seconds after START at which a task ran."""
    return []


@pytest.fixture
def broker(app: App, seen: list[float]) -> Iterator[Broker]:
    @app.task(name="probe", track=86_400)
    def probe() -> int:
        seen.append(app.clock() - START.timestamp())
        return len(seen)

    with Broker(app, START) as broker:
        yield broker


def test_examples_in_testing_docs_pass(tmp_path: Path) -> None:
    files = re.findall(r"^In `(\S+)`:\n\n```\w+\n(.*?)^```", PAGE.read_text(), re.DOTALL | re.MULTILINE)
    for name, text in files:
        (tmp_path / name).write_text(text)
    ran = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--rootdir=."],
        cwd=tmp_path,
        env={**os.environ, "NO_COLOR": "1"},
        capture_output=True,
        text=True,
    )
    assert ran.returncode == 0 and "6 passed" in ran.stdout, ran.stdout + ran.stderr


def test_delayed_jobs_run_only_when_clock_advances(app: App, broker: Broker, seen: list[float]) -> None:
    probe = app.tasks["probe"]
    probe.enqueue()
    probe.enqueue_in(10)
    probe.enqueue_at(datetime(2027, 1, 1, 0, 1, tzinfo=UTC))
    assert seen == [] and [job.jobtype for job in broker.jobs()] == [probe.name] and len(broker.jobs("scheduled")) == 2
    assert broker.run_until_idle() == 1 and broker.run_until_idle() == 0
    broker.clock.forward(seconds=9.999)
    assert seen == [0]
    broker.clock.forward(seconds=0.001)
    assert seen == [0, 10]
    broker.clock.to(datetime(2027, 1, 2, tzinfo=UTC))
    assert seen == [0, 10, 60] and broker.clock.now() == datetime(2027, 1, 2, tzinfo=UTC)
    with pytest.raises(ValueError, match="forward"):
        broker.clock.to(START)


def test_waiting_for_result_advances_clock(app: App, broker: Broker) -> None:
    probe = app.tasks["probe"]
    handle = probe.enqueue_in(3600)
    with pytest.raises(TimeoutError, match="still scheduled"):
        handle.get(timeout=600)
    assert broker.clock() == START.timestamp() + 600
    assert handle.get() == 1 and broker.clock() == START.timestamp() + 3600
    assert [one.get(0.1) for one in probe.enqueue_many([(), ()])] == [2, 3]


def test_waiting_for_job_that_can_never_run_raises_with_reason(app: App, broker: Broker) -> None:
    with Broker(app, queues=["default"]), pytest.raises(RuntimeError, match="no live worker fetches from the queue"):
        app.tasks["probe"].options(queue="elsewhere").enqueue().get()
    with Broker(app, queues=["elsewhere"]):
        assert app.tasks["probe"].options(queue="elsewhere").enqueue().get() == 1


def test_task_that_simulates_a_long_run_with_the_fake_clock_delays_other_jobs_and_can_time_out(
    app: App, seen: list[float]
) -> None:

    @app.task(every=60, tz="UTC")
    def tick() -> None:
        seen.append(app.clock() - START.timestamp())

    @app.task(track=True, retry=-1, timeout=90)
    def long(seconds: float) -> None:
        broker.clock.forward(seconds=seconds)

    with Broker(app, START) as broker:
        handle = long.enqueue(80)
        broker.clock.forward(minutes=5)
        assert seen == [80, 120, 180, 240, 300] and handle.state == "success"
        seen.clear()
        handle = long.enqueue(91)
        broker.clock.forward(minutes=2)
        assert seen == [pytest.approx(390, abs=0.01), 420] and handle.state == "dead"
        with pytest.raises(JobFailedError, match="SoftTimeLimitError"):
            handle.get()


def test_uniqueness_expiry_and_concurrency_limit_are_enforced(app: App, broker: Broker, seen: list[float]) -> None:
    probe = app.tasks["probe"]
    once = probe.options(unique_for=60, unique_until="end")
    once.enqueue()
    with pytest.raises(NotUniqueError):
        once.enqueue()
    broker.clock.forward(seconds=61)
    once.enqueue()
    assert broker.run_until_idle() == 1

    late = app.external_task("other", queue="slow", expires=30, track=True).enqueue()
    broker.clock.forward(seconds=31)
    assert broker.fetch(["slow"], 1, 0) == [] and late.state == "cancelled"

    probe.options(concurrency=2).enqueue_many([()] * 3)
    taken = broker.fetch(["default"], 10)
    assert len(taken) == 2 and len(broker.jobs("leased")) == 2


def test_waiting_for_a_result_runs_chain_steps_and_snoozed_jobs(app: App, broker: Broker, seen: list[float]) -> None:
    @app.task(track=True)
    def double(number: int) -> int:
        return 2 * number

    @app.task(track=True)
    def patient() -> int:
        if app.clock() < START.timestamp() + 100:
            raise Snooze(30)
        return current().attempt

    assert chain(double.job(1), double.job(), double.job()).enqueue().get() == 8
    assert patient.enqueue().get() == 1 and broker.clock() == START.timestamp() + 120


def test_job_failure_is_logged_with_traceback(app: App, broker: Broker, caplog: pytest.LogCaptureFixture) -> None:
    @app.task
    def broken() -> None:
        raise KeyError("which")

    broken.enqueue()
    broker.run_until_idle()
    assert "in broken" in caplog.text and "KeyError: 'which'" in caplog.text


def test_broker_works_from_async_tasks_and_threads(app: App, broker: Broker) -> None:
    @app.task(track=True)
    async def inner() -> int:
        return 1

    @app.task(track=True)
    async def outer() -> int:
        handle = await inner.aenqueue()
        return 1 + await handle.aget()

    async def program() -> list[int]:
        handles = [await outer.aenqueue() for _ in range(3)]
        return [await handle.aget() for handle in handles]

    assert asyncio.run(program()) == [2, 2, 2]
    threads = [threading.Thread(target=lambda: app.tasks["probe"].enqueue_many([()] * 100)) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert broker.run_until_idle() == 400


def test_leaving_the_test_broker_context_restores_the_apps_original_broker_and_clock(app: App) -> None:
    before = app.broker, app.clock, app.timer
    with pytest.raises(ZeroDivisionError), Broker(app):
        assert app.broker is not before[0]
        raise ZeroDivisionError
    assert (app.broker, app.clock, app.timer) == before
