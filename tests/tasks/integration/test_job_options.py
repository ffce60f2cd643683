"""Every way to enqueue a job follows the one declaration of its options, `Custom`."""

import json
import urllib.error
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import psycopg
import pytest

from fastcore_client import App, RejectedError
from fastcore_client._shared.job_options import Custom
from fastcore_client.commands import Commands
from fastcore_client.options import OptionArgs, Options
from fastcore_services.tasks.store.postgres import PostgresStore
from tests.support.ports import free_ports
from tests.support.postgres_server import PostgresServer
from tests.tasks.support import rpc
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.option_values import samples

Push = Callable[[dict[str, Any]], str]
"""Enqueues a job, and returns the error or ""."""


@pytest.fixture(scope="module")
def grpc_port() -> int:
    return free_ports(1)[0]


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory, grpc_port: int) -> Iterator[BrokerProcess]:
    process = BrokerProcess(tmp_path_factory.mktemp("options") / "data", f"grpc: 127.0.0.1:{grpc_port}\n")
    yield process
    process.stop()


@pytest.fixture(scope="module")
def grpc_client(
    broker: BrokerProcess, grpc_port: int, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[rpc.Client]:
    generated: Path = rpc.generate(tmp_path_factory.mktemp("generated"))
    client = rpc.Client(generated, grpc_port)
    yield client
    client.close()


@pytest.fixture
def commands(broker: BrokerProcess) -> Iterator[Commands]:
    app = App(f"tcp://127.0.0.1:{broker.port}")
    app.broker.call("FLUSH")
    yield app.broker
    app.close()


def push_singly(commands: Commands, job: dict[str, Any]) -> str:
    try:
        commands.call("PUSH", msgspec.json.encode(job))
    except RejectedError as error:
        return str(error)
    return ""


@pytest.fixture
def with_push(commands: Commands) -> Push:
    return lambda job: push_singly(commands, job)


@pytest.fixture
def with_pushb(commands: Commands) -> Push:
    return lambda job: "".join(json.loads(commands.call("PUSHB", json.dumps([job]).encode()) or b"").values())


@pytest.fixture
def with_http(broker: BrokerProcess, commands: Commands) -> Push:
    def push(job: dict[str, Any]) -> str:
        try:
            broker.post("/jobs", job)
        except urllib.error.HTTPError as error:
            with error:
                return error.read().decode()
        return ""

    return push


@pytest.fixture
def with_grpc(grpc_client: rpc.Client, commands: Commands) -> Push:
    def push(job: dict[str, Any]) -> str:
        try:
            grpc_client.enqueue(job["jid"], queue=job["queue"], custom=json.dumps(job["custom"]).encode())
        except rpc.RpcError as error:
            return str(error)
        return ""

    return push


@pytest.fixture
def with_sql() -> Iterator[Push]:
    def push(job: dict[str, Any]) -> str:
        try:
            connection.execute("SELECT fastcore.push(%s)", [[json.dumps(job)]])
        except psycopg.DataError as error:
            return str(error.diag.message_primary)
        return ""

    server = PostgresServer()
    try:
        PostgresStore(server.dsn).close()
        with psycopg.connect(server.dsn, autocommit=True) as connection:
            yield push
    finally:
        server.close()


@pytest.fixture
def with_eager() -> Iterator[Push]:
    with App().eager() as eager:
        yield lambda job: push_singly(eager, job)


def test_each_option_has_right_and_wrong_samples() -> None:
    covered = {(sample.option, sample.is_valid) for sample in samples()}
    assert covered == {(option, is_valid) for option in Custom.__struct_fields__ for is_valid in (False, True)}


@pytest.mark.parametrize("way", ["push", "pushb", "http", "grpc", "sql", "eager"])
def test_wrong_value_of_each_option_is_refused_and_each_right_one_is_accepted(
    request: pytest.FixtureRequest, way: str
) -> None:
    push: Push = request.getfixturevalue(f"with_{way}")
    mistakes = []
    for number, (option, value, is_valid) in enumerate(samples()):
        # Each job has its own queue, so that none is equivalent to another.
        name = f"job{number}"
        error = push({"jid": name, "jobtype": "t", "args": [], "queue": name, "custom": {option: value}})
        is_accepted = not error or "no open batch" in error
        if is_accepted != is_valid or not (is_accepted or option in error):
            mistakes.append(f"{option} = {value!r:.100}: {error or 'accepted'}")
    assert mistakes == []


def test_sdk_sends_no_wrong_value_of_an_option_and_refuses_no_number_in_range() -> None:
    def is_sent(option: str, value: Any) -> bool:
        needed = {"unique_for": 60} if option.startswith("unique_") else {}
        try:
            custom = Options(**(needed | {option: value})).static_custom("t")
        except (TypeError, ValueError):
            return False
        assert push_singly(eager, {"jid": "a", "jobtype": "t", "args": [], "custom": custom}) == "", (option, value)
        return True

    for option, value, is_valid in samples():
        if option in Options.__struct_fields__ and not isinstance(value, dict):  # The SDK has classes for objects.
            with App().eager() as eager:
                assert is_sent(option, value) or not (is_valid and type(value) is int), (option, value)


def test_keyword_arguments_of_the_sdk_are_its_options() -> None:
    assert tuple(OptionArgs.__annotations__) == Options.__struct_fields__


def test_sdk_can_set_each_option() -> None:
    app = App()

    @app.task(priority=1, backoff=1, expires=60, concurrency=1, fairness_key="k", track=True, unique_for=60)
    def task(argument: int) -> None: ...

    with app.eager(run=False) as eager:
        task.enqueue(1)
        task.options(id="a", dedupe_for=60, unique_key="k", unique_until="end").enqueue(2)
        sent = {option for job in eager.jobs for option in job.custom}
    only_for_workflows = {"takes_result"}
    only_for_celery = {"notify"}
    assert set(Custom.__struct_fields__) - sent == only_for_workflows | only_for_celery


def test_grpc_job_has_a_field_for_each_option(grpc_client: rpc.Client, commands: Commands) -> None:
    minute = {"seconds": 60}
    grpc_client.enqueue(
        "a",
        priority=1,
        backoff={"fixed": minute},
        expires_at={"seconds": 2**32},
        unique={"window": minute, "key": "k"},
        limit={"key": "k", "concurrency": 1},
        track=minute,
        takes_result=True,
        dedupe_for=minute,
        fairness_key="k",
    )
    sent = json.loads(commands.call("TRACK", b"JOB a") or b"")["custom"].keys()
    only_in_custom = {"arg_names", "enqueue_token", "enqueue_token_ttl", "notify"}
    assert set(Custom.__struct_fields__) - sent <= only_in_custom
    assert sent - set(Custom.__struct_fields__) == {"fencing_token"}
