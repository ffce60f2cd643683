"""`fastcore worker` against a real broker: pools, shutdown, time limits and memory limits."""

import os
import re
import signal
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.support.waiting import eventually
from tests.tasks.support import two_queues
from tests.tasks.support import worker_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import (
    SINGLE_PROCESS,
    Start,
    run_broker,
    use_broker,
    wait_for_failure,
    wait_until_empty,
    worker_factory,
)
from tests.tasks.support.worker_process import WorkerProcess

POOLS = {
    "processes": ["--concurrency", "2"],
    "threads": ["--pool", "threads", "--concurrency", "4"],
    "greenlets": ["--pool", "greenlets", "--concurrency", "4"],
    "asyncio": ["--pool", "asyncio", "--concurrency", "4"],
}

broker = pytest.fixture(scope="module")(run_broker)
broker_in_use = pytest.fixture(autouse=True)(use_broker)
start = pytest.fixture(worker_factory)


@pytest.fixture(scope="class", params=POOLS)
def pool(
    broker: BrokerProcess, request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[WorkerProcess]:
    """Run a worker with each pool type, and check that it exits cleanly."""
    worker = WorkerProcess(broker.port, tmp_path_factory.mktemp(request.param) / "ran", *POOLS[request.param])
    yield worker
    assert worker.stop() == 0, worker.text


class TestPools:
    def test_pool_runs_each_sync_and_async_job_once(self, broker: BrokerProcess, pool: WorkerProcess) -> None:
        first = jobs.double.enqueue(21)
        assert first.get(20) == 42
        pool.wait_for_log(f"{jobs.double.name} {first.id} succeeded after ")
        jobs.quick.enqueue_many([(n,) for n in range(500)])
        jobs.quick_async.enqueue_many([(n,) for n in range(50)])
        wait_until_empty(broker)
        assert Counter(pool.lines()) == Counter(
            [f"quick {n}" for n in range(500)] + [f"quick_async {n}" for n in range(50)]
        )
        assert not pool.events

    def test_timeout_interrupts_task_without_killing_process(
        self, broker: BrokerProcess, pool: WorkerProcess, request: pytest.FixtureRequest
    ) -> None:
        is_asyncio = request.node.callspec.params["pool"] == "asyncio"
        job = (jobs.honour_timeout_async if is_asyncio else jobs.honour_timeout).enqueue()
        pool.wait_for_line("cleans up")
        details = wait_for_failure(broker, job.id, "dead")
        assert details["errtype"].endswith("SoftTimeLimitError"), details
        assert pool.processes()[-1] in pool.children(), "the child process must survive"


class TestStopping:
    def test_sigterm_lets_running_job_finish(self, broker: BrokerProcess, start: Start, tmp_path: Path) -> None:
        gate = tmp_path / "gate"
        jobs.until.enqueue(str(gate))
        worker = start(*SINGLE_PROCESS)
        worker.wait_for_line(f"begins {gate}")
        jobs.quick.enqueue(1)
        worker.process.send_signal(signal.SIGTERM)
        worker.wait_for_log("SIGTERM: shutting down; running jobs have 20 s")
        gate.touch()
        assert worker.wait() == 0
        assert worker.lines() == [f"begins {gate}", f"ends {gate}"]
        assert broker.counts() == {"ready": 1}, "the worker must not fetch after SIGTERM"

    @pytest.mark.parametrize("twice", [False, True])
    def test_running_job_is_requeued_after_grace_period_or_second_signal(
        self, twice: bool, broker: BrokerProcess, start: Start
    ) -> None:
        job = jobs.ignore_everything.enqueue()
        worker = start(*SINGLE_PROCESS, "--grace", "60s" if twice else "100ms")
        worker.wait_for_line("ignores everything")
        worker.process.send_signal(signal.SIGTERM)
        worker.wait_for_log("SIGTERM")
        assert (worker.stop() if twice else worker.wait()) == 0
        assert broker.counts() == {"ready": 1}
        assert (
            f"its jobs will be requeued: the worker was stopped; running jobs: {jobs.ignore_everything.name} {job.id}"
            in worker.text
        )


@pytest.mark.full
def test_child_process_is_replaced_after_running_its_maximum_number_of_jobs(
    broker: BrokerProcess, start: Start
) -> None:
    jobs.quick.enqueue_many([(n,) for n in range(5)])
    worker = start(*SINGLE_PROCESS, "--max-jobs", "3")
    wait_until_empty(broker)
    assert sorted(Counter(worker.processes()).values()) == [2, 3]


@pytest.mark.parametrize(
    ("flags", "order"),
    [
        ([], "12121211"),
        pytest.param(["--weight", "bulk=3"], "12111212", marks=pytest.mark.full),
        pytest.param(["--queue", "urgent,bulk", "--queue-order", "strict"], "22211111", marks=pytest.mark.full),
    ],
)
def test_worker_serves_its_queues_round_robin_unless_told_otherwise(
    broker: BrokerProcess, start: Start, flags: list[str], order: str
) -> None:
    with two_queues.app.using(jobs.app.broker):
        two_queues.bulk.enqueue_many([()] * 5)
        two_queues.urgent.enqueue_many([()] * 3)
    worker = start(*SINGLE_PROCESS, *flags, app=f"{two_queues.__name__}:app")
    wait_until_empty(broker)
    assert "".join(worker.lines()) == order


def test_queue_with_its_own_pool_runs_in_dedicated_process(broker: BrokerProcess, start: Start) -> None:
    jobs.quick.options(queue="mail").enqueue_many([(1,), (2,)])
    jobs.quick.enqueue_many([(3,), (4,)])
    worker = start(*SINGLE_PROCESS, "--queue", "mail=threads:2")
    wait_until_empty(broker)
    pid_of = dict(zip(worker.lines(), worker.processes(), strict=True))
    assert pid_of["quick 1"] == pid_of["quick 2"] != pid_of["quick 3"] == pid_of["quick 4"]


@pytest.mark.full
def test_long_job_does_not_delay_jobs_prefetched_with_it(broker: BrokerProcess, start: Start, tmp_path: Path) -> None:
    """The long job holds the GIL, so only the supervisor can release the prefetched jobs."""
    jobs.quick.enqueue_many([(n,) for n in range(2000)])
    os.mkfifo(gate := tmp_path / "gate")
    jobs.hold_gil_until_opened.enqueue(str(gate))
    jobs.quick.enqueue_many([(n,) for n in range(2000, 2400)])
    # Only the child's message can wake this supervisor.
    before = "from fastcore_client._worker import supervisor; supervisor.IDLE_TICK = 3600"
    worker = start("--concurrency", "2", "--log-level", "warning", before=before)
    expected = {"holds", *(f"quick {n}" for n in range(2400))}
    eventually(lambda: expected <= set(worker.lines()), "the short jobs to run beside the long one", 60)
    assert "held" not in worker.lines()
    gate.open("w").close()
    wait_until_empty(broker)
    assert worker.stop() == 0


def test_supervisor_reports_a_success_that_the_child_cannot(
    broker: BrokerProcess, start: Start, tmp_path: Path
) -> None:
    """Otherwise the lease would expire while a later job holds the GIL, and the finished job would run again."""
    jobs.stall_reporter_until.enqueue(str(gate := tmp_path / "gate"))
    before = "from fastcore_client._worker import child_handle; child_handle.UNREPORTED_SECONDS = 0.1"
    worker = start(*SINGLE_PROCESS, before=before)
    wait_until_empty(broker)
    gate.touch()
    assert worker.stop() == 0
    assert worker.lines() == ["stalls"]
    assert not [line for line in worker.log if "lease" in line]


class TestTimeLimits:
    def test_lease_is_extended_while_timed_out_task_cleans_up(self, broker: BrokerProcess, start: Start) -> None:
        job = jobs.ignore_timeout.enqueue()
        worker = start(*SINGLE_PROCESS, "--cleanup-timeout", "300s")
        worker.wait_for_line("ignores timeout")

        def seconds_left() -> float:
            (details,) = broker.get(f"/why?jid={job.id}")["reasons"]
            until = datetime.fromisoformat(re.findall(r"until (\S+)", details)[0])
            return (until - datetime.now(UTC)).total_seconds()

        eventually(lambda: seconds_left() > 300, "the lease extension")

    def test_task_that_ignores_soft_time_limit_is_killed(self, broker: BrokerProcess, start: Start) -> None:
        job = jobs.ignore_timeout.enqueue()
        start(*SINGLE_PROCESS, "--cleanup-timeout", "300ms")
        details = wait_for_failure(broker, job.id, "dead")
        assert details["errtype"] == "HardTimeLimit"
        assert details["crashes"] == 0
        assert any("in ignore_timeout" in line for line in details["backtrace"]), "the backtrace must include the task"

    @pytest.mark.full
    def test_other_jobs_in_a_process_killed_by_a_hard_time_limit_are_requeued_without_a_failure(
        self, broker: BrokerProcess, start: Start, tmp_path: Path
    ) -> None:
        gate = tmp_path / "gate"
        jobs.until.enqueue(str(gate))
        worker = start("--pool", "threads", "--concurrency", "2", "--cleanup-timeout", "300ms")
        worker.wait_for_line(f"begins {gate}")
        job = jobs.ignore_timeout.enqueue()
        assert wait_for_failure(broker, job.id, "dead")["errtype"] == "HardTimeLimit"
        eventually(lambda: worker.lines().count(f"begins {gate}") == 2, "the other job to restart")
        (other,) = broker.get("/jobs?state=leased")
        assert (other["failures"], other["crashes"]) == (0, 0)
        gate.touch()


@pytest.mark.full
class TestMemory:
    def test_kill_memory_flag_kills_a_child_process_that_exceeds_the_limit(self, start: Start) -> None:
        job = jobs.allocate_and_sleep.enqueue(200)
        worker = start(*SINGLE_PROCESS, "--kill-memory", "150MB")
        worker.wait_for_log(f"MB; running jobs: {jobs.allocate_and_sleep.name} {job.id}")
