"""Job execution: outcomes, the job context, event loops and tracing."""

import asyncio
import json
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
from greenlet import GreenletExit

from fastcore_client import App, Discard, Retry, Snooze, UnavailableError, current
from fastcore_client._internal import eventloop
from fastcore_client._internal.execution import execute, execute_async
from fastcore_client.context import active_contexts
from fastcore_client.outcome import Done, Failed, Released
from fastcore_client.received_job import ReceivedJob

SECONDS = 20.0


@pytest.fixture
def app() -> Iterator[App]:
    yield App()
    eventloop.stop()


def received(name: str, *args: Any, **members: Any) -> ReceivedJob:
    """Build a job as FETCHB would return it."""
    custom = {"fencing_token": 7, **members.pop("custom", {})}
    job = {"jid": "j1", "jobtype": name, "args": args, "created_at": "2026-01-01T00:00:00.000Z", "custom": custom}
    return msgspec.json.decode(json.dumps({**job, **members}), type=ReceivedJob)


def to_wire(outcome: Any) -> dict[str, Any]:
    """Return an outcome as it appears in REPORT."""
    return dict(json.loads(msgspec.json.encode(outcome)))


# --- outcomes ---


def test_result_is_sent_to_the_broker_only_with_result_tracking_or_in_a_workflow(app: App) -> None:
    @app.task(name="add")
    def add(a: int, b: int) -> int:
        return a + b

    assert to_wire(execute(app, received("add", 1, 2))) == {"jid": "j1", "token": 7}
    for custom in ({"track": 60}, {"workflow_id": "w"}):
        assert to_wire(execute(app, received("add", 1, 2, custom=custom))) == {"jid": "j1", "token": 7, "result": 3}


def test_unserializable_result_fails_the_job_permanently_if_the_result_must_be_stored(app: App) -> None:
    app.task(name="thing")(object)
    assert isinstance(execute(app, received("thing")), Done)
    outcome = execute(app, received("thing", custom={"track": 60}))
    assert isinstance(outcome, Failed) and outcome.final and "the task succeeded, but" in outcome.message


def test_failure_has_truncated_traceback_without_sdk_frames(app: App) -> None:
    @app.task(name="outer")
    def outer(text: str) -> None:
        try:
            int(text)
        except ValueError as error:
            raise KeyError("n" * 5000) from error

    outcome = execute(app, received("outer", "x"))
    assert isinstance(outcome, Failed)
    assert (outcome.errtype, len(outcome.message), outcome.token, outcome.final) == ("KeyError", 1000, 7, False)
    trace = "\n".join(outcome.backtrace)
    assert "invalid literal for int()" in trace and "in outer" in trace
    assert "fastcore_client" not in trace and all(len(line) <= 1000 for line in outcome.backtrace)

    @app.task(name="deep")
    def deep(n: int) -> None:
        if n == 0:
            raise TimeoutError("at the bottom")
        (deep if n % 2 else deep.function)(n - 1)

    outcome = execute(app, received("deep", 100))
    assert isinstance(outcome, Failed)
    assert len(outcome.backtrace) == 50 and outcome.backtrace[-1] == "TimeoutError: at the bottom"


def test_exception_with_broken_message_is_still_reported(app: App, caplog: pytest.LogCaptureFixture) -> None:
    # pytest-xdist cannot transfer a captured traceback that contains an unpaired surrogate.
    caplog.set_level("CRITICAL", "fastcore.tasks.worker")

    class UnprintableError(Exception):
        def __str__(self) -> str:
            raise RuntimeError("no text")

    for error in (UnprintableError(), ValueError("half a pair: \ud800")):

        def task(error: Exception = error) -> None:
            raise error

        outcome = execute(app, received(app.task(name=type(error).__name__)(task).name))
        assert isinstance(outcome, Failed) and to_wire(outcome)["message"] in (
            "str() of the exception failed: RuntimeError('no text')",
            "half a pair: ?",
        )


