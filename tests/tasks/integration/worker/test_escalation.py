"""Cancellation and shutdown end a running job as a time limit does: notice, exception, time to clean up, kill."""

import signal
from pathlib import Path

import pytest

from tests.support.waiting import eventually
from tests.tasks.support import worker_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import (
    SINGLE_PROCESS,
    Start,
    run_broker,
    use_broker,
    wait_until_empty,
    worker_factory,
)

broker = pytest.fixture(scope="module")(run_broker)
broker_in_use = pytest.fixture(autouse=True)(use_broker)
start = pytest.fixture(worker_factory)

POOLS = ["processes", "threads", "greenlets", "asyncio"]


@pytest.mark.full
@pytest.mark.parametrize("pool", POOLS)
def test_cancelled_job_gets_an_exception_and_its_process_survives(pool: str, start: Start, tmp_path: Path) -> None:
    worker = start("--pool", pool, "--concurrency", "2")
    pause = 300 if pool in ("processes", "greenlets") else 0.05  # A thread can only be interrupted between sleeps.
    handles = [jobs.hold_lock.enqueue(str(tmp_path / "lock"), pause), jobs.sleep_async.enqueue()]
    eventually(lambda: len(worker.lines()) == 2, "both jobs to start")
    assert [handle.cancel() for handle in handles] == ["told", "told"]
    eventually(lambda: all(handle.state == "cancelled" for handle in handles), "both jobs to end")
    assert sorted(worker.lines()[2:]) == ["unlocked JobCancelled True False", "wakes"]
    assert set(worker.processes()) == worker.children()
    assert "ERROR" not in worker.text


@pytest.mark.full
def test_killed_job_that_ignores_the_exception_loses_its_process(broker: BrokerProcess, start: Start) -> None:
    worker = start(*SINGLE_PROCESS, "--cleanup-timeout", "300ms")
    job = jobs.ignore_everything.enqueue()
    worker.wait_for_line("ignores everything")
    jobs.quick.enqueue(1)
    assert broker.post(f"/jobs/{job.id}/kill", {})["state"] == "leased"
    wait_until_empty(broker)
    assert (job.state, worker.lines()) == ("cancelled", ["ignores everything", "quick 1"])
    worker.wait_for_log("job was still running 0.3 s after its cancellation")


@pytest.mark.sampled
@pytest.mark.parametrize("pool", POOLS)
def test_job_cleans_up_at_shutdown_and_is_redelivered_without_using_a_retry(
    pool: str, start: Start, tmp_path: Path
) -> None:
    job = jobs.hold_lock.enqueue(str(tmp_path / "lock"))
    worker = start("--pool", pool, "--concurrency", "1", "--grace", "2s")
    worker.wait_for_line("locked 1 False")
    assert worker.stop() == 0
    assert "killed" not in worker.text and "ERROR" not in worker.text
    start(*SINGLE_PROCESS)
    job.get(30)
    assert worker.lines()[1:3] == ["unlocked WorkerShutdown False True", "locked 1 True"]


@pytest.mark.full
def test_async_job_is_cancelled_at_shutdown_and_requeued(broker: BrokerProcess, start: Start) -> None:
    jobs.sleep_async.enqueue()
    worker = start("--pool", "asyncio", "--grace", "10m")
    worker.wait_for_line("sleeps")
    worker.process.send_signal(signal.SIGTERM)
    worker.wait_for_log("SIGTERM")
    assert worker.stop() == 0
    assert (worker.lines(), broker.counts()) == (["sleeps", "wakes"], {"ready": 1})
