"""A job's subprocesses end with it, and signals and multiprocessing work in a task as they do elsewhere."""

import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_client.client import Client
from fastcore_client.errors import JobFailedError
from tests.support.waiting import eventually
from tests.tasks.support import process_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import SINGLE_PROCESS, Start, run_broker, wait_for_failure, worker_factory
from tests.tasks.support.worker_process import WorkerProcess, has_exited

pytestmark = pytest.mark.full

APP = "tests.tasks.support.process_jobs:app"
SHARED_POOLS = [pytest.param(pool, marks=pytest.mark.full) for pool in ("greenlets", "asyncio")]

broker = pytest.fixture(scope="module")(run_broker)
start = pytest.fixture(worker_factory)


@pytest.fixture(autouse=True)
def broker_in_use(broker: BrokerProcess) -> Iterator[None]:
    with Client(f"tcp://127.0.0.1:{broker.port}") as client, jobs.app.using(client):
        client.call("FLUSH")
        yield


def family(worker: WorkerProcess, jid: str) -> list[int]:
    """Wait until a job has started its processes, and return their ids."""
    lines = eventually(lambda: [line for line in worker.lines() if jid in line], f"the processes of {jid}")
    return [int(pid) for pid in lines[0].split()[2:]]


def survivors(pids: list[int]) -> list[int]:
    return [pid for pid in pids if not has_exited(pid)]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=["shutdown", "supervisor killed"])
def test_subprocesses_end_before_the_job_of_a_stopped_worker_is_requeued(
    number: int, broker: BrokerProcess, start: Start
) -> None:
    worker = start(*SINGLE_PROCESS, "--grace", "100ms", app=APP)
    pids = family(worker, jobs.keep_family.enqueue().id)
    assert survivors(pids) == pids
    with broker.connect("next") as successor:
        worker.process.send_signal(number)
        eventually(successor.fetch, "the job to be requeued")
        assert not survivors(pids)
    worker.wait()


def test_subprocesses_end_before_a_crash_is_reported(start: Start) -> None:
    worker = start(*SINGLE_PROCESS, app=APP)
    job = jobs.keep_family.enqueue()
    pids = family(worker, job.id)
    os.kill(worker.processes()[0], signal.SIGKILL)
    worker.wait_for_log(f"job {job.id} failed and will be retried: SIGKILL")
    assert not survivors(pids)


def test_subprocesses_end_at_a_hard_time_limit(broker: BrokerProcess, start: Start) -> None:
    worker = start(*SINGLE_PROCESS, "--cleanup-timeout", "100ms", app=APP)
    job = jobs.keep_family.options(timeout=3).enqueue(ignores_limit=True)
    assert wait_for_failure(broker, job.id, "dead")["errtype"] == "HardTimeLimit"
    assert not survivors(family(worker, job.id))


@pytest.mark.parametrize("pool", SHARED_POOLS)
def test_subprocesses_of_a_cancelled_job_in_a_shared_process_end_with_the_process(pool: str, start: Start) -> None:
    worker = start("--pool", pool, "--concurrency", "2", "--grace", "100ms", app=APP)
    cancelled = jobs.keep_family.options(track=True).enqueue()
    pids = family(worker, cancelled.id) + family(worker, jobs.keep_family.enqueue().id)
    cancelled.cancel()
    eventually(lambda: cancelled.state == "cancelled", "the job to end")
    assert survivors(pids) == pids
    worker.stop()
    assert not survivors(pids)


def test_cancelled_job_in_the_threads_pool_loses_the_processes_that_its_thread_has_started(start: Start) -> None:
    worker = start("--pool", "threads", "--concurrency", "2", app=APP)
    jobs.delay_process_lookups.enqueue().get(30)
    cancelled = jobs.keep_family.options(track=True).enqueue()
    ended = family(worker, cancelled.id)
    kept = family(worker, jobs.keep_family.enqueue().id)
    orphans = [*ended[1:3], ended[-1]]  # Nothing connects these to the thread.
    cancelled.cancel()
    eventually(lambda: cancelled.state == "cancelled", "the job to end")
    assert survivors(ended + kept) == orphans + kept
    worker.end()
    assert not survivors(ended + kept)


@pytest.mark.parametrize("pool", ["processes", "threads", "greenlets", "asyncio"])
def test_soft_time_limit_ends_the_subprocesses_of_only_that_job(pool: str, broker: BrokerProcess, start: Start) -> None:
    size = ("--concurrency", "3") if pool == "processes" else ("--concurrency", "1", "--workers", "3")
    worker = start("--pool", pool, *size, app=APP)
    kept = family(worker, jobs.keep_family.enqueue().id)
    families = {}
    # Without pidfds, asyncio waits for a subprocess with `os.waitid`, which gevent does not make cooperative.
    blocks_in_asyncio = pool == "greenlets" and not hasattr(os, "pidfd_open")
    for task in [jobs.keep_family] if blocks_in_asyncio else [jobs.keep_family, jobs.keep_family_async]:
        job = task.options(timeout=4).enqueue()
        families[job.id] = family(worker, job.id)
    for jid, pids in families.items():
        assert wait_for_failure(broker, jid, "dead")["errtype"] == "SoftTimeLimitError", worker.text
        assert survivors(pids + kept) == kept


