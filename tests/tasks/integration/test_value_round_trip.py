"""Arguments and results keep their values and types on the way through a real broker and a real worker."""

import base64
import json
import os
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import SecretStr

from fastcore_client import JobFailedError, chain, chord
from fastcore_client.client import Client
from tests.support.postgres_server import PostgresServer
from tests.support.short_runs import runs
from tests.support.waiting import SECONDS
from tests.tasks.support import typed_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.typed_jobs import describe
from tests.tasks.support.value_strategies import ANNOTATED_VALUES, VALUES
from tests.tasks.support.worker_process import WorkerProcess

RUNS = int(os.environ.get("FASTCORE_SOAK_RUNS", runs(40)))
CODECS = st.sampled_from([None, "msgpack"])


@pytest.fixture(scope="module", params=["embedded", pytest.param("postgres", marks=pytest.mark.full)])
def broker(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    store = ""
    if request.param == "postgres":
        database = PostgresServer()
        request.addfinalizer(database.close)
        store = f"store: postgresql://tester@127.0.0.1:{database.port}/postgres\n"
    process = BrokerProcess(tmp_path_factory.mktemp("values") / "data", store)
    yield process
    process.stop()


@pytest.fixture(scope="module", autouse=True)
def worker(broker: BrokerProcess, tmp_path_factory: pytest.TempPathFactory) -> Iterator[WorkerProcess]:
    ran = tmp_path_factory.mktemp("worker") / "ran"
    process = WorkerProcess(broker.port, ran, "--concurrency", "1", app=f"{jobs.__name__}:app")
    with Client(f"tcp://127.0.0.1:{broker.port}") as client, jobs.app.using(client):
        yield process
    process.stop()


def assert_round_trip(task: Any, value: Any, keyword: Any, codec: str | None) -> None:
    *returned, received = task.options(codec=codec, retry=0).enqueue(value, keyword=keyword).get(SECONDS)
    assert received == describe([value, keyword])
    assert describe(returned) == describe([value, keyword])


@settings(max_examples=RUNS)
@given(VALUES, VALUES, CODECS)
def test_unannotated_values_round_trip(value: Any, keyword: Any, codec: str | None) -> None:
    assert_round_trip(jobs.echo, value, keyword, codec)


@settings(max_examples=RUNS)
@given(ANNOTATED_VALUES, ANNOTATED_VALUES, CODECS)
def test_task_with_type_annotations_receives_and_returns_values_unchanged(
    value: Any, keyword: Any, codec: str | None
) -> None:
    assert_round_trip(jobs.echo_annotated, value, keyword, codec)


@settings(max_examples=RUNS // 2)
@given(VALUES, VALUES, CODECS, CODECS)
def test_results_pass_unchanged_through_workflows(one: Any, two: Any, first: str | None, last: str | None) -> None:
    members = [chain(jobs.identity.options(codec=first).job(one), jobs.identity.job()), jobs.identity.job(two)]
    *_, received = chord(members, jobs.echo.options(codec=last).job(keyword=two)).enqueue().get(SECONDS)
    assert received == describe([[one, two], two])


def test_decimal_argument_keeps_its_type_without_a_type_annotation() -> None:
    assert describe(jobs.double.enqueue(Decimal("9.50")).get(SECONDS)) == describe(Decimal("19.00"))


def test_scheduled_job_keeps_its_argument_types(broker: BrokerProcess) -> None:
    value = {1: (Decimal("1.0"), -0.0, SecretStr("hunter2"))}
    jobs.app.schedule("typed", jobs.identity.job(value), cron="0 0 29 2 *")
    jid = broker.post("/schedules/typed/run", {})["jid"]
    assert describe(jobs.identity.handle(jid).get(SECONDS)) == describe(value)


def test_async_task_under_an_ordinary_decorator_runs() -> None:
    assert jobs.decorated_async.enqueue(1).get(SECONDS) == 2


@pytest.mark.parametrize("codec", [None, "msgpack"])
def test_secrets_reach_the_task_but_not_the_log_or_the_api(
    broker: BrokerProcess, worker: WorkerProcess, codec: str | None
) -> None:
    task = jobs.log_in.options(codec=codec)
    request = jobs.Request(userId=1, password="hunter2")
    succeeded = task.enqueue(request, SecretStr("hunter2"))
    assert succeeded.get(SECONDS).get_secret_value() == "hunter2"
    failed = task.enqueue(request, SecretStr("hunter2"), fail=True)
    with pytest.raises(JobFailedError, match="cannot log in"):
        failed.get(SECONDS)
    worker.wait_for_log(f"{failed.id} failed")
    shown = [broker.get(path) for path in (f"/jobs/{succeeded.id}", f"/jobs/{failed.id}", "/jobs?state=dead")]
    assert all("**********" in json.dumps(part) for part in (shown[0]["result"], shown[1]["args"]))
    for text in (json.dumps(shown), worker.text):
        assert "hunter2" not in text and base64.b64encode(b'"hunter2"').decode() not in text
