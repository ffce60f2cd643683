"""What the broker observes about its queues and jobs. Time is simulated."""

import json

import pytest

from fastcore_services.tasks.core.reports import Done, Failed, Report
from tests.tasks.support.control_plane import ControlPlane


class Broker(ControlPlane):
    def __init__(self, settings: str = ""):
        super().__init__(settings)
        self.monitor._clock = lambda: self.now / 1000
        self._pushed = 0
        self.seen: set[str] = set()
        """The names of all problems so far."""

    def enqueue(self, count: int = 1, **members: object) -> None:
        for _ in range(count):
            self._pushed += 1
            self.push(f"job-{self._pushed}", **members)

    def work(self, count: int, error: str = "", is_finishing: bool = True) -> None:
        """Let a worker fetch up to `count` jobs, and report their outcome."""
        worker = self.store.workers.by_wid.get("w") or self.store.hello("w", {}, self.now, timeout=10**9)
        worker.add_queues(["default"])
        for text in self.store.claim(worker, ["default"], count, self.now) if count else ():
            job = json.loads(text)
            token = job["custom"]["fencing_token"]
            if error:
                self.store.report(worker, Report(failed=[Failed(job["jid"], token, error, "")]), self.now)
            elif is_finishing:
                self.store.report(worker, Report(done=[Done(job["jid"], token)]), self.now)

    def run(self, seconds: int, *, pushes: int = 0, takes: int | None = None, error: str = "") -> dict[str, str]:
        """Let time pass with this many jobs in each five seconds, and return the problems' sentences by name."""
        for _ in range(seconds // 5):
            self.now += 5000
            self.enqueue(pushes)
            if takes is not None:
                self.work(takes, error)
            self.monitor.check()
            self.seen.update(problem.name for problem in self.monitor.report().problems)
        return {problem.name: problem.summary for problem in self.monitor.report().problems}


@pytest.fixture
def broker(monkeypatch: pytest.MonkeyPatch) -> Broker:
    monkeypatch.setattr("fastcore_services.tasks.problems.broker.observe_disk", lambda *_, **__: ())
    return Broker()


def test_idle_hour_with_a_scheduled_job_and_no_worker_raises_no_problem(broker: Broker) -> None:
    broker.enqueue(at="2030-01-01T00:00:00Z")
    broker.run(3600)
    assert not broker.seen


def test_queue_without_a_worker_is_a_problem_but_not_during_a_short_restart(broker: Broker) -> None:
    assert not broker.run(20, pushes=3)
    assert broker.run(220, pushes=3) == {
        "TasksNoWorkers": "No worker fetches from `default`; 144 jobs have waited up to 4 minutes."
    }
    assert not broker.run(15, takes=1000)


def test_backlog_that_grows_is_a_problem_until_it_shrinks(broker: Broker) -> None:
    assert "has grown by 30 jobs in 30 seconds" in broker.run(40, pushes=10, takes=5)["TasksBacklogGrowing"]
    assert not broker.run(30, pushes=10, takes=12)


def test_burst_is_a_problem_only_if_it_does_not_drain_in_time(broker: Broker) -> None:
    broker.run(60, pushes=1, takes=10)
    broker.enqueue(1000)
    broker.run(300, pushes=1, takes=10)
    assert not broker.seen
    assert list(broker.run(60, pushes=1, takes=10)) == ["TasksBacklogOld"]


def test_paused_queue_is_reported_only_after_an_hour(broker: Broker) -> None:
    broker.enqueue()
    broker.store.pause(["default"], True)
    assert not broker.run(3500)
    assert list(broker.run(200)) == ["TasksQueuePausedTooLong"]


def test_failing_task_stands_above_its_dead_jobs_and_names_its_error(broker: Broker) -> None:
    broker.run(5)
    for _ in range(8):
        broker.enqueue(retry=-1)
        problems = broker.run(5, takes=1, error="KeyError")
    assert list(problems) == ["TasksFailing", "TasksDeadJobsIncreasing"]
    assert "`t` has failed in 6 of 6 attempts in 30 seconds, most recently with `KeyError`" in problems["TasksFailing"]
    assert not broker.run(45, pushes=1, takes=1)


def test_job_is_stuck_if_it_runs_far_longer_than_its_task_has_without_reporting_progress(broker: Broker) -> None:
    broker.store.counters._add_task("t").record("done", 60_000, broker.now)
    broker.enqueue()
    broker.work(1, is_finishing=False)
    assert not broker.run(170)
    broker.store.progress("job-1", 50, "", broker.now)
    assert not broker.run(170)
    assert "it has run for 6 minutes, and the longest success took 60 seconds" in broker.run(20)["TasksJobStuck"]


@pytest.mark.parametrize(("members", "seconds"), [({}, 30), ({"reserve_for": 600}, 300)])
def test_first_job_of_a_task_may_take_half_of_its_declared_timeout(
    broker: Broker, members: dict[str, int], seconds: int
) -> None:
    broker.enqueue(1, **members)
    broker.work(1, is_finishing=False)
    assert not broker.run(seconds - 5)
    assert list(broker.run(10)) == ["TasksJobStuck"]


def test_store_at_its_limit_is_a_problem(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fastcore_services.tasks.problems.broker.observe_disk", lambda *_, **__: ())
    broker = Broker("limits: {jobs: 100}")
    broker.enqueue(95, at="2030-01-01T00:00:00Z")
    assert list(broker.run(5)) == ["TasksStoreNearlyFull"]
    broker.enqueue(5, at="2030-01-01T00:00:00Z")
    assert list(broker.run(15)) == ["TasksStoreFull"]
