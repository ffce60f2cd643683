"""What is particular to eager mode: errors, skipped waits, loops, threads, event loops and long-lived use."""

import asyncio
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any

import anyio.from_thread
import pytest
from fastapi import FastAPI

from fastcore_client import App, JobFailedError, NotUniqueError, Retry, Snooze, SoftTimeLimitError, chain, current
from fastcore_client.testing import eager
from fastcore_services.tasks.testing import Broker
from tests.support.waiting import SECONDS


@pytest.fixture
def app() -> App:
    return App("tcp://127.0.0.1:1")  # A closed port.


@pytest.mark.parametrize(
    ("options", "raises", "attempts"),
    [({}, True, 1), ({"retry": 2}, True, 3), ({}, False, 26), ({"retry": 0}, False, 1)],
)
def test_failing_job_is_retried_as_configured_and_raises_its_last_error(
    app: App, options: Any, raises: bool, attempts: int
) -> None:
    @app.task(track=True, id="job", **options)
    def broken() -> None:
        raise KeyError(current().attempt)

    with app.eager(raises=raises) as broker:
        with pytest.raises(KeyError if raises else JobFailedError, match=f"{attempts}$"):
            broken.enqueue().get()
        assert broken.handle("job").state == "dead" and len(broker.jobs) == 1


def test_error_of_a_nested_job_is_raised_after_the_other_jobs_have_run(app: App) -> None:
    ran = []
    child = app.task(name="child")(lambda n: ran.append(1 / n))

    @app.task
    def parent() -> None:
        child.enqueue_many([(0,), (1,)])
        ran.append("parent")

    with app.eager(), pytest.raises(ZeroDivisionError):
        parent.enqueue()
    assert ran == ["parent", 1]


def test_rejection_inside_a_task_is_not_taken_for_that_of_the_enqueued_job(app: App) -> None:
    @app.task
    def again() -> None:
        again.options(id=current().id).enqueue()

    with app.eager(), pytest.raises(JobFailedError, match="IdInUseError"):
        again.enqueue()


def test_delayed_jobs_run_last_and_in_order_of_their_start_times(app: App) -> None:
    ran: list[int] = []
    record = app.task(name="record")(lambda delay: ran.append(delay))
    with app.eager():
        app.task(name="parent")(lambda: [record.enqueue_in(delay, delay) for delay in (7200, 3600, 0)]).enqueue()
    assert ran == [0, 3600, 7200]


def test_skipped_waits_expire_nothing(app: App) -> None:
    echo = app.task(name="echo", track=True)(lambda value: value)
    with app.eager():
        unique = echo.options(unique_for=60, unique_until="end")
        first = unique.enqueue(1)
        assert echo.enqueue_in(86_400, 2).state == "success"
        assert [h.state for h in echo.options(rate="1/day").enqueue_many([(1,), (2,), (3,)])] == ["success"] * 3
        assert first.get() == 1 and echo.options(expires=datetime.now(UTC) + timedelta(hours=1)).enqueue(3).get() == 3
        with pytest.raises(NotUniqueError):
            unique.enqueue(1)