@pytest.mark.parametrize("pool", ["processes", pytest.param("threads", marks=pytest.mark.full), *SHARED_POOLS])
def test_multiprocessing_and_signals_behave_normally_in_a_task(pool: str, start: Start) -> None:
    worker = start("--pool", pool, "--concurrency", "1" if pool == "processes" else "2", app=APP)
    for method in () if pool == "greenlets" else ("fork", "spawn", "forkserver"):
        assert jobs.use_multiprocessing.enqueue(method).get(60) == [-signal.SIGTERM, 1, 2], method
    assert jobs.exit_in_fork.enqueue().get(30) == 10
    blocked, ignored = (int(mask, 16) for mask in jobs.subprocess_signals.enqueue().get(30))
    assert blocked == 0 and not any(ignored >> (number - 1) & 1 for number in (signal.SIGTERM, signal.SIGINT))
    if pool == "processes":
        assert jobs.use_signals.enqueue().get(30) == ["SIGALRM", "SIGUSR2"]
    assert worker.stop(signal.SIGINT) == 0
    assert "Traceback" not in worker.text, worker.text


def test_worker_that_inherits_an_ignored_sigchld_can_wait_for_processes(start: Start) -> None:
    worker = start(*SINGLE_PROCESS, app=APP, before="import signal; signal.signal(signal.SIGCHLD, signal.SIG_IGN)")
    assert jobs.raise_in_fork.enqueue().get(30) == 1
    assert worker.stop() == 0


def guardian_of(worker: WorkerProcess) -> int | None:
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if b"process_tree.py" in (process / "cmdline").read_bytes() and worker.ran.parent.samefile(process / "cwd"):
                return int(process.name)
    return None


@pytest.mark.parametrize("kills_child", [False, pytest.param(True, marks=pytest.mark.full)])
def test_process_group_of_a_child_ends_if_the_guardian_is_killed_with_the_supervisor(
    kills_child: bool, start: Start
) -> None:
    worker = start(*SINGLE_PROCESS, app=APP)
    pids = [*family(worker, jobs.keep_family.enqueue().id), child := worker.processes()[0]]
    group = [pid for pid in pids if os.getpgid(pid) == child]
    try:
        guardian = eventually(lambda: guardian_of(worker))
        worker.process.send_signal(signal.SIGSTOP)  # It must not replace the guardian.
        for pid in (guardian, *([child] if kills_child else []), worker.process.pid):
            os.kill(pid, signal.SIGKILL)
        eventually(lambda: not survivors(group), "the process group to end")
    finally:
        for pid in survivors(pids):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
    worker.wait()


def test_executor_from_a_start_hook_is_usable_after_a_cancellation_has_killed_its_processes(start: Start) -> None:
    worker = start(*SINGLE_PROCESS, app=APP)
    job = jobs.use_shared_executor.enqueue(until_cancelled=True)
    (pid,) = family(worker, job.id)
    job.cancel()
    later = jobs.use_shared_executor.enqueue()
    eventually(lambda: job.state == "cancelled", "the job to end")
    assert not survivors([pid])
    assert later.get(30) != pid


@pytest.mark.parametrize("pool", ["threads", *SHARED_POOLS])
def test_exit_in_an_asyncio_subtask_or_a_fork_does_not_stop_the_event_loop(pool: str, start: Start) -> None:
    worker = start("--pool", pool, "--concurrency", "2", app=APP)
    with pytest.raises(JobFailedError, match="SystemExit: 3"):
        jobs.exit_in_subtask.enqueue().get(30)
    assert jobs.leave_fork_async.enqueue(7).get(30) == 7
    assert jobs.leave_fork_async.enqueue(None).get(30) == 0
    assert jobs.raise_in_fork.enqueue().get(30) == 1
    assert worker.stop() == 0
    assert worker.text.count("failed on attempt") == 1, worker.text


@pytest.mark.parametrize("pool", ["threads", *SHARED_POOLS])
def test_task_cannot_stop_the_shared_event_loop(pool: str, start: Start) -> None:
    worker = start("--pool", pool, "--concurrency", "2", app=APP)
    for _ in range(2):
        jobs.stop_loop.enqueue().get(30)
    assert worker.stop() == 0
    assert "Traceback" not in worker.text, worker.text


def test_cancelling_asyncio_tasks_disturbs_neither_the_pool_nor_time_limits(start: Start, tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    in_thread = jobs.wait_for_file.enqueue(str(gate))
    in_loop = jobs.sleep_async.enqueue()
    worker = start("--pool", "asyncio", "--concurrency", "3", app=APP)
    eventually(lambda: len(worker.lines()) == 2, "both jobs to start")
    jobs.cancel_other_tasks.enqueue().get(30)
    with pytest.raises(JobFailedError, match="CancelledError"):
        in_loop.get(30)
    with pytest.raises(JobFailedError, match="SoftTimeLimitError"):
        jobs.sleep_after_cancelling_itself.enqueue().get(30)
    gate.touch()
    assert {in_thread.get(30)} == worker.children()


def test_greenlet_gets_the_status_of_a_first_fork_that_exits_at_once(start: Start) -> None:
    start("--pool", "greenlets", "--concurrency", "2", app=APP)
    assert jobs.outlive_fork.enqueue().get(30) == 4


@pytest.mark.parametrize("pool", ["threads", *SHARED_POOLS])
def test_forks_exit_as_in_the_interpreter(pool: str, start: Start, tmp_path: Path) -> None:
    worker = start("--pool", pool, "--concurrency", "2", app=APP)
    statuses = [jobs.exit_in_fork_of_subtask.enqueue().get(30), jobs.print_in_fork.enqueue("output").get(30)]
    assert worker.stop() == 0
    assert (statuses, (tmp_path / "output").read_text(), worker.lines()) == (
        [4, 1],
        "output\nmessage\n",
        ["fork of hook 5"],
    )
