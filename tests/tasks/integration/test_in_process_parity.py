"""The test broker and eager mode give the same results as a real broker with a real worker."""

import asyncio
import re
import time
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import pytest

from fastcore_client import App, Handle, JobFailedError, SerializationError, TasksError, chain, chord, group
from fastcore_client.client import Client
from fastcore_services.tasks.testing import Broker
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS
from tests.tasks.support import parity_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import run_broker
from tests.tasks.support.worker_process import WorkerProcess

broker = pytest.fixture(scope="module")(run_broker)


@pytest.fixture(scope="module")
def client(broker: BrokerProcess, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    worker = WorkerProcess(
        broker.port,
        tmp_path_factory.mktemp("parity") / "ran",
        "--concurrency=1",
        *(f"--queue={queue}" for queue in jobs.QUEUES),
        app=f"{jobs.__name__}:app",
        before=f"import sys; sys.path.insert(0, {str(ROOT)!r})",
    )
    with Client(f"tcp://127.0.0.1:{broker.port}") as client:
        with jobs.app.using(client):
            jobs.echo.enqueue("the worker has started").get(SECONDS)
        yield client
    worker.end()


@pytest.fixture
def task_app() -> App:
    return jobs.app


def result(handle: Handle[Any]) -> Any:
    try:
        return handle.get(SECONDS)
    except JobFailedError as error:
        return handle.state, error.errtype, without_sizes(error)


def rejection(enqueue: Callable[[], object]) -> tuple[str, str]:
    with pytest.raises((TasksError, SerializationError)) as caught:
        enqueue()
    return type(caught.value).__name__, without_sizes(caught.value)


def without_sizes(error: Exception) -> str:
    """Return an error's message without the job ids and actual sizes, which differ between runs."""
    return re.sub(r"[0-9a-f-]{36}|(?<=has )\d+(?= bytes)|(?<=of )\d+(?= bytes)", "_", str(error))


def serialization() -> Any:
    handles = jobs.types.enqueue(date(2027, 1, 1), (Decimal(1),)), jobs.unserializable.enqueue()
    return *map(result, handles), rejection(lambda: jobs.echo.enqueue(object()))


def retries() -> Any:
    return [result(jobs.flaky.enqueue(failures)) for failures in range(4)], result(jobs.snooze_once.enqueue())


def permanent_failures() -> Any:
    return [result(jobs.give_up.options(backoff=0.01).enqueue(how)) for how in ("discard", "retry", "exit")]


def delays_and_limits() -> Any:
    limited = jobs.echo.options(rate="1 per 0.05 s", concurrency=1).enqueue_many([(1,), (2,), (3,)])
    expired = jobs.echo.options(expires=datetime(2020, 1, 1, tzinfo=UTC)).enqueue(1)
    return result(jobs.echo.enqueue_in(0.05, "late")), limited.get(SECONDS), result(expired)


def queue_chosen_at_enqueue() -> Any:
    foreign = jobs.app.external_task("foreign", queue="go", track=True).enqueue()
    return result(jobs.echo.options(queue="other").enqueue(1)), foreign.state, foreign.cancel(), foreign.state


def duplicates() -> Any:
    unique = jobs.echo.options(unique_for=60, unique_until="end")
    once = jobs.echo.options(id="once", dedupe_for=60)
    dead = jobs.give_up.options(id="dead")
    first = [result(handle) for handle in (unique.enqueue(1), once.enqueue(1), dead.enqueue("discard"))]
    return first, rejection(lambda: unique.enqueue(1)), once.enqueue(2).created, rejection(lambda: dead.enqueue(""))


def invalid_jobs() -> Any:
    invalid = [jobs.echo.options(custom=custom) for custom in ({"priority": 999}, {"unique_for": "long"})]
    return [rejection(lambda task=task: task.enqueue(1)) for task in invalid]


def large_jobs() -> Any:
    return len(result(jobs.echo.enqueue("x" * 2_000_000))), rejection(lambda: jobs.echo.enqueue("x" * 17_000_000))


def large_results() -> Any:
    return [str(result(jobs.text.enqueue(length)))[:500] for length in (5_000_000, 5_500_000, 7_000_000)]


def job_enqueued_by_a_job() -> Any:
    child, state = result(jobs.spawn.options(concurrency=1).enqueue())
    return state in ("enqueued", "working"), result(jobs.echo.handle(child))


def workflows() -> Any:
    doubles = group(*(jobs.double.job(number) for number in range(3)))
    return (
        result(chain(jobs.echo.job(1), jobs.double.job(), jobs.double.options(queue="other").job()).enqueue()),
        result(chord(doubles, jobs.total.job()).enqueue()),
        result(chain(jobs.give_up.job("discard"), jobs.echo.job()).enqueue()),
    )


def workflow_callbacks_and_resumption() -> Any:
    failing = group(jobs.echo.job(1), jobs.give_up.job("discard")) | jobs.total.job()
    handle = failing.on_error(jobs.echo.job()).enqueue()
    result(handle)
    failure = jobs.app.handle(handle.steps()[-1].id).get(SECONDS)
    steps = [(step.task, step.state, step.errtype) for step in handle.steps()]
    unneeded = jobs.echo.job(1).on_error(jobs.echo.job()).enqueue()
    complete = chord([jobs.echo.job(1)], jobs.total.job(), complete=jobs.echo.job("end")).enqueue()
    return (
        (steps, handle.state, failure["jobtype"], failure["errtype"], failure.keys(), handle.resume(), result(handle)),
        (result(unneeded), [step.state for step in unneeded.steps()], unneeded.progress, unneeded.cancel()),
        (result(complete), jobs.app.handle(complete.steps()[1].id).get(SECONDS)),
    )


def time_limits() -> Any:
    return [result(handle) for handle in (jobs.hang.enqueue(True), jobs.hang.enqueue(False), jobs.hang_async.enqueue())]


def cancellation_while_running() -> Any:
    return result(jobs.cancel_itself.enqueue())


def async_caller() -> Any:
    async def call(task: Any, value: int) -> Any:
        return await (await task.aenqueue(value)).aget(SECONDS)

    async def program() -> Any:
        concurrent = await asyncio.gather(*(call(task, n) for n in range(10) for task in (jobs.echo, jobs.double)))
        return concurrent, result(jobs.double.enqueue(1)), result(jobs.echo.enqueue(1))

    return asyncio.run(program())


@pytest.mark.parametrize(
    "scenario",
    [
        serialization,
        retries,
        permanent_failures,
        delays_and_limits,
        queue_chosen_at_enqueue,
        duplicates,
        invalid_jobs,
        pytest.param(large_results, marks=pytest.mark.full),
        large_jobs,
        job_enqueued_by_a_job,
        workflows,
        workflow_callbacks_and_resumption,
        time_limits,
        cancellation_while_running,
        async_caller,
    ],
)
def test_in_process_brokers_match_a_real_broker_and_worker(
    scenario: Callable[[], Any], client: Client, task_broker: Broker
) -> None:
    simulated = scenario()
    with jobs.app.using(client, time.time):
        real = scenario()
    assert simulated == real
    if scenario not in (invalid_jobs, large_results):  # Eager mode leaves these checks to the broker.
        with jobs.app.eager(raises=False):
            assert scenario() == real
