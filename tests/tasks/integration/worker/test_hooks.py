"""Hooks, middleware, failure logs, crashes, and the mixture of sync and async tasks, in every pool."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import pytest

from fastcore_client.client import Client
from fastcore_client.job import DEAD_LETTER_SUFFIX
from tests.support.sanitizers.environment import expect_segfaults
from tests.support.waiting import eventually
from tests.tasks.support import hooked_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import SINGLE_PROCESS, Start, wait_for_failure, worker_factory

APP = "tests.tasks.support.hooked_jobs:app"

start = pytest.fixture(worker_factory)


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    process = BrokerProcess(tmp_path_factory.mktemp("worker") / "data", "limits: {crashes: 2}\n")
    yield process
    process.stop()


@pytest.fixture(autouse=True)
def broker_in_use(broker: BrokerProcess) -> Iterator[None]:
    with Client(f"tcp://127.0.0.1:{broker.port}") as client, jobs.app.using(client):
        client.call("FLUSH")
        yield


@pytest.mark.sampled
@pytest.mark.parametrize(("pool", "slots"), [("processes", 1), ("threads", 3), ("greenlets", 3), ("asyncio", 3)])
def test_hooks_middleware_and_both_kinds_of_task_run_in_every_pool(
    pool: str, slots: int, start: Start, tmp_path: Path
) -> None:
    worker = start("--pool", pool, "--concurrency", str(slots), "--log-format", "json", app=APP)
    for task in (jobs.inspect_async, jobs.inspect_sync) * 2:
        assert task.enqueue().get(30) == "rows"
    (meeting := tmp_path / "meeting").mkdir()
    for handle in [jobs.meet.enqueue(str(meeting), slots) for _ in range(slots)]:
        handle.get(30)

    broken = jobs.broken.enqueue()
    worker.wait_for_line(f"dead {broken.id} KeyError")
    too_slow = jobs.too_slow.enqueue()
    worker.wait_for_line(f"dead {too_slow.id} SoftTimeLimitError")
    cancelled = jobs.until_cancelled.enqueue()
    worker.wait_for_line("begins")
    assert cancelled.cancel() == "told"
    eventually(lambda: cancelled.state == "cancelled", "the job to end")

    assert worker.stop() == 0
    assert [line for line in worker.lines() if not line.startswith(("dead", "begins"))] == [
        "start rows",
        "failure 1 KeyError rows",
        "failure 2 KeyError rows",
        "failure 1 SoftTimeLimitError rows",
        "stop True",
    ]
    records = [record for line in worker.log if (record := json.loads(line)).get("job_id") == broken.id]
    assert [(record["level"], record["message"].partition(" failed ")[2]) for record in records] == [
        ("ERROR", "on attempt 1 and will be retried: KeyError: 'customer'"),
        ("ERROR", "on attempt 2 and is dead: KeyError: 'customer'"),
    ]
    assert all('raise KeyError("customer")' in record["exception"] for record in records)
    assert all(datetime.fromisoformat(record["time"]).tzinfo for record in records)
    assert "the on_worker_stop hook fail_to_stop failed" in worker.text


@pytest.mark.full
def test_process_takes_no_job_until_its_start_hooks_succeed(start: Start, tmp_path: Path) -> None:
    (obstacle := tmp_path / "refuse to start").touch()
    handle = jobs.inspect_sync.enqueue()
    worker = start(*SINGLE_PROCESS, app=APP)
    worker.wait_for_log("could not be loaded in a worker process")
    assert "the database is not ready" in worker.text
    assert handle.state == "enqueued"
    obstacle.unlink()
    assert handle.get(30) == "rows"


@pytest.mark.full
def test_stop_hook_gets_its_time_after_a_long_broker_outage(start: Start, tmp_path: Path) -> None:
    # The hook takes longer than the interval between the supervisor's checks.
    (tmp_path / "slow.py").write_text(
        "import time; from tests.tasks.support.worker_jobs import app, note\n"
        "app.on_worker_stop(lambda: (time.sleep(1.5), note('stopped')))"
    )
    own_broker = BrokerProcess(tmp_path / "data")
    with own_broker.connect() as producer:
        producer.push("a", jobtype="tests.tasks.support.worker_jobs.quick", args=[1])
    worker = start(*SINGLE_PROCESS, "--heartbeat-timeout", "13s", app="slow:app", port=own_broker.port)
    eventually(lambda: not own_broker.counts(), "the job to be reported")
    own_broker.kill()
    worker.wait_for_log("reported later")
    assert worker.stop() == 0
    assert worker.lines() == ["quick 1", "stopped"], worker.text


@pytest.mark.parametrize(
    "pool", ["threads", *(pytest.param(p, marks=pytest.mark.full) for p in ("greenlets", "asyncio"))]
)
def test_crashing_job_dies_alone_and_is_passed_to_the_dead_letter_hook(
    pool: str, broker: BrokerProcess, start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    expect_segfaults(monkeypatch)
    gate = tmp_path / "gate"
    healthy = [jobs.healthy.enqueue(str(gate)) for _ in range(2)]
    worker = start("--pool", pool, "--concurrency", "4", app=APP)
    eventually(lambda: worker.lines().count("healthy") == 2, "the healthy jobs to start")
    crash = jobs.crash.enqueue()
    eventually(lambda: f"dead {crash.id} SIGSEGV" in worker.lines(), "the dead-letter hook", 60)
    assert wait_for_failure(broker, crash.id, "dead")["crashes"] == 2
    worker.wait_for_log(f"job {crash.id} failed and is dead: SIGSEGV")
    assert [job["crashes"] for job in broker.get("/jobs?state=leased") if job["jobtype"] == jobs.healthy.name] == [
        0,
        0,
    ]
    gate.touch()
    for handle in healthy:
        handle.get(30)
    assert worker.lines().count("healthy") == 4, "only the first crash may interrupt the healthy jobs"
    assert worker.stop() == 0


@pytest.mark.full
def test_worker_without_the_dead_letter_hook_leaves_the_notice_to_one_that_has_it(
    broker: BrokerProcess, start: Start
) -> None:
    job = jobs.broken.options(retry=-1).enqueue()
    with broker.connect("lost" + DEAD_LETTER_SUFFIX) as client:
        client.fetch()
        client.call("FAIL", {"jid": job.id, "errtype": "KeyError", "message": ""})
    without_hook = start(*SINGLE_PROCESS)
    without_hook.wait_for_log(f"job {job.id} is dead, but this worker's app has no on_dead_letter hook")
    assert without_hook.stop() == 0
    (notice,) = broker.get("/jobs?state=retries")
    broker.post(f"/jobs/{notice['jid']}/retry", None)
    start(*SINGLE_PROCESS, app=APP).wait_for_line(f"dead {job.id} KeyError")


@pytest.mark.full
def test_isolated_job_outlives_the_process_that_fetched_it_and_sees_cancellation(start: Start, tmp_path: Path) -> None:
    job = jobs.until_cancelled.enqueue()
    worker = start("--pool", "threads", "--concurrency", "2", app=APP)
    worker.wait_for_line("begins")
    os.kill(worker.processes()[-1], signal.SIGKILL)
    eventually(lambda: worker.lines().count("begins") == 2, "the isolated attempt")
    (owner,) = worker.children() - {worker.processes()[-1]}
    os.kill(owner, signal.SIGKILL)
    assert jobs.inspect_sync.enqueue().get(30) == "rows"
    assert job.cancel() == "told"
    eventually(lambda: job.state == "cancelled", "the job to end")
    assert worker.lines().count("begins") == 2


def test_cancellation_reaches_a_running_job_without_a_heartbeat(start: Start) -> None:
    job = jobs.until_cancelled.enqueue()
    worker = start(*SINGLE_PROCESS, "--heartbeat-timeout", "10m", app=APP)
    worker.wait_for_line("begins")
    worker.process.send_signal(signal.SIGSTOP)  # The supervisor sends the heartbeats.
    try:
        assert job.cancel() == "told"
        eventually(lambda: job.state == "cancelled", "the job to end")
    finally:
        worker.process.send_signal(signal.SIGCONT)


def test_cancellation_wakes_a_waiting_worker(broker: BrokerProcess) -> None:
    with broker.connect("w") as worker, broker.connect() as producer:
        worker.push("a")
        assert worker.fetch() is not None
        worker.send("CANCELLED", {"wait": 15})
        assert json.loads(producer.call("TRACK", "GET a"))["state"] == "working"
        producer.call("CANCEL", "a")
        assert json.loads(worker.read_reply()) == ["a"], "a timeout would return no jobs"


def test_failure_of_an_internal_thread_is_logged_and_ends_the_process() -> None:
    code = (
        "import logging; logging.basicConfig(); from fastcore_client._worker.critical_thread import critical_thread;"
        "(thread := critical_thread(lambda: 1 / 0, 'fetcher')).start(); thread.join()"
    )
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert result.returncode == 1
    assert result.stderr.startswith("CRITICAL:fastcore.tasks.worker:") and "ZeroDivisionError" in result.stderr
