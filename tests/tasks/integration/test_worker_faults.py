"""Workers and brokers that are killed, hang or lose each other: no job is lost, and whoever is to blame is named."""

import os
import signal
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore.tasks._internal.address import read_address
from fastcore.tasks._worker.fetcher import Fetcher
from fastcore.tasks._worker.inflight import Hand
from fastcore.tasks._worker.job_table import Ledger
from fastcore.tasks._worker.prefetch import Pace
from fastcore.tasks.client import Client
from fastcore.tasks.errors import Unavailable
from tests.support.ports import free_ports
from tests.support.tasks import worker_jobs as jobs
from tests.support.tasks.broker_process import BrokerProcess
from tests.support.tasks.worker_fixtures import ONE, Start, a_broker, done, enqueues, failure, starts_workers
from tests.support.tasks.worker_process import WorkerProcess, ended
from tests.support.waiting import eventually

broker = pytest.fixture(scope="module")(a_broker)
enqueued = pytest.fixture(autouse=True)(enqueues)
start = pytest.fixture(starts_workers)


class TestKilled:
    def test_a_child_and_only_the_job_it_ran_is_to_blame(
        self, broker: BrokerProcess, start: Start, tmp_path: Path
    ) -> None:
        gate = tmp_path / "gate"
        jobs.quick.enqueue_many([(n,) for n in range(2000)])
        job = jobs.until.enqueue(str(gate))
        jobs.quick.enqueue_many([(n,) for n in range(2000, 2200)])
        worker = start(*ONE)
        worker.has(f"begins {gate}")
        (child,) = worker.children()
        os.kill(child, signal.SIGKILL)
        gate.touch()
        done(broker)
        assert Counter(worker.lines()) == Counter(
            [f"quick {n}" for n in range(2200)] + [f"begins {gate}", f"begins {gate}", f"ends {gate}"]
        ), "none twice but the one that ran"
        worker.says(f"child {child}: its process was killed by SIGKILL; it had up to")
        worker.says(f"it ran until {job.id}")

    def test_by_its_own_job_which_is_dead_after_five_times(self, broker: BrokerProcess, start: Start) -> None:
        job = jobs.crash.enqueue()
        start(*ONE)
        told = failure(broker, job.id, "dead")
        assert told["errtype"] == "SIGSEGV" and told["crashes"] == 5
        assert "its process was killed by SIGSEGV; it had up to" in told["message"]
        assert "the last words" in told["backtrace"]
        assert any("in crash" in line for line in told["backtrace"]), "where it was"

    def test_child_is_replaced_on_a_python_without_memfd_and_pidfd(self, start: Start, tmp_path: Path) -> None:
        """conda-forge builds CPython against an old glibc, so these functions are missing there."""
        before = (
            "import os, signal; vars(os).pop('memfd_create', None); vars(os).pop('pidfd_open', None); "
            "vars(signal).pop('pidfd_send_signal', None)"
        )
        gate = tmp_path / "gate"
        jobs.until.enqueue(str(gate))
        worker = start(*ONE, "--grace", "100ms", before=before)
        worker.has(f"begins {gate}")
        (child,) = worker.children()
        os.kill(child, signal.SIGKILL)
        worker.says(f"child {child}: its process was killed by SIGKILL")
        eventually(lambda: worker.lines().count(f"begins {gate}") == 2, "the job's second attempt")
        assert worker.stop() == 0, "the supervisor kills the new child, whose job never ends"

    def test_a_supervisor_and_its_children_go_with_it(
        self, broker: BrokerProcess, start: Start, tmp_path: Path
    ) -> None:
        gate = tmp_path / "gate"
        jobs.until.enqueue(str(gate))
        jobs.hold_interpreter.enqueue(60)
        worker = start("--concurrency", "2")
        worker.has(f"begins {gate}")
        worker.has("holds")
        children = worker.children()
        worker.process.kill()
        eventually(lambda: all(map(ended, children)), "the end of its children")
        eventually(lambda: broker.counts() == {"ready": 2}, "its jobs back")


@pytest.fixture(scope="class")
def worker(broker: BrokerProcess, tmp_path_factory: pytest.TempPathFactory) -> Iterator[WorkerProcess]:
    """Of one child, whatever its jobs do. The broker takes it for dead after 3 s of silence."""
    made = WorkerProcess(broker.port, tmp_path_factory.mktemp("one") / "ran", *ONE, "--timeout", "3s")
    yield made
    made.end()
    assert len(set(made.processes())) == 1, "its child lived through it all"


