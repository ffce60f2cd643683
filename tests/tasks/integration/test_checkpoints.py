"""Steps of a job, whose results are stored so that later attempts skip them."""

import asyncio
import json
import zlib
from collections import Counter
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any

import pytest
from pydantic import SecretStr

from fastcore_client import App, Codec, JobFailedError, RejectedError, Retry, Snooze, SoftTimeLimitError, current
from fastcore_client._internal import checkpoints
from fastcore_client._internal.execution import execute
from fastcore_client._internal.operation import run
from fastcore_client.client import Client
from fastcore_client.outcome import Done
from fastcore_client.testing import work
from fastcore_services.tasks.testing import Broker
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import SECONDS
from tests.tasks.support.broker_process import BrokerProcess

CODECS = {
    "zip": Codec(
        lambda value: zlib.compress(json.dumps(value).encode()), lambda data: json.loads(zlib.decompress(data))
    )
}


@pytest.fixture(scope="module", params=["embedded", "postgres"])
def broker(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    server = PostgresServer() if request.param == "postgres" else None
    settings = "" if server is None else f"store: postgresql://tester@127.0.0.1:{server.port}/postgres\n"
    process = BrokerProcess(tmp_path_factory.mktemp("steps") / "data", settings)
    yield process
    process.stop()
    if server is not None:
        server.close()


@pytest.fixture
def app(broker: BrokerProcess) -> Iterator[App]:
    app = App(f"tcp://127.0.0.1:{broker.port}", timeout=SECONDS, codecs=CODECS)
    app.broker.call("FLUSH")
    yield app
    app.close()


@pytest.fixture
def worker(broker: BrokerProcess) -> Iterator[Client]:
    with Client(f"tcp://127.0.0.1:{broker.port}", wid="w", timeout=SECONDS) as client:
        yield client


def order_tasks(app: App, calls: Counter[str]) -> list[Any]:
    """Return a sync and an async task. Each is interrupted after its first step, and fails once in its second."""

    def effect(name: str) -> Any:
        calls[name] += 1
        if name == "ship" and calls[name] == 1:
            raise Retry
        return name, Decimal(calls[name])

    def pause_once() -> None:
        calls["attempts"] += 1
        if calls["attempts"] == 1:
            raise Snooze(0)

    @app.task(track=True)
    def order() -> Any:
        charged = current().step("charge", effect, "charge")
        pause_once()
        return charged, current().step("ship", effect, name="ship")

    @app.task(track=True)
    async def async_order() -> Any:
        charged = await current().astep("charge", asyncio.to_thread, effect, "charge")
        pause_once()
        return charged, await current().astep("ship", lambda: effect("ship"))

    return [order, async_order]


ORDER_RESULT = (("charge", Decimal(1)), ("ship", Decimal(2)))
ORDER_CALLS = {"charge": 1, "ship": 2, "attempts": 3}


@pytest.mark.parametrize("codec", [None, "zip"])
def test_retried_job_skips_its_finished_steps(app: App, worker: Client, codec: str | None) -> None:
    for task in order_tasks(app, calls := Counter[str]()):
        calls.clear()
        handle = task.options(codec=codec).enqueue()
        work(app, worker)
        assert (handle.get(SECONDS), calls) == (ORDER_RESULT, ORDER_CALLS)


@pytest.mark.parametrize("mode", [App.eager, Broker])
def test_steps_work_in_tests_and_outside_a_job(mode: Any) -> None:
    app = App()
    for task in order_tasks(app, calls := Counter[str]()):
        calls.clear()
        with mode(app):
            assert (task.enqueue().get(), calls) == (ORDER_RESULT, ORDER_CALLS)
    assert current().step("a", abs, -1) == asyncio.run(current().astep("a", asyncio.sleep, 0, 1)) == 1


@pytest.mark.parametrize("mode", [App.eager, Broker])
def test_timeout_after_a_step_uses_no_retry_in_tests(mode: Any) -> None:
    app = App()

    @app.task(track=True, retry=1)
    def slow() -> int:
        finished = len(current().job.checkpoints)
        if finished < 4:
            current().step(str(finished), int)
            raise SoftTimeLimitError
        return current().job.failures

    with mode(app):
        assert slow.enqueue().get() == 0


def test_step_that_is_cancelled_while_it_is_sent_is_not_called_again(
    app: App, worker: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    receipts = ["second", "first"]

    async def cancel_caller(*_: object) -> None:
        monkeypatch.undo()
        raise asyncio.CancelledError

    @app.task
    async def impatient() -> None:
        monkeypatch.setattr(app.broker, "acall", cancel_caller)
        with pytest.raises(asyncio.CancelledError):
            await current().astep("charge", receipts.pop)
        assert await current().astep("charge", receipts.pop) == "first"

    impatient.enqueue()
    [job] = worker.fetch(["default"])
    assert isinstance(execute(app, job), Done)
    stored = run(worker.job_op(job.jid))
    assert stored is not None
    assert [checkpoint.result for checkpoint in stored.checkpoints] == ["first"]


def test_attempt_that_has_lost_its_lease_stores_its_step_and_stops(app: App, worker: Client) -> None:
    ran: list[str] = []

    @app.task(track=True)
    def order() -> None:
        current().step("charge", ran.append, "charge")
        ran.append("ship")

    order.enqueue()
    [first] = worker.fetch(["default"])
    worker.bye()
    assert not isinstance(execute(app, first), Done)
    assert ran == ["charge"]
    work(app, worker)
    assert ran == ["charge", "ship"]


def test_steps_survive_the_loss_of_worker_and_broker_and_the_lost_attempt_can_add_none(
    app: App, broker: BrokerProcess, worker: Client
) -> None:
    ran: list[int] = []

    @app.task(track=True)
    async def parallel() -> list[None]:
        return await asyncio.gather(*(current().astep(f"part {n}", ran.append, n) for n in range(20)))

    handle = parallel.enqueue()
    [first] = worker.fetch(["default"])
    assert isinstance(execute(app, first), Done)  # The outcome is never reported.
    broker.kill()
    broker.start()
    worker.bye()
    [second] = worker.fetch(["default"], wait=SECONDS)
    with pytest.raises(RejectedError, match="lease has ended"):
        worker.call(
            "CHECKPOINT", json.dumps({"jid": first.jid, "token": first.token, "name": "a", "result": 1}).encode()
        )
    worker.report(done=[execute(app, second)])
    assert handle.get(SECONDS) == [None] * 20 and sorted(ran) == [*range(20)]


def test_api_shows_steps_without_secrets_and_a_dead_job_resumes_after_them(
    app: App, broker: BrokerProcess, worker: Client
) -> None:
    tokens = [SecretStr("hunter2")]

    @app.task(retry=0, track=True)
    def log_in() -> str:
        token = current().step("token", tokens.pop)
        return token.get_secret_value() if current().job.failure else str(1 / 0)

    handle = log_in.enqueue()
    work(app, worker)
    [step] = broker.get(f"/jobs/{handle.id}")["checkpoints"]
    assert (step["name"], step["result"]["value"]) == ("token", "$fastcore-secret:**********")
    broker.request("POST", f"/jobs/{handle.id}/retry")
    work(app, worker)
    assert handle.get(SECONDS) == "hunter2"
    assert broker.get(f"/history/{handle.id}")["checkpoints"] == [{"name": "token", "at": step["at"]}]


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (lambda: [current().step("a", int) for _ in range(2)], "'a' has already run in this attempt"),
        (lambda: [current().step(str(n), int) for n in range(11)], "at most 10 steps"),
        (lambda: current().step("a", lambda: [object()]), r"step 'a' cannot be stored: at result\[0\]"),
        (lambda: current().step("a", lambda: "x" * 17_000_000), "step 'a' cannot be stored: .*line_bytes"),
        (lambda: [current().step(str(n), lambda: "x" * 900_000) for n in range(5)], "step '4' .*4194304 bytes"),
        (lambda: current().step("a", asyncio.sleep, 0), "astep"),
    ],
    ids=["repeated name", "too many", "unsupported", "large", "large together", "async"],
)
def test_invalid_step_fails_the_job_without_repeating_its_effects(
    app: App, worker: Client, monkeypatch: pytest.MonkeyPatch, body: Callable[[], Any], message: str
) -> None:
    monkeypatch.setattr(checkpoints, "STEPS_MAX", 10)
    handle = app.task(name="t", track=True, backoff=0)(body).enqueue()
    assert work(app, worker) == 1
    with pytest.raises(JobFailedError, match=f"StepError: .*{message}"):
        handle.get(SECONDS)
