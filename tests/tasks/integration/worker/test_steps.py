"""A worker keeps the result of a finished step through an outage, as it keeps the outcome of a job."""

import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from fastcore_client.client import Client
from tests.support.postgres_server import PostgresServer
from tests.support.processes import stopped_children
from tests.support.waiting import SECONDS
from tests.tasks.support import step_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import Start, worker_factory
from tests.tasks.support.worker_process import WorkerProcess

APP = "tests.tasks.support.step_jobs:app"
TASKS = [(jobs.order, "processes"), (jobs.order_async, "asyncio"), (jobs.order, "threads"), (jobs.order, "greenlets")]
each_pool = pytest.mark.parametrize(("task", "pool"), TASKS, ids=[pool for _, pool in TASKS])


class Service(NamedTuple):
    broker: BrokerProcess
    begin_outage: Callable[[], None]
    end_outage: Callable[[], None]


@pytest.fixture(scope="module", params=["broker", pytest.param("database", marks=pytest.mark.full)])
def service(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Service]:
    data = tmp_path_factory.mktemp("steps") / "data"
    if request.param == "broker":
        broker = BrokerProcess(data)
        yield Service(broker, broker.kill, broker.start)
        broker.stop()
        return
    server = PostgresServer()
    broker = BrokerProcess(data, f"store: postgresql://tester@127.0.0.1:{server.port}/postgres\n")
    yield Service(broker, server.stop, server.start)
    broker.stop()
    server.close()


@pytest.fixture
def start(service: Service, tmp_path: Path) -> Iterator[Start]:
    with Client(f"tcp://127.0.0.1:{service.broker.port}", timeout=SECONDS) as client, jobs.app.using(client):
        client.call("FLUSH")
        yield from worker_factory(service.broker, tmp_path)


def finish_step_in_outage(service: Service, worker: WorkerProcess, gate: Path) -> None:
    worker.wait_for_line("waits")
    service.begin_outage()
    gate.touch()
    worker.wait_for_line("charged")


@pytest.mark.sampled
@each_pool
def test_step_waits_until_the_outage_ends(service: Service, start: Start, tmp_path: Path, task: Any, pool: str) -> None:
    handle = task.enqueue(str(tmp_path / "gate"))
    worker = start("--pool", pool, "--concurrency", "1", app=APP)
    try:
        finish_step_in_outage(service, worker, tmp_path / "gate")
        worker.wait_for_log("is kept until the broker stores it")
    finally:
        service.end_outage()
    handle.get(SECONDS)
    assert worker.lines() == ["waits", "charged", "left"]


def test_step_is_not_repeated_if_the_broker_is_frozen_beyond_the_heartbeat_timeout(
    service: Service, start: Start, tmp_path: Path
) -> None:
    handle = jobs.order.enqueue(str(tmp_path / "gate"))
    worker = start("--pool", "threads", "--concurrency", "1", "--heartbeat-timeout", "3", app=APP)
    worker.wait_for_line("waits")
    with stopped_children(service.broker.process.pid):
        (tmp_path / "gate").touch()
        worker.wait_for_line("charged")
        time.sleep(3.5)  # The passing of the timeout is the event.
    handle.get(SECONDS)
    assert worker.lines() == ["waits", "charged", "left"]


@pytest.mark.full
@each_pool
def test_step_is_not_repeated_if_its_job_times_out_in_the_outage(
    service: Service, start: Start, tmp_path: Path, task: Any, pool: str
) -> None:
    handle = task.options(timeout=5).enqueue(str(tmp_path / "gate"))
    worker = start("--pool", pool, "--concurrency", "1", app=APP)
    try:
        finish_step_in_outage(service, worker, tmp_path / "gate")
        worker.wait_for_log("SoftTimeLimitError")
    finally:
        service.end_outage()
    handle.get(SECONDS)
    assert worker.lines() == ["waits", "charged", "left", "left"]


@pytest.mark.full
@each_pool
def test_stopping_worker_stores_the_step_of_an_interrupted_job_before_it_exits(
    service: Service, start: Start, tmp_path: Path, task: Any, pool: str
) -> None:
    handle = task.enqueue(str(tmp_path / "gate"))
    # A slow restart must not use up the time between the interruption and the kill.
    before = "from fastcore_client._worker import escalation; escalation.HURRIED_CLEANUP_SECONDS = 600"
    worker = start("--pool", pool, "--concurrency", "1", "--grace", "10m", app=APP, before=before)
    try:
        finish_step_in_outage(service, worker, tmp_path / "gate")
        worker.process.send_signal(signal.SIGTERM)
        worker.wait_for_log("SIGTERM")
        worker.process.send_signal(signal.SIGTERM)
        worker.wait_for_line("left")
    finally:
        service.end_outage()
    assert worker.wait() == 0
    start("--concurrency", "1", app=APP)
    handle.get(SECONDS)
    assert worker.lines() == ["waits", "charged", "left", "left"]


@pytest.mark.full
def test_job_that_times_out_after_each_step_finishes(start: Start) -> None:
    handle = jobs.one_step_per_attempt.enqueue(3)
    worker = start("--concurrency", "1", app=APP)
    handle.get(SECONDS)
    assert worker.lines() == ["step 0", "step 1", "step 2"]
