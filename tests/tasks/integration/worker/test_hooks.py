"""Hooks, middleware, and the mixture of sync and async tasks, in every pool of `fastcore worker`."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore.tasks.client import Client
from tests.support.tasks import hooked_jobs as jobs
from tests.support.tasks.broker_process import BrokerProcess
from tests.support.tasks.worker_fixtures import SINGLE_PROCESS, Start, run_broker, worker_factory

APP = "tests.support.tasks.hooked_jobs:app"

broker = pytest.fixture(scope="module")(run_broker)
start = pytest.fixture(worker_factory)


@pytest.fixture(autouse=True)
def broker_in_use(broker: BrokerProcess) -> Iterator[None]:
    with Client(f"tcp://127.0.0.1:{broker.port}") as client, jobs.app.using(client):
        client.call("FLUSH")
        yield


@pytest.mark.parametrize(("pool", "slots"), [("processes", 1), ("threads", 3), ("greenlets", 3), ("asyncio", 3)])
def test_hooks_middleware_and_both_kinds_of_task_run_in_every_pool(
    pool: str, slots: int, start: Start, tmp_path: Path
) -> None:
    worker = start("--pool", pool, "--concurrency", str(slots), app=APP)
    for task in (jobs.inspect_async, jobs.inspect_sync) * 2:
        assert task.enqueue().get(30) == "rows"
    (meeting := tmp_path / "meeting").mkdir()
    for handle in [jobs.meet.enqueue(str(meeting), slots) for _ in range(slots)]:
        handle.get(30)
    assert worker.stop() == 0
    assert worker.lines() == ["start rows", "stop True"]
    assert "the on_worker_stop hook fail_to_stop failed" in worker.text


def test_process_takes_no_job_until_its_start_hooks_succeed(start: Start, tmp_path: Path) -> None:
    (obstacle := tmp_path / "refuse to start").touch()
    handle = jobs.inspect_sync.enqueue()
    worker = start(*SINGLE_PROCESS, app=APP)
    worker.wait_for_log("could not be loaded in a worker process")
    assert "the database is not ready" in worker.text
    assert handle.state == "enqueued"
    obstacle.unlink()
    assert handle.get(30) == "rows"
