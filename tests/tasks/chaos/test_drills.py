"""Ordinary events in production, under steady traffic and with default settings. Celery on Redis is the control."""

import contextlib
import functools
import os
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest

from tests.support.chaos_report import Report
from tests.support.postgres_server import PostgresServer
from tests.support.processes import descendants
from tests.support.short_runs import IS_SHORT, runs
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.drills import (
    NEW_RELEASE,
    OLD_RELEASE,
    Bridge,
    Celery,
    Fastcore,
    Queue,
    resident_megabytes,
    sample,
)

pytestmark = pytest.mark.timeout(600)

MILLION = 50_000 if IS_SHORT else 1_000_000
FAILOVER_SECONDS = 10  # The longest time for which a frozen broker may stop jobs.

Start = Callable[..., Fastcore]


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as instance:
        yield instance


@pytest.fixture
def postgres(stack: contextlib.ExitStack) -> PostgresServer:
    return stack.enter_context(contextlib.closing(PostgresServer()))


@pytest.fixture(params=[Fastcore, Bridge], ids=["SDK", "bridge"])
def start(request: pytest.FixtureRequest, tmp_path: Path, stack: contextlib.ExitStack) -> Start:
    """Return a function that starts our queue, with tasks of the SDK or of Celery."""
    return functools.partial(request.param, tmp_path, stack)


def on_postgres(server: PostgresServer, start: Start, brokers: int = 1) -> Fastcore:
    return start(f"store: postgresql://tester@127.0.0.1:{server.port}/postgres\n", brokers)


