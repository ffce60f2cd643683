"""Helpers for worker tests. Test modules wrap the generator functions with `pytest.fixture`."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from fastcore_client.client import Client
from tests.support.waiting import eventually
from tests.tasks.support import worker_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_process import WorkerProcess

Start = Callable[..., WorkerProcess]
SINGLE_PROCESS = ["--concurrency", "1"]


def run_broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    process = BrokerProcess(tmp_path_factory.mktemp("worker") / "data")
    yield process
    process.stop()


def use_broker(broker: BrokerProcess) -> Iterator[None]:
    """Flush the broker and point the App of worker_jobs at it."""
    with Client(f"tcp://127.0.0.1:{broker.port}") as client, jobs.app.using(client):
        client.call("FLUSH")
        yield


def worker_factory(broker: BrokerProcess, tmp_path: Path) -> Iterator[Start]:
    """Yield a function that starts workers. Teardown stops them without waiting for their jobs."""
    started: list[WorkerProcess] = []

    def make(*flags: str, port: int = broker.port, **options: Any) -> WorkerProcess:
        started.append(WorkerProcess(port, tmp_path / "ran", *flags, **options))
        return started[-1]

    yield make
    for worker in started:
        worker.end()


def wait_until_empty(broker: BrokerProcess) -> None:
    """Wait until the broker has no jobs."""
    eventually(lambda: not broker.counts(), "no jobs")


def wait_for_failure(broker: BrokerProcess, jid: str, state: str) -> dict[str, Any]:
    """Wait until a job is in `state`, and return its failure and crash count."""

    def found() -> Any:
        return [job for job in broker.get(f"/jobs?state={state}") if job["jid"] == jid]

    job = eventually(found, f"job {jid} to reach the state {state}")[0]
    return {"crashes": job["crashes"], **job["failure"]}
