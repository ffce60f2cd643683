"""Crashes, hangs and lost replies lose no jobs, and failures are attributed to the right job."""

import contextlib
import os
import signal
import threading
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_client._shared.broker_address import read_addresses
from fastcore_client._worker.fetcher import Fetcher
from fastcore_client._worker.inflight import InFlightJobs
from fastcore_client._worker.job_table import JobPipe, JobTable
from fastcore_client._worker.prefetch import Prefetch
from fastcore_client.client import Client
from fastcore_client.errors import UnavailableError
from tests.support.ports import free_ports
from tests.support.sanitizers.environment import expect_segfaults
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support import worker_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.fake_broker import FakeBroker, ServerConnection
from tests.tasks.support.worker_fixtures import (
    SINGLE_PROCESS,
    Start,
    run_broker,
    use_broker,
    wait_for_failure,
    wait_until_empty,
    worker_factory,
)
from tests.tasks.support.worker_process import WorkerProcess, has_exited

broker = pytest.fixture(scope="module")(run_broker)
broker_in_use = pytest.fixture(autouse=True)(use_broker)
start = pytest.fixture(worker_factory)


class TestKilled:
    def test_only_the_interrupted_job_runs_again_after_a_child_process_is_killed(
        self, broker: BrokerProcess, start: Start, tmp_path: Path
    ) -> None:
        gate = tmp_path / "gate"
        jobs.quick.enqueue_many([(n,) for n in range(2000)])
        job = jobs.until.enqueue(str(gate))
        jobs.quick.enqueue_many([(n,) for n in range(2000, 2200)])
        worker = start(*SINGLE_PROCESS)
        worker.wait_for_line(f"begins {gate}")
        (child,) = worker.children()
        os.kill(child, signal.SIGKILL)
        gate.touch()
        wait_until_empty(broker)
        assert Counter(worker.lines()) == Counter(
            [f"quick {n}" for n in range(2200)] + [f"begins {gate}", f"begins {gate}", f"ends {gate}"]
        ), "only the interrupted job may run twice"
        worker.wait_for_log(f"child {child}: worker process was killed by SIGKILL; peak memory")
        worker.wait_for_log(f"running jobs: {jobs.until.name} {job.id}")

    @pytest.mark.full
    def test_segfaulting_job_is_dead_after_five_crashes(
        self, broker: BrokerProcess, start: Start, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        expect_segfaults(monkeypatch)
        job = jobs.crash.enqueue()
        start(*SINGLE_PROCESS)
        details = wait_for_failure(broker, job.id, "dead")
        assert details["errtype"] == "SIGSEGV" and details["crashes"] == 5
        assert "worker process was killed by SIGSEGV; peak memory" in details["message"]
        assert "about to crash" in details["backtrace"]
        assert any("in crash" in line for line in details["backtrace"]), "the backtrace must include the task"

    @pytest.mark.full
    def test_killed_child_process_is_replaced_even_if_python_lacks_memfd_and_pidfd_support(
        self, start: Start, tmp_path: Path
    ) -> None:
        """conda-forge builds CPython against an old glibc, so these functions are missing there."""
        before = (
            "import os, signal; vars(os).pop('memfd_create', None); vars(os).pop('pidfd_open', None); "
            "vars(signal).pop('pidfd_send_signal', None)"
        )
        gate = tmp_path / "gate"
        jobs.until.enqueue(str(gate))
        worker = start(*SINGLE_PROCESS, "--grace", "100ms", before=before)
        worker.wait_for_line(f"begins {gate}")
        (child,) = worker.children()
        os.kill(child, signal.SIGKILL)
        worker.wait_for_log(f"child {child}: worker process was killed by SIGKILL")
        eventually(lambda: worker.lines().count(f"begins {gate}") == 2, "the job's second attempt")
        assert worker.stop() == 0, "the supervisor kills the new child, whose job never ends"

    def test_children_exit_and_jobs_are_requeued_when_supervisor_is_killed(
        self, broker: BrokerProcess, start: Start, tmp_path: Path
    ) -> None:
        gate = tmp_path / "gate"
        jobs.until.enqueue(str(gate))
        jobs.hold_gil.enqueue(60)
        worker = start("--concurrency", "2")
        worker.wait_for_line(f"begins {gate}")
        worker.wait_for_line("holds")
        children = worker.children() | worker.templates()
        worker.process.kill()
        worker.process.wait()
        eventually(lambda: all(map(has_exited, children)), "the children to exit")
        eventually(lambda: broker.counts() == {"ready": 2}, "the jobs to be requeued")


@pytest.fixture(scope="class")
def worker(broker: BrokerProcess, tmp_path_factory: pytest.TempPathFactory) -> Iterator[WorkerProcess]:
    """A worker with a 3 s heartbeat timeout, whose only child must survive all tests of the class."""
    process = WorkerProcess(
        broker.port, tmp_path_factory.mktemp("one") / "ran", *SINGLE_PROCESS, "--heartbeat-timeout", "3s"
    )
    yield process
    process.end()
    assert len(set(process.processes())) == 1, "the child must not have been replaced"


class TestOneChild:
    @pytest.mark.full
    def test_heartbeats_continue_while_task_holds_gil(self, broker: BrokerProcess, worker: WorkerProcess) -> None:
        jobs.hold_gil.enqueue(4)
        worker.wait_for_line("held")
        wait_until_empty(broker)
        assert worker.lines() == ["holds", "held"]
        assert not worker.events, "the job must be reported before its lease ends"

    def test_timeout_interrupts_regex_match(self, broker: BrokerProcess, worker: WorkerProcess) -> None:
        job = jobs.search.enqueue()
        assert wait_for_failure(broker, job.id, "dead")["errtype"].endswith("SoftTimeLimitError")

    def test_running_task_sees_cancellation(self, worker: WorkerProcess) -> None:
        job = jobs.until_cancelled.enqueue()
        worker.wait_for_line("begins")
        assert job.cancel() == "told"
        worker.wait_for_line("cancelled")

    def test_sys_exit_in_task_fails_only_the_job(self, broker: BrokerProcess, worker: WorkerProcess) -> None:
        job = jobs.call_exit.enqueue()
        assert wait_for_failure(broker, job.id, "dead")["message"] == "the task called sys.exit"

    def test_undecodable_job_is_dead_lettered(self, broker: BrokerProcess, worker: WorkerProcess) -> None:
        with broker.connect() as peer:
            # The broker reads only the last value of a repeated member.
            assert peer.call("PUSH", '{"jid":"unreadable","jobtype":"quick","args":5,"args":[]}') == "OK"
        details = wait_for_failure(broker, "unreadable", "dead")
        assert details["errtype"] == "Unreadable" and "args" in details["message"]

    def test_job_with_oversized_result_is_dead_lettered(self, broker: BrokerProcess, worker: WorkerProcess) -> None:
        assert len(jobs.large.enqueue(2_000_000).get(SECONDS)) == 2_000_000
        job = jobs.large.enqueue(7_000_000)
        assert "at most 5242880 (limits.result_bytes)" in wait_for_failure(broker, job.id, "dead")["message"]

    def test_subprocess_of_task_has_default_sigterm_handler(self, worker: WorkerProcess) -> None:
        jobs.signals.enqueue()
        worker.wait_for_line("default True")


@pytest.mark.full
def test_child_process_that_stops_fetching_jobs_is_replaced(start: Start) -> None:
    worker = start(
        *SINGLE_PROCESS, before="from fastcore_client._worker import child_handle; child_handle.STUCK_SECONDS = 2"
    )
    jobs.quick.enqueue(1)
    worker.wait_for_line("quick 1")
    (child,) = worker.processes()
    os.kill(child, signal.SIGSTOP)
    jobs.quick.enqueue(2)
    worker.wait_for_line("quick 2")
    worker.wait_for_log(f"child {child}: worker process stopped fetching jobs although the broker is reachable")


def test_jobs_in_lost_fetch_reply_are_delivered_again(broker: BrokerProcess) -> None:
    ends = os.pipe()
    inflight = InFlightJobs(JobTable(), JobPipe(*ends), 1, lambda: None)
    [address] = read_addresses(f"tcp://127.0.0.1:{broker.port}")
    with Client(address, wid="lossy") as other:  # This connection keeps the worker registered.
        other.beat()
        fetcher = Fetcher(
            address, "lossy", {}, ("default",), {}, inflight, Prefetch(1), lambda *_: None, None, lambda: None
        )
        call = fetcher._client.call

        def lose(command: str, argument: bytes, wait: float) -> bytes:
            fetcher._client.call = call  # type: ignore[method-assign]
            assert b"quick" in (call(command, argument, wait=wait) or b"")
            raise UnavailableError("the reply was lost")

        fetcher._client.call = lose  # type: ignore[method-assign, assignment]
        job = jobs.quick.enqueue(1)
        fetcher.start()
        eventually(lambda: inflight.jids() == [job.id], "the job")
        fetcher.stop()
        other.bye()
    inflight.pipe.close()
    for end in ends:
        os.close(end)


def test_jobs_of_a_fetch_that_a_stop_interrupts_do_not_wait_for_the_running_jobs(broker: BrokerProcess) -> None:
    ends = os.pipe()
    inflight = InFlightJobs(JobTable(), JobPipe(*ends), 2, lambda: None)
    url = f"tcp://127.0.0.1:{broker.port}"
    with Client(url, wid="draining") as other:  # This connection keeps the worker registered.
        other.beat()
        fetcher = Fetcher(url, "draining", {}, ("default",), {}, inflight, Prefetch(2), print, None, print)
        call = fetcher._client.call
        has_stopped = threading.Event()

        def stop_during_second_fetch(command: str, argument: bytes, wait: float = 0.0) -> bytes | None:
            if command != "FETCHB" or not inflight.jids():
                return call(command, argument, wait=wait)
            inflight.begin(inflight.next(), 0.0)
            jobs.quick.enqueue(2)
            reply = call(command, argument, wait=wait)
            fetcher.stop()
            has_stopped.set()
            return reply

        fetcher._client.call = stop_during_second_fetch  # type: ignore[method-assign, assignment]
        jobs.quick.enqueue(1)
        fetcher.start()
        assert has_stopped.wait(SECONDS)
        eventually(lambda: broker.counts() == {"leased": 1, "ready": 1}, "the second job to be requeued")
        other.bye()
    inflight.pipe.close()
    for end in ends:
        os.close(end)


def test_all_jobs_run_when_broker_is_killed_under_load(tmp_path: Path) -> None:
    own_broker = BrokerProcess(tmp_path / "data")
    gate = tmp_path / "gate"
    with Client(f"tcp://127.0.0.1:{own_broker.port}") as client, jobs.app.using(client):
        jobs.until.enqueue(str(gate))
        worker = WorkerProcess(own_broker.port, tmp_path / "ran", "--concurrency", "2")
        worker.wait_for_line(f"begins {gate}")
        jobs.quick.enqueue_many([(n,) for n in range(5000)])
        for enough in (500, 2500):
            eventually(lambda enough=enough: len(worker.lines()) > enough)  # type: ignore[misc]
            own_broker.kill()
            gate.touch()  # The job finishes while the broker is down.
            worker.wait_for_line(f"ends {gate}")
            own_broker.start()
        wait_until_empty(own_broker)
    lines = Counter(worker.lines())
    assert set(lines) == {f"quick {n}" for n in range(5000)} | {f"begins {gate}", f"ends {gate}"}
    assert lines[f"begins {gate}"] == 1, "the lease must survive the broker restart"
    assert worker.stop() == 0
    own_broker.stop()


@pytest.mark.full
def test_worker_tries_each_broker_url_from_the_command_line_instead_of_the_apps_url(
    broker: BrokerProcess, start: Start
) -> None:
    (closed,) = free_ports(1)
    worker = start(
        *SINGLE_PROCESS, f"--broker=tcp://127.0.0.1:{closed}", f"--broker=tcp://127.0.0.1:{broker.port}", port=closed
    )
    jobs.quick.enqueue(1)
    worker.wait_for_line("quick 1")
    wait_until_empty(broker)


@pytest.mark.full
def test_new_children_start_with_the_broker_that_the_supervisor_uses(broker: BrokerProcess, start: Start) -> None:
    attempts: list[ServerConnection] = []
    with contextlib.closing(FakeBroker(attempts.append)) as broken:
        worker = start(*SINGLE_PROCESS, "--max-jobs", "1", "--broker", f"{broken.url},tcp://127.0.0.1:{broker.port}")
        jobs.quick.enqueue(1)
        worker.wait_for_line("quick 1")
        attempts.clear()
        jobs.quick.enqueue_many([(2,), (3,)])
        worker.wait_for_line("quick 3")
        assert not attempts and worker.text.count("failing over") == 1