@contextlib.contextmanager
def paused(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    others = descendants(pid)
    try:
        for other in others:
            os.kill(other, signal.SIGSTOP)
        yield
    finally:
        for each in (*others, pid):
            os.kill(each, signal.SIGCONT)


def test_deploy_that_adds_a_task_and_a_parameter(
    start: Start, tmp_path: Path, stack: contextlib.ExitStack, report: Report
) -> None:
    def deploy(queue: Queue) -> tuple[int, int]:
        old = queue.start_worker("old", OLD_RELEASE)
        with queue.traffic(), queue.traffic("added", 0.1), queue.traffic("report", 0.1, format="csv"):
            time.sleep(runs(8))  # The web processes are deployed first.
            if isinstance(queue, Fastcore):
                eventually(lambda: queue.metric('fastcore_worker_jobs_total{outcome="released"}'), "requeued jobs")
            queue.send("work", seconds=runs(12))
            queue.start_worker("new", NEW_RELEASE)
            time.sleep(runs(8))
            old.terminate()
            assert old.wait(2 * SECONDS) == 0
        counts = queue.recover("deploy", report)
        return counts.failed, counts.lost

    control = deploy(Celery(tmp_path, stack))
    assert deploy(ours := start()) == (0, 0) <= control
    assert "for another release to run: unknown task 'added'" in ours.log
    assert "unexpected keyword argument 'format'" in ours.log and "ERROR" not in ours.log


def test_database_that_pauses_for_less_than_the_timeout_of_producers(
    postgres: PostgresServer, start: Start, tmp_path: Path, stack: contextlib.ExitStack, report: Report
) -> None:
    def pause(queue: Queue, pid: int) -> tuple[int, int]:
        queue.start_worker()
        with queue.traffic():
            time.sleep(runs(8))
            queue.send("work", seconds=1)
            queue.wait_for(queue.send("work"))
            with paused(pid):
                time.sleep(6)
            time.sleep(runs(8))
        counts = queue.recover("database pauses for 6 s", report)
        return counts.failed, counts.lost

    celery = Celery(tmp_path, stack)
    ours = on_postgres(postgres, start)
    assert pause(ours, postgres.process.pid) == (0, 0) <= pause(celery, celery.redis.process.pid)
    assert "it or its database may have stalled" in ours.log


def test_database_that_pauses_for_longer_fails_only_the_calls_that_time_out(
    postgres: PostgresServer, start: Start, report: Report
) -> None:
    """Celery's producers have no timeout, so they would wait instead of failing."""
    ours = on_postgres(postgres, start)
    ours.start_worker()
    with ours.traffic():
        time.sleep(runs(8))
        ours.send("work", seconds=1)
        ours.wait_for(ours.send("work"))
        began = time.monotonic()
        with paused(postgres.process.pid):
            time.sleep(runs(40) + 5)
        seconds = time.monotonic() - began
    counts = ours.recover(f"database pauses for {seconds:.0f} s", report)
    assert counts.lost == 0 and counts.failed <= seconds / ours.client.timeout
    assert "database" in ours.broker.log_text() and "may have stalled" in ours.log


def test_frozen_broker_under_traffic(postgres: PostgresServer, start: Start, report: Report) -> None:
    ours = on_postgres(postgres, start, brokers=2)
    ours.start_worker()
    with ours.traffic():
        time.sleep(runs(8))
        ours.send("work", seconds=1)  # The frozen broker has leased this job, and another must record its end.
        ours.wait_for(ours.send("work"))
        began = time.monotonic()
        with paused(ours.broker.process.pid):
            time.sleep(20)  # This exceeds the workers' heartbeat timeout.
        time.sleep(runs(20))  # The broker returns, and executes the requests that it had received.
        pause = ours.longest_pause(began)
    counts = ours.recover(f"frozen broker, jobs pause for {pause:.1f} s", report)
    assert (counts.failed, counts.lost) == (0, 0) and pause <= FAILOVER_SECONDS
    assert counts.duplicated <= 1, "only the job whose enqueue call was resent may run twice"
    assert f"failing over from the broker at tcp://127.0.0.1:{ours.broker.port} " in ours.log


def test_frozen_leader_with_idle_workers(postgres: PostgresServer, start: Start, report: Report) -> None:
    """The workers only wait for jobs, and only a new leader can import a job that is enqueued in SQL."""
    ours = on_postgres(postgres, start, brokers=2)
    ours.start_worker()
    eventually(ours.is_idle, "the worker to become idle")
    began = time.monotonic()
    with paused(ours.broker.process.pid), psycopg.connect(postgres.dsn, autocommit=True) as database:
        database.execute("SELECT fastcore.push(ARRAY[%s])", ['{"jid":"from-sql","jobtype":"work","args":[-1]}'])
        pause = eventually(lambda: dict(ours.finished()).get(-1), "the job", 3 * SECONDS) - began
    counts = ours.recover(f"frozen leader, jobs pause for {pause:.1f} s", report)
    assert (counts.failed, counts.lost, counts.duplicated) == (0, 0, 0) and pause <= FAILOVER_SECONDS


def test_long_transaction_that_holds_a_snapshot(postgres: PostgresServer, start: Start, report: Report) -> None:
    ours = on_postgres(postgres, start)
    ours.start_worker()
    with ours.traffic(), psycopg.connect(postgres.dsn) as backup:
        backup.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        backup.execute("SELECT count(*) FROM fastcore.jobs")
        ours.fill("default", MILLION // 20)
        ours.wait_for(ours.send("work"))
        time.sleep(runs(20))
    counts = ours.recover("long transaction", report)
    assert (counts.failed, counts.lost) == (0, 0)
    assert ours.metric("fastcore_tasks_done_jobs_total") == MILLION // 20 + counts.acknowledged


def test_restart_reload_and_purge_with_a_million_waiting_jobs(start: Start, report: Report) -> None:
    ours = start()
    ours.start_worker()
    with ours.traffic():
        ours.fill("backlog", MILLION)
        ours.broker.process.send_signal(signal.SIGHUP)
        ours.broker.wait_log("reload complete")
        ours.wait_for(ours.send("work"))
        ours.broker.stop()
        ours.broker.start()
        assert ours.metric('fastcore_tasks_queue_jobs{queue="backlog"') == MILLION
        ours.broker.request("DELETE", "/queues/backlog")
        eventually(lambda: not ours.metric('fastcore_tasks_queue_jobs{queue="backlog"'), "the purge", 5 * SECONDS)
    counts = ours.recover(f"{MILLION:,} waiting jobs", report)
    assert (counts.failed, counts.lost) == (0, 0)


def test_jobs_that_leak_memory(start: Start, tmp_path: Path, stack: contextlib.ExitStack, report: Report) -> None:
    """Neither queue has a memory limit by default, so each gets one of 150 MB."""

    def leak(queue: Queue) -> tuple[int, int, float]:
        worker = queue.start_worker(max_megabytes=150)
        with queue.traffic(), queue.traffic("leak", 0.05):
            peak = sample(runs(20), lambda: max(resident_megabytes(worker.pid)))
        counts = queue.recover(f"leaking jobs, peak {peak} MB", report)
        return counts.failed, counts.lost, peak

    control = leak(Celery(tmp_path, stack))
    failed, lost, peak = leak(ours := start())
    assert (failed, lost) == (0, 0) <= control[:2] and peak <= 150 + 15, "the last job may exceed the limit"
    assert "exited: exceeded --max-memory" in ours.log and ours.metric("fastcore_worker_child_exits_total")


def test_memory_levels_off_while_a_million_jobs_finish(start: Start, report: Report) -> None:
    ours = start()
    worker = ours.start_worker()
    megabytes = []
    with ours.traffic():
        for _ in range(20):
            ours.fill("default", MILLION // 20)
            ours.wait_for(ours.send("work"))
            megabytes.append(sum(resident_megabytes(worker.pid) + resident_megabytes(ours.broker.process.pid)))
    counts = ours.recover(f"{MILLION:,} finished jobs", report)
    assert (counts.failed, counts.lost) == (0, 0)
    assert ours.metric("fastcore_tasks_done_jobs_total") == MILLION + counts.acknowledged
    assert max(megabytes[10:]) <= 1.25 * max(megabytes[:10]), megabytes


def test_producers_that_outpace_the_workers_and_then_stop(
    start: Start, tmp_path: Path, stack: contextlib.ExitStack, report: Report
) -> None:
    def overload(queue: Queue) -> tuple[int, int]:
        queue.start_worker()
        with queue.traffic(seconds=0.12):  # This is three times what two processes can run.
            time.sleep(runs(12))
            if isinstance(queue, Fastcore):
                eventually(lambda: queue.metric("fastcore_tasks_queue_oldest_seconds") > 1, "the wait to show")
                eventually(lambda: queue.metric("fastcore_tasks_wanted_slots") > 2, "the demand to show")
        counts = queue.recover("overload", report)
        return counts.failed, counts.lost

    assert overload(start()) == (0, 0) <= overload(Celery(tmp_path, stack))