def test_control_flow_exceptions_map_to_job_outcomes_and_exit_exceptions_propagate(app: App) -> None:
    def outcome_of(error: BaseException) -> Any:
        def task() -> None:
            raise error

        app.task(name="task")(task)
        outcome = execute(app, received("task"))
        app.tasks.clear()
        return outcome

    snoozed = outcome_of(Snooze(5))
    assert isinstance(snoozed, Released) and to_wire(snoozed) == {"jid": "j1", "token": 7, "delay": 5}
    retried = outcome_of(Retry("busy", in_=30))
    assert (retried.errtype, retried.message, retried.retry_in, retried.final) == ("Retry", "busy", 30, False)
    retry = Retry(in_=30)
    retry.__cause__ = OSError("no route")
    caused = outcome_of(retry)
    assert (caused.errtype, caused.message, caused.retry_in) == ("OSError", "no route", 30)
    discarded = outcome_of(Discard("no such user"))
    assert (discarded.errtype, discarded.message, discarded.final) == ("Discard", "no such user", True)
    assert outcome_of(asyncio.CancelledError()).errtype == "asyncio.exceptions.CancelledError"
    for exit_error in (KeyboardInterrupt(), SystemExit(1), GreenletExit()):
        with pytest.raises(type(exit_error)):
            outcome_of(exit_error)
    assert active_contexts == {}


def test_unknown_task_and_wrong_arguments_fail_job(app: App) -> None:
    @app.task(name="known")
    def known(a: int) -> None: ...

    unknown = execute(app, received("other"))
    assert isinstance(unknown, Failed) and not unknown.final  # Another worker may know the task.
    assert (
        unknown.errtype == "UnknownTaskError"
        and f"unknown task 'other'; registered tasks: {known.name}" in unknown.message
    )
    wrong = execute(app, received("known", 1, 2))
    assert isinstance(wrong, Failed) and wrong.errtype == "TypeError" and "known()" in wrong.message


# --- job context ---


def test_context_exposes_id_attempt_token_deadline_and_cancellation(app: App) -> None:
    seen: dict[str, Any] = {}

    @app.task(name="probe")
    def probe() -> None:
        context = current()
        seen.update(
            id=context.id,
            attempt=context.attempt,
            token=context.fencing_token,
            left=context.deadline - time.time(),
            cancelled=context.cancelled,
        )
        active_contexts["j1"].cancelled = True  # Simulate the worker delivering a cancellation.
        seen["later"] = current().cancelled

    execute(app, received("probe", reserve_for=90))
    assert 80 < seen.pop("left") <= 90
    assert seen == {"id": "j1", "attempt": 1, "token": 7, "cancelled": False, "later": True}
    execute(app, received("probe", failure={"retry_count": 1, "errtype": "E", "next_at": "x"}))
    assert seen["attempt"] == 3 and 1700 < seen["left"] <= 1800


def test_progress_reports_are_throttled_and_failing_to_send_them_does_not_fail_the_job(app: App) -> None:
    sent: list[dict[str, Any]] = []

    class Broker:
        def call(self, command: str, argument: bytes = b"") -> bytes | None:
            sent.append(json.loads(argument.removeprefix(b"SET ")))
            raise UnavailableError("unreachable")  # This must not fail the job.

    @app.task(name="rows")
    def rows() -> None:
        for row in range(101):
            current().progress(row, f"row {row}")

    with app.using(Broker()):
        assert isinstance(execute(app, received("rows")), Done)
    assert sent == [{"jid": "j1", "percent": number, "desc": f"row {number}"} for number in (0, 100)]


def test_reporting_job_progress_does_not_block_the_event_loop(app: App) -> None:
    replied = threading.Event()
    requested = threading.Event()
    task_continued = []

    class Broker:
        def call(self, command: str, argument: bytes = b"") -> bytes | None:
            requested.set()
            task_continued.append(replied.wait(SECONDS))
            return b"OK"

    @app.task(name="work")
    async def work() -> None:
        current().progress(50)
        while not requested.is_set():
            await asyncio.sleep(0.001)
        replied.set()

    with app.using(Broker()):
        assert isinstance(asyncio.run(execute_async(app, received("work"))), Done)
    assert task_continued == [True]


# --- event loops ---


