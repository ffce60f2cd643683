"""`fastcore worker` against a real broker: what it runs, in what, for how long, and how it ends."""

import os
import re
import signal
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.support.tasks import worker_jobs as jobs
from tests.support.tasks.broker_process import BrokerProcess
from tests.support.tasks.worker_fixtures import ONE, Start, a_broker, done, enqueues, failure, starts_workers
from tests.support.tasks.worker_process import WorkerProcess
from tests.support.waiting import eventually

POOLS = {
    "processes": ["--concurrency", "2"],
    "threads": ["--pool", "threads", "--concurrency", "4"],
    "greenlets": ["--pool", "greenlets", "--concurrency", "4"],
    "asyncio": ["--pool", "asyncio", "--concurrency", "4"],
}

broker = pytest.fixture(scope="module")(a_broker)
enqueued = pytest.fixture(autouse=True)(enqueues)
start = pytest.fixture(starts_workers)


@pytest.fixture(scope="class", params=POOLS)
def pool(
    broker: BrokerProcess, request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[WorkerProcess]:
    """A worker that runs jobs in the one way or the other, and ends well."""
    worker = WorkerProcess(broker.port, tmp_path_factory.mktemp(request.param) / "ran", *POOLS[request.param])
    yield worker
    assert worker.stop() == 0, worker.text


class TestPools:
    def test_run_all_there_is(self, broker: BrokerProcess, pool: WorkerProcess) -> None:
        jobs.quick.enqueue_many([(n,) for n in range(500)])
        jobs.quick_async.enqueue_many([(n,) for n in range(50)])
        assert jobs.double.enqueue(21).get(20) == 42
        done(broker)
        assert Counter(pool.lines()) == Counter(
            [f"quick {n}" for n in range(500)] + [f"quick_async {n}" for n in range(50)]
        )
        assert not pool.events

    def test_tell_a_task_that_its_time_is_over(
        self, broker: BrokerProcess, pool: WorkerProcess, request: pytest.FixtureRequest
    ) -> None:
        is_asyncio = request.node.callspec.params["pool"] == "asyncio"
        job = (jobs.obedient_async if is_asyncio else jobs.obedient).enqueue()
        pool.has("cleans up")
        told = failure(broker, job.id, "dead")
        assert told["errtype"].endswith("SoftTimeLimit"), told
        assert pool.processes()[-1] in pool.children(), "the process lives"


class TestStopping:
    def test_a_job_that_runs_may_end(self, broker: BrokerProcess, start: Start, tmp_path: Path) -> None:
        gate = tmp_path / "gate"
        jobs.until.enqueue(str(gate))
        worker = start(*ONE)
        worker.has(f"begins {gate}")
        jobs.quick.enqueue(1)
        worker.process.send_signal(signal.SIGTERM)
        worker.says("SIGTERM: jobs that run have 25 s")
        gate.touch()
        assert worker.wait() == 0
        assert worker.lines() == [f"begins {gate}", f"ends {gate}"]
        assert broker.counts() == {"ready": 1}, "it took no more"

    @pytest.mark.parametrize("twice", [False, True])
    def test_what_is_unfinished_is_handed_back_at_once(
        self, twice: bool, broker: BrokerProcess, start: Start, tmp_path: Path
    ) -> None:
        gate = tmp_path / "gate"
        job = jobs.until.enqueue(str(gate))
        worker = start(*ONE, "--grace", "60s" if twice else "100ms")
        worker.has(f"begins {gate}")
        worker.process.send_signal(signal.SIGTERM)
        worker.says("SIGTERM")
        assert (worker.stop() if twice else worker.wait()) == 0
        assert broker.counts() == {"ready": 1}
        assert f"what it had is handed back: the worker was stopped; it ran until {job.id}" in worker.text


def test_hup_replaces_children_when_others_are_there(start: Start, tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    jobs.until.enqueue(str(gate))
    worker = start(*ONE)
    worker.has(f"begins {gate}")
    worker.process.send_signal(signal.SIGHUP)
    jobs.quick.enqueue(1)
    worker.has("quick 1")
    gate.touch()
    worker.has(f"ends {gate}")
    first, second, third = worker.processes()
    assert first == third != second
    eventually(lambda: worker.children() == {second}, "the new one alone")


def test_a_child_is_replaced_after_so_many_jobs(broker: BrokerProcess, start: Start) -> None:
    jobs.quick.enqueue_many([(n,) for n in range(5)])
    worker = start(*ONE, "--max-jobs", "3")
    done(broker)
    assert sorted(Counter(worker.processes()).values()) == [2, 3]


def test_a_queue_may_have_processes_of_its_own(broker: BrokerProcess, start: Start) -> None:
    jobs.quick.options(queue="mail").enqueue_many([(1,), (2,)])
    jobs.quick.enqueue_many([(3,), (4,)])
    worker = start(*ONE, "--queue", "mail=threads:2")
    done(broker)
    of = dict(zip(worker.lines(), worker.processes(), strict=True))
    assert of["quick 1"] == of["quick 2"] != of["quick 3"] == of["quick 4"]


def test_a_long_job_does_not_hold_back_short_ones(broker: BrokerProcess, start: Start, tmp_path: Path) -> None:
    """They were fetched with it, for all jobs before were short; and it does not even let other threads of its process
    run, which could give them back."""
    jobs.quick.enqueue_many([(n,) for n in range(2000)])
    os.mkfifo(gate := tmp_path / "gate")
    jobs.hold_interpreter_until_opened.enqueue(str(gate))
    jobs.quick.enqueue_many([(n,) for n in range(2000, 2400)])
    worker = start("--concurrency", "2")
    expected = {"holds", *(f"quick {n}" for n in range(2400))}
    eventually(lambda: expected <= set(worker.lines()), "the short jobs to run beside the long one", 60)
    assert "held" not in worker.lines()
    gate.open("w").close()
    done(broker)


class TestTimeLimits:
    def test_a_task_keeps_its_lease_while_it_cleans_up(self, broker: BrokerProcess, start: Start) -> None:
        job = jobs.stubborn.enqueue()
        worker = start(*ONE, "--cleanup", "300s")
        worker.has("insists")

        def seconds_left() -> float:
            (told,) = broker.get(f"/why?jid={job.id}")["reasons"]
            until = datetime.fromisoformat(re.findall(r"until (\S+)", told)[0])
            return (until - datetime.now(UTC)).total_seconds()

        eventually(lambda: seconds_left() > 300, "more than the minute that leases of short jobs last")

    def test_a_task_that_does_not_listen_is_killed(self, broker: BrokerProcess, start: Start) -> None:
        job = jobs.stubborn.enqueue()
        start(*ONE, "--cleanup", "300ms")
        told = failure(broker, job.id, "dead")
        assert told["errtype"] == "HardTimeLimit"
        assert told["crashes"] == 0
        assert any("in stubborn" in line for line in told["backtrace"]), "where it was"

    def test_others_in_its_process_are_not_blamed(self, broker: BrokerProcess, start: Start, tmp_path: Path) -> None:
        gate = tmp_path / "gate"
        jobs.until.enqueue(str(gate))
        worker = start("--pool", "threads", "--concurrency", "2", "--cleanup", "300ms")
        worker.has(f"begins {gate}")
        job = jobs.stubborn.enqueue()
        assert failure(broker, job.id, "dead")["errtype"] == "HardTimeLimit"
        eventually(lambda: worker.lines().count(f"begins {gate}") == 2, "it began again")
        (other,) = broker.get("/jobs?state=leased")
        assert (other["failures"], other["crashes"]) == (0, 0)
        gate.touch()


class TestMemory:
    def test_a_child_that_has_too_much_is_replaced_when_its_job_has_ended(self, start: Start) -> None:
        worker = start(*ONE, "--max-memory", "150MB")
        jobs.eat.enqueue(200)
        worker.has("eats")
        worker.says("has ended: it has ")
        jobs.quick.enqueue(1)
        worker.has("quick 1")
        assert len(set(worker.processes())) == 2
        assert "WARNING" not in worker.text

    def test_one_that_has_far_too_much_is_killed(self, start: Start) -> None:
        job = jobs.eat_and_stay.enqueue(200)
        worker = start(*ONE, "--kill-memory", "150MB")
        worker.says(f"MB of memory; it ran eat_and_stay {job.id}")