class TestOneChild:
    def test_holds_the_interpreter_and_is_not_taken_for_dead(
        self, broker: BrokerProcess, worker: WorkerProcess
    ) -> None:
        jobs.hold_interpreter.enqueue(4)
        worker.has("held")
        done(broker)
        assert worker.lines() == ["holds", "held"]
        assert not worker.events, "its end was told in time"

    def test_searches_in_c_until_its_time_is_over(self, broker: BrokerProcess, worker: WorkerProcess) -> None:
        job = jobs.search.enqueue()
        assert failure(broker, job.id, "dead")["errtype"].endswith("SoftTimeLimit")

    def test_hears_that_a_job_is_cancelled(self, worker: WorkerProcess) -> None:
        job = jobs.until_cancelled.enqueue()
        worker.has("begins")
        assert job.cancel() == "told"
        worker.has("cancelled")

    def test_is_left_by_a_task(self, broker: BrokerProcess, worker: WorkerProcess) -> None:
        job = jobs.leave.enqueue()
        assert failure(broker, job.id, "dead")["message"] == "a task has left"

    def test_gets_what_python_cannot_read(self, broker: BrokerProcess, worker: WorkerProcess) -> None:
        with broker.connect() as peer:
            # The broker reads only the last value of a repeated member.
            assert peer.ask("PUSH", '{"jid":"unreadable","jobtype":"quick","args":5,"args":[]}') == "OK"
        told = failure(broker, "unreadable", "dead")
        assert told["errtype"] == "Unreadable" and "args" in told["message"]

    def test_has_a_result_that_is_too_large(self, broker: BrokerProcess, worker: WorkerProcess) -> None:
        job = jobs.large.enqueue(2_000_000)
        assert "the broker takes 900000" in failure(broker, job.id, "dead")["message"]

    def test_starts_programs_that_can_be_told_to_stop(self, worker: WorkerProcess) -> None:
        jobs.signals.enqueue()
        worker.has("default True")


def test_a_child_that_asks_for_no_jobs_is_replaced(start: Start) -> None:
    """It lives, and nothing else is known of it."""
    worker = start(*ONE, before="from fastcore.tasks._worker import process; process.STUCK = 2")
    jobs.quick.enqueue(1)
    worker.has("quick 1")
    (child,) = worker.processes()
    os.kill(child, signal.SIGSTOP)
    jobs.quick.enqueue(2)
    worker.has("quick 2")
    worker.says(f"child {child}: it ran no job and asked for none, though the broker was there")


def test_jobs_in_an_answer_that_was_lost_come_again(broker: BrokerProcess) -> None:
    """The broker leased them to a worker that never heard of them, and lives."""
    ends = os.pipe()
    hand = Hand(Ledger.create(), ends, 1, lambda: None)
    address = read_address(f"tcp://127.0.0.1:{broker.port}")
    with Client(address, wid="deaf") as other:  # its connections do not all end
        other.beat()
        fetcher = Fetcher(address, "deaf", {}, ("default",), hand, Pace(1), lambda *_: None, None, lambda: None)
        call = fetcher._client.call

        def lose(verb: str, argument: bytes) -> bytes:
            fetcher._client.call = call  # type: ignore[method-assign]
            assert b"quick" in (call(verb, argument) or b"")
            raise Unavailable("the answer was lost")

        fetcher._client.call = lose  # type: ignore[method-assign, assignment]
        job = jobs.quick.enqueue(1)
        fetcher.start()
        eventually(lambda: hand.jids() == [job.id], "the job")
        fetcher.stop()
        other.bye()
    hand.pipe.close()
    for end in ends:
        os.close(end)


def test_a_broker_is_killed_under_load(tmp_path: Path) -> None:
    """Workers go on by themselves, and what was fetched in an answer that got lost runs as well."""
    own = BrokerProcess(tmp_path / "data")
    gate = tmp_path / "gate"
    with Client(f"tcp://127.0.0.1:{own.port}") as client, jobs.app.using(client):
        jobs.until.enqueue(str(gate))
        worker = WorkerProcess(own.port, tmp_path / "ran", "--concurrency", "2")
        worker.has(f"begins {gate}")
        jobs.quick.enqueue_many([(n,) for n in range(5000)])
        for enough in (500, 2500):
            eventually(lambda enough=enough: len(worker.lines()) > enough)  # type: ignore[misc]
            own.kill()
            gate.touch()  # it ends while the broker is away
            worker.has(f"ends {gate}")
            own.start()
        done(own)
    lines = Counter(worker.lines())
    assert set(lines) == {f"quick {n}" for n in range(5000)} | {f"begins {gate}", f"ends {gate}"}
    assert lines[f"begins {gate}"] == 1, "its lease outlived the broker"
    assert worker.stop() == 0
    own.stop()


def test_broker_flag_replaces_the_apps_url_and_fails_over(broker: BrokerProcess, start: Start) -> None:
    (closed,) = free_ports(1)
    worker = start(*ONE, f"--broker=tcp://127.0.0.1:{closed}", f"--broker=tcp://127.0.0.1:{broker.port}", port=closed)
    jobs.quick.enqueue(1)
    worker.has("quick 1")
    done(broker)