def test_async_tasks_in_threads_share_one_event_loop(app: App) -> None:
    together = []

    @app.task(name="meet")
    async def meet() -> None:
        together.append((asyncio.get_running_loop(), current().id))
        while len(together) < 3:
            await asyncio.sleep(0.001)

    threads = [threading.Thread(target=execute, args=[app, received("meet", jid=f"j{number}")]) for number in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(SECONDS)
    assert {id for _, id in together} == {"j0", "j1", "j2"}
    assert len({loop for loop, _ in together}) == 1


GREENLETS = """
from gevent import monkey; monkey.patch_all()
import asyncio, threading, gevent
from fastcore_client import App
from fastcore_client import current
from fastcore_client._internal import eventloop
from fastcore_client._internal.execution import execute
from fastcore_client.received_job import ReceivedJob

app = App()
ids = set()

@app.task(name="meet")
async def meet():
    ids.add(current().id)
    while len(ids) < 3:
        await asyncio.sleep(0.001)

others = gevent.spawn(lambda: [gevent.sleep(0.001) for _ in range(5)])
runs = [gevent.spawn(execute, app, ReceivedJob(str(n), "meet", [])) for n in range(3)]
gevent.joinall([others, *runs], timeout=20, raise_error=True)
assert all(type(run.value).__name__ == "Done" for run in runs), [run.value for run in runs]
eventloop.stop()
print(sorted(ids))
"""


def test_async_tasks_run_concurrently_under_gevent() -> None:
    ran = subprocess.run(
        [sys.executable, "-c", GREENLETS],
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert ran.stdout == "['0', '1', '2']\n", ran.stderr


def test_async_jobs_have_separate_contexts_and_raise_cancelled_error_only_if_the_caller_cancels(app: App) -> None:
    @app.task(name="add")
    async def add(a: int, b: int) -> int:
        await asyncio.sleep(0)
        return a + b if current().id == f"j{a}" else -1

    @app.task(name="plain")
    def plain() -> int:
        return 5

    @app.task(name="times_out")
    async def times_out() -> None:
        await asyncio.wait_for(asyncio.Event().wait(), 0.001)

    @app.task(name="cancelled_inside")
    async def cancelled_inside() -> None:
        inner = asyncio.ensure_future(asyncio.Event().wait())
        inner.cancel()
        await inner

    @app.task(name="endless")
    async def endless() -> None:
        await asyncio.Event().wait()

    async def program() -> None:
        jobs = [received("add", n, 1, jid=f"j{n}", custom={"track": 1}) for n in range(50)]
        outcomes = await asyncio.gather(*(execute_async(app, job) for job in jobs))
        assert [to_wire(outcome)["result"] for outcome in outcomes] == list(range(1, 51))
        assert to_wire(await execute_async(app, received("plain", custom={"track": 1})))["result"] == 5
        assert (await execute_async(app, received("times_out"))).errtype == "TimeoutError"  # type: ignore[union-attr]
        outcome = await execute_async(app, received("cancelled_inside"))
        assert isinstance(outcome, Failed) and outcome.errtype.endswith("CancelledError")
        running = asyncio.create_task(execute_async(app, received("endless")))
        await asyncio.sleep(0)
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running

    asyncio.run(program())
    assert active_contexts == {}


# --- traces ---


WITHOUT_OPENTELEMETRY = """
import sys
from fastcore_client import App
app = App()

@app.task
def second(): pass

@app.task
def first(): second.enqueue()

from fastcore_client._internal.execution import execute
from fastcore_client.received_job import ReceivedJob
with app.eager() as broker:
    execute(app, ReceivedJob("1", first.name, [], custom={"traceparent": "00-%s-%s-01" % ("a" * 32, "b" * 16)}))
assert "opentelemetry" not in sys.modules and "pydantic" not in sys.modules
print(broker.jobs[0].custom["traceparent"])
"""


def test_traceparent_propagates_without_opentelemetry() -> None:
    ran = subprocess.run(
        [sys.executable, "-c", WITHOUT_OPENTELEMETRY],
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert ran.stdout == f"00-{'a' * 32}-{'b' * 16}-01\n", ran.stderr