@pytest.mark.parametrize("loop", ["snooze", "retry", "delay", "recurse"])
def test_endless_loop_is_stopped(app: App, loop: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(eager, "GENERATIONS_MAX", 300)
    runs = []

    @app.task(retry=1000)
    def again() -> None:
        runs.append(1)
        if loop in ("snooze", "retry"):
            raise Snooze(0) if loop == "snooze" else Retry(in_=60)
        again.enqueue_in(60) if loop == "delay" else again.enqueue()

    with app.eager(), pytest.raises(RuntimeError, match="giving up on task"):
        again.enqueue()
    assert len(runs) == (300 if loop == "recurse" else 100)


def test_schedules_are_accepted_and_do_not_fire(app: App) -> None:
    with app.eager() as broker:
        app.schedule("tick", app.task(name="tick")(lambda: None), every=1)
        app.task(name="other")(lambda: None).enqueue()
    assert [job.jobtype for job in broker.jobs] == ["other"]


def test_recorded_jobs_run_on_request_and_cannot_be_awaited_before(app: App) -> None:
    add = app.task(name="add", track=True)(lambda a, b=1: a + b)
    with app.eager(run=False) as broker:
        handle = chain(add.job(1), add.job()).enqueue(in_=60)
        with pytest.raises(RuntimeError, match="would never finish"):
            handle.get()
        assert broker.run_until_idle() == 2 and handle.get() == 3
        assert [job.args for job in broker.jobs] == [[1], [2]]


def test_each_thread_runs_its_own_jobs_and_gets_its_own_errors(app: App) -> None:
    barrier = threading.Barrier(4, timeout=SECONDS)

    @app.task
    def child(thread: int) -> None:
        raise KeyError(thread, threading.get_ident())

    @app.task
    def parent() -> None:
        child.enqueue_in(1, threading.get_ident())
        barrier.wait()

    def request(_: int) -> bool:
        with pytest.raises(KeyError) as caught:
            parent.enqueue()
        return caught.value.args == (threading.get_ident(),) * 2

    with app.eager(), ThreadPoolExecutor(4) as threads:
        assert all(threads.map(request, range(4)))


@pytest.mark.full
def test_history_and_store_stay_small_in_long_lived_use(app: App, monkeypatch: pytest.MonkeyPatch) -> None:
    def resident_bytes() -> int:
        with open("/proc/self/statm") as statm:  # noqa: PTH123
            return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    monkeypatch.setattr(eager, "HISTORY_BYTES_MAX", 1 << 20)
    task = app.task(name="t")(lambda text: None)
    text = os.urandom(50_000).hex()
    with app.eager() as broker:
        before = resident_bytes()
        for _ in range(3000):
            last = task.enqueue(text)
        assert resident_bytes() - before < 150 << 20
    assert len(broker.jobs) == 10 and broker.jobs[-1].jid == last.id


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_eager_mode_works_in_a_forked_process(app: App) -> None:
    task = app.task(name="pid", track=True)(os.getpid)
    with app.eager():
        task.enqueue()
        if (pid := os.fork()) == 0:
            try:
                os._exit(task.enqueue().get() != os.getpid())
            finally:
                os._exit(2)
    assert os.waitpid(pid, 0)[1] == 0


@pytest.mark.parametrize("mode", [App.eager, Broker])
class TestBothBrokers:
    def test_task_registered_later_runs_in_its_queue(self, app: App, mode: Any) -> None:
        with mode(app):
            assert app.task(name="late", queue="new", track=True)(lambda: 1).enqueue().get() == 1

    def test_tasks_can_wait_for_each_other_in_every_combination(self, app: App, mode: Any) -> None:
        @app.task(track=True)
        def sync(path: list[str]) -> int:
            return 1 + tasks[path[0]].enqueue_in(5, path[1:]).get() if path else 0

        @app.task(track=True)
        async def awaiting(path: list[str]) -> int:
            return 1 + await (await tasks[path[0]].aenqueue(path[1:])).aget() if path else 0

        @app.task(track=True)
        async def blocking(path: list[str]) -> int:
            return sync(path)

        @app.task(track=True)
        def threaded(path: list[str]) -> int:
            with ThreadPoolExecutor(1) as thread:
                return thread.submit(lambda: 1 + tasks[path[0]].enqueue(path[1:]).get() if path else 0).result()

        tasks: dict[str, Any] = {"s": sync, "a": awaiting, "b": blocking, "t": threaded}
        with mode(app):
            assert sync.enqueue(list("ssaabbasbsba")).get() == 12
            assert sync.enqueue(list("ta")).get() == 2

    def test_time_limit_applies_outside_the_main_thread(self, app: App, mode: Any) -> None:
        @app.task(timeout=0.05, retry=0, track=True)
        def spin() -> None:
            while True:
                time.sleep(0.01)

        async def program() -> None:
            await (await spin.aenqueue()).aget()

        with mode(app), pytest.raises((JobFailedError, SoftTimeLimitError)) as caught:
            asyncio.run(program())
        assert "SoftTimeLimitError" in repr(caught.value)

    def test_fastapi_endpoints_run_sync_tasks_off_their_loop_and_async_tasks_on_it(self, app: App, mode: Any) -> None:
        api = FastAPI()
        seen = []

        @app.task(track=True)
        def sync() -> bool:
            return asyncio._get_running_loop() is None

        @app.task(track=True)
        async def on_loop() -> int:
            return id(asyncio.get_running_loop())

        @api.get("/async")
        async def async_endpoint() -> None:
            seen.append(await (await sync.aenqueue()).aget() and sync.enqueue().get())
            seen.append(await (await on_loop.aenqueue()).aget() == id(asyncio.get_running_loop()))

        @api.get("/sync")
        def sync_endpoint() -> None:
            seen.append(sync.enqueue().get() and bool(on_loop.enqueue().get()))

        async def ignore(*_: Any) -> Any: ...

        # TestClient serves requests in this way.
        with mode(app), anyio.from_thread.start_blocking_portal() as portal:
            for path in ("/async", "/sync"):
                scope = {"type": "http", "method": "GET", "path": path, "headers": [], "query_string": b""}
                portal.call(api, scope, ignore, ignore)
        assert seen == [True] * 3
