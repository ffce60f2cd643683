"""Without Linux's facilities, the worker command runs jobs in the threads of one process."""

import os
import signal
from pathlib import Path

import pytest

from tests.support.processes import children
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support import worker_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import Start, run_broker, use_broker, wait_for_failure, worker_factory
from tests.tasks.support.worker_process import NON_LINUX

broker = pytest.fixture(scope="module")(run_broker)
broker_in_use = pytest.fixture(autouse=True)(use_broker)
start = pytest.fixture(worker_factory)

APP = """
from tests.tasks.support.worker_jobs import app, note, quick
app.on_worker_start(lambda: note("start"))
app.on_worker_stop(lambda: note("stop"))
app.declare_schedule("yearly", quick.job(0), cron="@yearly")
"""


@pytest.fixture(autouse=True)
def hide_linux(broker: BrokerProcess, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(NON_LINUX), prepend=os.pathsep)


def test_worker_runs_jobs_hooks_schedules_and_time_limits(broker: BrokerProcess, start: Start, tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(APP)
    worker = start("--concurrency", "3", app="shop:app")
    slow = jobs.honour_timeout.enqueue()
    jobs.quick.enqueue_many([(n,) for n in range(200)])
    jobs.quick_async.enqueue(1)
    assert jobs.double.enqueue(21).get(SECONDS) == 42
    assert wait_for_failure(broker, slow.id, "dead")["errtype"] == "SoftTimeLimitError"
    eventually(lambda: [one for one in broker.get("/schedules") if one["name"] == "yearly"], "the schedule")
    assert not children(worker.process.pid)
    assert worker.stop(signal.SIGINT) == 0
    first, *others, last = worker.lines()
    assert (first, last, broker.counts()) == ("start", "stop", {"dead": 1})
    assert sorted(others) == sorted([*(f"quick {n}" for n in range(200)), "quick_async 1", "waits", "cleans up"])
    assert "jobs run in 3 threads of one process; --pool, " in worker.log[0]


@pytest.mark.full
def test_cancellation_and_shutdown_interrupt_jobs(broker: BrokerProcess, start: Start, tmp_path: Path) -> None:
    worker = start("--concurrency", "2", "--grace", "2s")
    jobs.ignore_everything.enqueue()
    cancelled = jobs.hold_lock.enqueue(str(tmp_path / "lock"))
    worker.wait_for_line("locked 1 False")
    cancelled.cancel()
    eventually(lambda: cancelled.state == "cancelled", "the job to end")
    jobs.hold_lock.enqueue(str(tmp_path / "lock"))
    eventually(lambda: worker.lines().count("locked 1 False") == 2, "the next job to start")
    assert worker.stop() == 0
    assert [line for line in worker.lines() if line.startswith("unlocked")] == [
        "unlocked JobCancelled True False",
        "unlocked WorkerShutdown False True",
    ]
    assert broker.counts() == {"ready": 2}
