"""What tests of the worker share. A file of tests makes fixtures of the first three."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from fastcore.tasks.client import Client
from tests.support.tasks import worker_jobs as jobs
from tests.support.tasks.broker_process import BrokerProcess
from tests.support.tasks.worker_process import WorkerProcess
from tests.support.waiting import eventually

Start = Callable[..., WorkerProcess]
ONE = ["--concurrency", "1"]


def a_broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    made = BrokerProcess(tmp_path_factory.mktemp("worker") / "data")
    yield made
    made.stop()


def enqueues(broker: BrokerProcess) -> Iterator[None]:
    """Jobs of worker_jobs go to this broker, which has none at first."""
    with Client(f"tcp://127.0.0.1:{broker.port}") as client, jobs.app.using(client):
        client.call("FLUSH")
        yield


def starts_workers(broker: BrokerProcess, tmp_path: Path) -> Iterator[Start]:
    """Starts workers. After the test nobody waits for their jobs."""
    started: list[WorkerProcess] = []

    def make(*flags: str, port: int = broker.port, **options: Any) -> WorkerProcess:
        started.append(WorkerProcess(port, tmp_path / "ran", *flags, **options))
        return started[-1]

    yield make
    for worker in started:
        worker.end()


def done(broker: BrokerProcess) -> None:
    """Waits until the broker has no job."""
    eventually(lambda: not broker.counts(), "no jobs")


def failure(broker: BrokerProcess, jid: str, state: str) -> dict[str, Any]:
    """Of a job that is among the `retries` or the `dead`, or will be."""

    def found() -> Any:
        return [job for job in broker.get(f"/jobs?state={state}") if job["jid"] == jid]

    job = eventually(found, f"{jid} among the {state}")[0]
    return {"crashes": job["crashes"], **job["failure"]}
