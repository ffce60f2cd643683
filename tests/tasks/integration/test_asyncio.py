"""The asyncio client against real brokers on both stores: waiting, cancellation, event loops, forks and limits."""

import asyncio
import gc
import json
import os
import threading
import urllib.error
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from asgiref.sync import async_to_sync

from fastcore_client import (
    App,
    BulkEnqueueError,
    JobFailedError,
    RejectedError,
    Task,
    TooLargeError,
    chain,
    chord,
    current,
)
from fastcore_client._internal.execution import execute_async
from fastcore_client.client import Client
from fastcore_client.outcome import Done
from fastcore_client.testing import work
from tests.support.forks import run_in_child
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import SECONDS
from tests.tasks.support.broker_process import BrokerProcess

pytestmark = pytest.mark.filterwarnings("error", "ignore:.*fork:DeprecationWarning")


@pytest.fixture(scope="module", params=["embedded", "postgres"])
def broker(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    server = PostgresServer() if request.param == "postgres" else None
    settings = "" if server is None else f"store: postgresql://tester@127.0.0.1:{server.port}/postgres\n"
    process = BrokerProcess(tmp_path_factory.mktemp("asyncio") / "data", settings)
    yield process
    process.stop()
    if server is not None:
        server.close()


@pytest.fixture
def app(broker: BrokerProcess) -> Iterator[App]:
    app = App(f"tcp://127.0.0.1:{broker.port}", timeout=SECONDS)
    yield app
    app.broker.call("FLUSH")
    app.close()


@pytest.fixture
def worker(broker: BrokerProcess) -> Iterator[Client]:
    client = Client(f"tcp://127.0.0.1:{broker.port}", wid="asyncio-test", timeout=SECONDS)
    yield client
    client.bye()


@pytest.fixture
def echo(app: App) -> Task[..., Any]:
    return app.task(name="echo", track=True)(lambda value: value)


def open_sockets() -> int:
    return sum(path.resolve().name.startswith("socket:") for path in Path("/proc/self/fd").iterdir())


async def until_waiting(app: Any, count: int) -> None:
    """Return once the broker has been asked to watch `count` jobs for this event loop."""
    async with asyncio.timeout(SECONDS):
        while True:
            watcher = app.broker._watchers.get(asyncio.get_running_loop())
            if watcher is not None and len(watcher._waiters) == count and watcher._is_blocked:
                return
            await asyncio.sleep(0.005)


def test_every_operation_has_an_async_form(app: App, echo: Task[..., Any], worker: Client) -> None:
    async def main() -> None:
        later = [
            await echo.aenqueue_in(timedelta(hours=1), 0),
            await echo.aenqueue_at(datetime.now(UTC) + timedelta(hours=1), 0),
        ]
        assert [await handle.astate() for handle in later] == ["scheduled"] * 2
        with pytest.raises(TimeoutError, match="still scheduled"):
            await later[0].aget(timedelta(milliseconds=20))
        waiting = asyncio.create_task(later[0].aget())
        await until_waiting(app, 1)
        assert await later[0].acancel() == "cancelled"
        with pytest.raises(JobFailedError, match="cancelled"):
            await waiting

        handles = await echo.aenqueue_many([(1,), (2,)])
        handles += await app.aenqueue_many([chain(echo.job(3), echo.job(), echo.job())])
        results = asyncio.gather(handles.aget(SECONDS), handles[-1].aget(SECONDS))
        await until_waiting(app, 2)
        work(app, worker)
        assert list(await results) == [[1, 2, 3], 3]

        await app.aschedule("daily", echo.job(1), every=timedelta(days=1))
        assert [schedule["name"] for schedule in await app.broker.aschedules()] == ["daily"]
        await app.aunschedule("daily")
        await app.aclose()
        assert await app.broker.aschedules() == []

    asyncio.run(main())


def test_ids_and_names_that_differ_in_trailing_spaces_are_distinct(
    app: App, echo: Task[..., Any], worker: Client
) -> None:
    names = ["order", "order "]
    handles = [echo.options(id=name).enqueue(name) for name in names]
    work(app, worker)
    assert [handle.get(SECONDS) for handle in handles] == names
    for name in names:
        app.schedule(name, echo.job(1), every=timedelta(days=1))
    app.unschedule("order ")
    assert [schedule["name"] for schedule in app.broker.schedules()] == ["order"]
    app.unschedule("order")


def test_id_that_cannot_be_sent_is_unknown_and_injects_no_command(app: App, echo: Task[..., Any]) -> None:
    existing = echo.options(id="a").enqueue(1)
    for id in ("\r\nFLUSH", "a\nFLUSH", "a\r", "a\0", "a\ud800", "a" * 17_000_000):
        for handle in (app.handle(id), app.workflow(id)):
            assert (handle.state, handle.cancel()) == ("unknown", "unknown")
            with pytest.raises(JobFailedError, match="is unknown"):
                asyncio.run(handle.aget())
        assert app.workflow(id).steps() == []
        with pytest.raises(RejectedError, match="no such workflow"):
            app.workflow(id).resume()
        with pytest.raises(RejectedError, match="no such schedule"):
            app.unschedule(id)
    assert existing.state == "enqueued"


def test_async_task_reports_progress_without_a_thread(app: App, worker: Client) -> None:
    @app.task(track=True)
    async def report() -> None:
        handle = report.handle(current().id)
        await current().aprogress(40, "awaited")
        assert await handle.aprogress() == (40, "awaited")
        current().progress(100, "in the background")
        await asyncio.sleep(0)
        assert await handle.aprogress() == (100, "in the background")

    async def main() -> None:
        threads = threading.active_count()
        await report.aenqueue()
        outcome = await execute_async(app, worker.fetch(["default"])[0])
        assert isinstance(outcome, Done), outcome
        assert threading.active_count() <= threads

    asyncio.run(main())


@pytest.mark.parametrize("count", [250, pytest.param(1000, marks=pytest.mark.full)])
def test_waiters_use_no_threads_share_connections_and_do_not_block_an_enqueue(
    app: App, echo: Task[..., Any], worker: Client, count: int
) -> None:
    async def main() -> None:
        threads = threading.active_count()
        sockets = open_sockets()
        handles = await echo.aenqueue_many([(number,) for number in range(count)])
        results = asyncio.gather(*(handle.aget() for handle in handles))
        await until_waiting(app, count)
        await echo.options(queue="other").aenqueue(0)
        assert threading.active_count() <= threads and open_sockets() <= sockets + 3 and not results.done()
        work(app, worker)
        assert await asyncio.wait_for(results, SECONDS) == list(range(count))

    asyncio.run(main())


def test_concurrent_lookups_return_each_status_although_they_exceed_one_reply(app: App, worker: Client) -> None:
    make = app.task(name="make", track=True)(lambda number, size: [number, "x" * size])
    calls = [(number, 600_000 if number % 10 == 3 else 0) for number in range(50)]

    async def main() -> None:
        handles = await make.aenqueue_many(calls)
        others = [make.handle(jid) for jid in ("é", "nul\0", "none")]
        states = await asyncio.gather(*(handle.astate() for handle in [*handles[:2], *others, *handles[:2]]))
        assert states == ["enqueued"] * 2 + ["unknown"] * 3 + ["enqueued"] * 2
        waiting = asyncio.gather(*(handle.aget(SECONDS) for handle in handles))
        await until_waiting(app, len(handles))
        work(app, worker)
        expected = [[number, "x" * size] for number, size in calls]
        assert await waiting == expected
        assert await asyncio.gather(*(handle.aget(SECONDS) for handle in handles)) == expected

    asyncio.run(main())


def test_results_of_many_jobs_are_fetched_in_bulk(
    app: App, echo: Task[..., Any], worker: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    values = ["x" * 600_000] * 3 + list(range(210))  # They exceed the bytes and the jobs of one reply.
    handles = echo.enqueue_many([(value,) for value in values])
    handles += [chain(echo.job(1), echo.job()).enqueue(), echo.enqueue(2)]
    work(app, worker)
    assert asyncio.run(handles.aget(SECONDS)) == [*values, 1, 2]
    call = app.broker.call
    commands = []
    monkeypatch.setattr(app.broker, "call", lambda *request: commands.append(request[0]) or call(*request))
    assert handles.get(SECONDS) == [*values, 1, 2]
    assert len(commands) < 10
    monkeypatch.setattr("fastcore_client.handle.FIRST_STATUS_SECONDS", SECONDS)  # The machine may be busy.
    with pytest.raises(TimeoutError, match=r"workflow \S+ is still running"):
        chain(echo.job(1), echo.job()).enqueue().get(0)


def test_cancellation_at_any_await_does_not_mix_up_replies(app: App, echo: Task[..., Any], worker: Client) -> None:
    handles = echo.enqueue_many([(number,) for number in range(20)])
    work(app, worker)
    pending = echo.enqueue_in(3600, 0)

    async def cancel_after(iterations: int) -> None:
        doomed = [asyncio.create_task(call) for call in (handles[0].aget(), pending.aget(), echo.aenqueue_in(60, 0))]
        others = asyncio.gather(*(handle.aget() for handle in handles))
        for _ in range(iterations):
            await asyncio.sleep(0)
        for task in doomed:
            task.cancel()
        await asyncio.wait(doomed)
        assert await others == list(range(20))
        assert await pending.astate() == "scheduled"

    for iterations in (*range(12), 50, 500):
        asyncio.run(cancel_after(iterations))


def test_waiter_is_woken_after_other_waiters_for_the_job_gave_up(
    app: App, echo: Task[..., Any], worker: Client
) -> None:
    async def main() -> None:
        handle = await echo.aenqueue(1)
        for _ in range(2):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.02):
                    await handle.aget()
            assert asyncio.all_tasks() == {asyncio.current_task()}
        patient = asyncio.create_task(handle.aget(SECONDS))
        impatient = asyncio.create_task(handle.aget())
        await until_waiting(app, 1)
        impatient.cancel()
        work(app, worker)
        assert await patient == 1

    asyncio.run(main())


def test_connections_close_with_their_event_loop(app: App, echo: Task[..., Any]) -> None:
    async def use() -> None:
        with pytest.raises(TimeoutError):
            await (await echo.aenqueue(1)).aget(0.01)

    def use_bare_loop() -> None:
        loop = asyncio.new_event_loop()
        loop.run_until_complete(use())
        loop.close()

    gc.collect()
    sockets = open_sockets()
    for run in (lambda: asyncio.run(use()), async_to_sync(use), use_bare_loop):
        with ThreadPoolExecutor(3) as threads:
            for future in [threads.submit(run) for _ in range(6)]:
                future.result()
    asyncio.run(use())
    assert open_sockets() <= sockets + 3
    gc.collect()
    assert open_sockets() <= sockets


def test_forked_child_does_not_disturb_the_parents_event_loop(app: App, echo: Task[..., Any], worker: Client) -> None:
    async def main() -> None:
        handle = await echo.aenqueue("parent")
        waiting = asyncio.create_task(handle.aget(SECONDS))
        await until_waiting(app, 1)

        def child() -> None:
            asyncio.run(echo.options(id="child", queue="other").aenqueue(os.getpid()))
            app.close()

        assert run_in_child(child) == 0
        assert await echo.handle("child").astate() == "enqueued"
        work(app, worker)
        assert await waiting == "parent"

    asyncio.run(main())


@pytest.mark.full
def test_waiters_survive_a_broker_restart(app: App, echo: Task[..., Any], broker: BrokerProcess) -> None:
    async def main() -> None:
        handles = await echo.aenqueue_many([(number,) for number in range(20)])
        results = asyncio.gather(*(handle.aget(SECONDS) for handle in handles))
        await until_waiting(app, len(handles))
        broker.kill()
        await asyncio.to_thread(broker.start)
        with Client(f"tcp://127.0.0.1:{broker.port}", wid="after-restart") as worker:
            work(app, worker)
        assert await results == list(range(20))

    asyncio.run(main())


@pytest.mark.full
def test_waiters_notice_that_their_jobs_were_flushed(app: App, echo: Task[..., Any]) -> None:
    async def main() -> None:
        handles = await echo.aenqueue_many([(number,) for number in range(250)])
        results = asyncio.gather(*(handle.aget(SECONDS) for handle in handles), return_exceptions=True)
        await until_waiting(app, len(handles))
        await app.broker.acall("FLUSH")
        assert {type(result) for result in await results} == {JobFailedError}

    asyncio.run(main())


def test_watch_replies_when_a_job_ends_or_another_request_arrives(broker: BrokerProcess, app: App) -> None:
    with broker.connect() as watcher, broker.connect() as other:
        for jid in "abc":
            other.push(jid, custom={"track": 60})
        assert list(json.loads(watcher.call("WATCH", {"jids": ["a", "b", "c", "none"]}))) == ["none"]
        watcher.send("WATCH", {"wait": 30})
        other.call("CANCEL", "a")
        assert json.loads(watcher.read_reply())["a"]["state"] == "cancelled"
        watcher.send("WATCH", {"wait": 30})
        other.call("INFO")
        assert (watcher.call("UNWATCH", ["b"]), watcher.read_reply()) == (b"{}", "OK")
        other.call("CANCEL", "b c")  # No WATCH is pending, so the broker must remember this.
        assert list(json.loads(watcher.call("WATCH", {"wait": 30}))) == ["c"]


# --- limits ---


def test_oversized_job_is_rejected_on_every_path_without_closing_the_connection(
    app: Any, echo: Task[..., Any], broker: BrokerProcess
) -> None:
    large = "x" * (16 << 20)
    limit = r"at most 16777216 \(limits.line_bytes\)"
    echo.enqueue(0)
    connection = app.broker._connection
    for send in (
        lambda: echo.enqueue(large),
        lambda: asyncio.run(echo.aenqueue(large)),
        lambda: app.schedule("large", echo.job(large), every=60),
    ):
        with pytest.raises(TooLargeError, match=limit):
            send()
    with pytest.raises(BulkEnqueueError, match=f"1 of 3 jobs.*{limit}"):
        echo.enqueue_many([(1,), (large,), (2,)])
    with pytest.raises(RejectedError, match="line break"):
        app.broker.call("TRACK", b"GET a\nFLUSH")
    assert app.broker._connection is connection and connection.error is None
    with pytest.raises(urllib.error.HTTPError) as caught:
        broker.request("POST", "/jobs", {"jobtype": "t", "args": [large]})
    with caught.value as response:
        assert "(limits.line_bytes)" in response.read().decode()
    assert len(json.loads(app.broker.call("INFO"))["faktory"]["queues"]) == 1


def test_result_of_several_megabytes_is_returned_and_a_larger_one_names_the_limit(app: App, worker: Client) -> None:
    make = app.task(name="make", track=True)(lambda size: "x" * size)
    measure = app.task(name="measure", track=True)(lambda text: len(text))
    large = make.enqueue(2_000_000)
    passed_on = chain(make.job(5_000_000), measure.job()).enqueue()
    work(app, worker, batch_size=1)
    assert len(asyncio.run(large.aget(SECONDS))) == 2_000_000 and passed_on.get(SECONDS) == 5_000_000
    too_large = make.enqueue(5_500_000)
    work(app, worker)
    with pytest.raises(JobFailedError, match=r"at most 5242880 \(limits.result_bytes\)"):
        too_large.get(SECONDS)


@pytest.mark.full
@pytest.mark.parametrize("broker", ["embedded"], indirect=True)
def test_chord_whose_results_exceed_one_write_does_not_harm_the_broker(
    app: App, worker: Client, broker: BrokerProcess
) -> None:
    make = app.task(name="make", track=True)(lambda size: "x" * size)
    handle = chord([make.job(5_000_000)] * 4, app.task(name="count", track=True)(lambda texts: 0).job()).enqueue()
    work(app, worker, batch_size=1)
    with pytest.raises(JobFailedError, match="results of a group must have at most 16777216 bytes"):
        handle.get(SECONDS)
    assert make.enqueue(1).created


def test_lease_may_last_longer_than_a_day(app: App, echo: Task[..., Any], worker: Client) -> None:
    # Without `custom`, the embedded store parses the job in C.
    for task in (echo, app.task(name="plain")(print)):
        handle = task.options(timeout=30 * 86_400).enqueue(1)
        worker.fetch(["default"])
        status = json.loads(worker.call("TRACK", b"GET " + handle.id.encode()) or b"")
        lease = datetime.fromisoformat(status["reserve_until"]) - datetime.fromisoformat(status["started_at"])
        assert lease == timedelta(days=30)
