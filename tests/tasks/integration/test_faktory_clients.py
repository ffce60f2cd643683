"""Compatibility with unmodified third-party Faktory clients for Python and JavaScript."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import faktory
import pytest
from pyfaktory import Client, Job, JobFilter, MutateOperation, Producer

from tests.support import node
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess

PASSWORD = "open-sesame"
PROGRAM = ROOT / "tests/tasks/support/faktory_workers.py"


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    process = BrokerProcess(tmp_path_factory.mktemp("tasks") / "jobs", f"password: {PASSWORD}\n")
    process.token = PASSWORD
    yield process
    process.stop()


@pytest.fixture
def url(broker: BrokerProcess) -> str:
    return f"tcp://:{PASSWORD}@127.0.0.1:{broker.port}"


@pytest.fixture(params=["faktory", "pyfaktory", "faktory-worker"])
def worker(request: pytest.FixtureRequest, broker: BrokerProcess, url: str) -> Iterator["subprocess.Popen[bytes]"]:
    command = [sys.executable, str(PROGRAM), request.param, url]
    environment = dict(os.environ)
    if request.param == "faktory-worker":
        command = node.command("faktory_worker.js", "work", url)
        environment = node.environment()
    process = subprocess.Popen(command, env={**environment, "PYTHONWARNINGS": "ignore"}, start_new_session=True)
    yield process
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
    process.wait(SECONDS)
    eventually(lambda: not broker.get("/workers"))


def push_with_faktory(url: str, name: str, *args: Any, **options: Any) -> None:
    with faktory.connection(faktory=url) as connection:
        assert connection.queue(name, args=args, **options)


def push_with_pyfaktory(url: str, name: str, *args: Any, **options: Any) -> None:
    with Client(faktory_url=url, role="producer") as client:
        assert Producer(client=client).push(Job(jobtype=name, args=args, **options))


def run_node(*args: str) -> str:
    ran = subprocess.run(
        node.command("faktory_worker.js", *args), env=node.environment(), capture_output=True, text=True
    )
    assert ran.returncode == 0 and not ran.stderr, ran.stderr
    return ran.stdout


def push_with_node(url: str, name: str, *args: Any, **options: Any) -> None:
    run_node("push", url, name, json.dumps(args), json.dumps(options))


@pytest.mark.parametrize(
    ("worker", "push"),
    [("faktory", push_with_node), ("pyfaktory", push_with_faktory), ("faktory-worker", push_with_pyfaktory)],
    indirect=["worker"],
)
def test_faktory_worker_runs_job_from_another_client_library(
    broker: BrokerProcess, url: str, worker: "subprocess.Popen[bytes]", tmp_path: Path, push: Callable[..., None]
) -> None:
    out = tmp_path / "out"
    out.touch()
    push(url, "add", str(out), 5, 4)
    eventually(lambda: out.read_text().splitlines() == ["add 9"])
    eventually(lambda: not broker.counts())
    [info] = broker.get("/workers")
    assert info["pid"] and info["state"] == "running"


@pytest.mark.full
def test_faktory_worker_receives_failed_job_again(
    broker: BrokerProcess, url: str, worker: "subprocess.Popen[bytes]", tmp_path: Path
) -> None:
    out = tmp_path / "out"
    out.touch()
    push_with_pyfaktory(
        url, "fail_once", str(out), str(tmp_path / "mark"), custom={"backoff": {"kind": "fixed", "delay": 0.2}}
    )
    eventually(lambda: out.read_text().splitlines() == ["fail_once first", "fail_once again"])
    eventually(lambda: not broker.counts())


@pytest.mark.full
@pytest.mark.parametrize(
    ("worker", "push"), [("faktory-worker", push_with_faktory), ("pyfaktory", push_with_node)], indirect=["worker"]
)
def test_scheduled_job_does_not_run_early(
    broker: BrokerProcess, url: str, worker: "subprocess.Popen[bytes]", tmp_path: Path, push: Callable[..., None]
) -> None:
    out = tmp_path / "out"
    out.touch()
    at = datetime.now(UTC) + timedelta(seconds=1)
    push(url, "add", str(out), 1, 1, queue="slow", at=at.isoformat())
    eventually(lambda: out.read_text() == "add 2\n")
    assert out.stat().st_mtime > at.timestamp() - 0.1  # File timestamps use a coarser clock.
    eventually(lambda: not broker.counts())


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # pyfaktory leaks sockets.
def test_a_wrong_password_is_refused(broker: BrokerProcess) -> None:
    with (
        pytest.raises(Exception, match="wrong password"),
        Client(f"tcp://:no@127.0.0.1:{broker.port}", role="producer"),
    ):
        pass


def test_pyfaktory_can_push_in_bulk_and_discard_with_mutate(broker: BrokerProcess, url: str) -> None:
    with Client(faktory_url=url, role="producer") as client:
        jobs = [
            Job(jobtype="later", args=(n,), at=(datetime.now(UTC) + timedelta(hours=1)).isoformat()) for n in range(50)
        ]
        assert Producer(client=client).push_bulk(jobs) == {}
        assert broker.counts() == {"scheduled": 50}
        assert client.info()["faktory"]["tasks"]["Scheduled"]["size"] == 50
        discard = MutateOperation(
            cmd="discard", target="scheduled", filter=JobFilter(jids=None, regexp=None, jobtype="later")
        )
        assert client.mutate(discard)
    assert broker.counts() == {}


def test_javascript_client_can_push_in_bulk_and_discard_with_mutate(broker: BrokerProcess, url: str) -> None:
    assert json.loads(run_node("tidy", url)) == {"refused": {}, "scheduled": 50, "left": 0}
    assert broker.counts() == {}


def test_javascript_client_fetches_without_a_worker_id_and_reports_on_another_connection(
    broker: BrokerProcess, url: str
) -> None:
    assert json.loads(run_node("fetch", url)) == ["high", "normal"]
    assert broker.counts() == {"ready": 1, "dead": 1} and not broker.get("/workers")
    with Client(faktory_url=url, role="producer") as client:
        client._flush()
