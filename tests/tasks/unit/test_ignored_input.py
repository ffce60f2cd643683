"""Options and request fields either take effect or are rejected; none is silently ignored."""

import asyncio
import json
from collections.abc import Iterator
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import msgspec
import pytest
from pydantic import SecretStr

from fastcore_client import App, Discard
from fastcore_client._internal import eventloop
from fastcore_client._internal.execution import execute, execute_async
from fastcore_client.outcome import Failed
from fastcore_client.received_job import ReceivedJob
from fastcore_services.tasks.testing import Broker
from tests.tasks.support import typed_jobs
from tests.tasks.support.control_plane import ControlPlane
from tests.tasks.support.typed_jobs import logged

JOB = {"jobtype": "t", "args": []}


@pytest.fixture
def app() -> Iterator[App]:
    yield App()
    eventloop.stop()


@pytest.fixture
def api() -> ControlPlane:
    return ControlPlane()


def run_both_ways(app: App, name: str) -> list[Any]:
    job = ReceivedJob("a", name, [], custom={"track": 60})
    return [execute(app, job), asyncio.run(execute_async(app, job))]


def test_any_awaitable_that_a_task_returns_is_awaited(app: App) -> None:
    class Later:
        def __await__(self) -> Any:
            return asyncio.sleep(0, 5).__await__()

    @app.task
    @logged
    async def decorated() -> int:
        return 5

    @app.task
    async def forgets_await() -> Any:
        return Later()

    app.task(name="awaitable")(lambda: Later())
    for name in app.tasks:
        assert [bytes(outcome.result) for outcome in run_both_ways(app, name)] == [b"5", b"5"]


def test_generator_task_is_rejected(app: App) -> None:
    def rows() -> Iterator[int]:
        yield 1

    with pytest.raises(TypeError, match="must not be a generator"):
        app.task(rows)
    app.task(name="rows")(logged(rows))
    for outcome in run_both_ways(app, "rows"):
        assert isinstance(outcome, Failed) and outcome.final and "returned a generator" in outcome.message


@pytest.mark.parametrize("error", [Discard("no use"), KeyError("bug")], ids=["discard", "failure"])
def test_job_without_retries_is_dead_lettered(app: App, error: Exception) -> None:
    @app.task(retry=0)
    def fail() -> None:
        raise error

    with Broker(app) as broker:
        handle = fail.enqueue()
        assert broker.run_until_idle() == 1
        assert [job.jid for job in broker.jobs("dead")] == [handle.id]


def test_job_submitted_with_zero_retries_is_dead_lettered_on_failure_instead_of_discarded(api: ControlPlane) -> None:
    api.create_dead_job("a", retry=0)
    assert api.get("/jobs/a")["state"] == "dead"


def test_job_state_retention_of_1_is_interpreted_as_one_second_and_not_as_true(app: App) -> None:
    task = app.task(name="t", track=1)(lambda: None)
    with Broker(app) as broker:
        handle = task.enqueue()
        broker.clock.forward(seconds=5)
        assert handle.state == "unknown"


@pytest.mark.parametrize(
    "options",
    [{"id": ""}, {"unique_key": "k"}, {"unique_until": "end"}, {"tz": "Asia/Tokyo"}, {"custom": {"a": Decimal(1)}}],
    ids=lambda options: next(iter(options)),
)
def test_task_option_that_would_be_silently_ignored_raises_value_error(app: App, options: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=next(iter(options))):
        app.task(**options)(print)


def test_interval_schedule_with_a_time_zone_is_rejected(app: App) -> None:
    with pytest.raises(ValueError, match="tz requires cron"):
        app.task(every=86_400, tz="Asia/Tokyo")(lambda: None)
    with Broker(app), pytest.raises(ValueError, match="tz requires cron"):
        app.schedule("s", app.task(name="t")(lambda: None), every=86_400, tz="Asia/Tokyo")


def test_job_with_both_delay_and_run_time_or_schedule_with_a_fixed_job_id_is_rejected(app: App) -> None:
    task = app.task(name="t")(lambda: None)
    with app.eager():
        with pytest.raises(ValueError, match=r"either `in_` .* or `at` .* not both"):
            task.job().enqueue(in_=5, at=datetime.now(UTC))
        with pytest.raises(ValueError, match="must not have an id"):
            app.schedule("s", task.options(id="a"), every=60)


@pytest.mark.parametrize("member", ["priority", "delay", "unique_for", "kwargs"])
def test_http_api_rejects_unknown_job_fields(api: ControlPlane, member: str) -> None:
    job = {**JOB, member: 60}
    for method, path, body in [
        ("POST", "/jobs", job),
        ("POST", "/jobs", {"jobtype": "fastcore.workflow", "args": [{"job": job}]}),
        ("POST", f"/jobs?{member}=60", JOB),
        ("PUT", "/schedules/s", {"every": 60, "job": job}),
    ]:
        response = api.request(method, path, body)
        assert response.status_code == 400 and member in response.json["detail"]
    assert member in api.request("POST", "/jobs", [job]).json["errors"]["0"]
    assert api.get("/status")["jobs"]["ready"] == 0


@pytest.mark.parametrize("member", [{"jid": "a"}, {"at": "2030-01-01T00:00:00Z"}], ids=["jid", "at"])
def test_schedule_is_rejected_if_its_job_template_sets_a_field_that_is_generated_for_each_run(
    api: ControlPlane, member: dict[str, str]
) -> None:
    assert api.request("PUT", "/schedules/s", {"every": 60, "job": JOB | member}).status_code == 400


def test_running_a_schedule_twice_in_one_second_enqueues_two_jobs(api: ControlPlane) -> None:
    api.request("PUT", "/schedules/s", {"every": 60, "job": JOB})
    for _ in range(2):
        api.request("POST", "/schedules/s/run", {})
    assert api.get("/status")["jobs"]["ready"] == 2


def job_with_secret() -> dict[str, Any]:
    job = json.loads(msgspec.json.encode(typed_jobs.identity.build_job([SecretStr("hunter2")], {})))
    del job["jid"]
    return job


def test_saving_a_schedule_with_a_masked_secret_keeps_the_original_secret(api: ControlPlane) -> None:
    job = job_with_secret()
    api.request("PUT", "/schedules/s", {"every": 60, "job": job})
    shown = api.get("/schedules/s")
    assert shown["job"] != job
    assert api.request("PUT", "/schedules/s", shown | {"every": 5}).status_code == 204
    assert api.request("PUT", "/schedules/s", shown | {"job": shown["job"] | {"queue": "other"}}).status_code == 400
    assert api.request("POST", "/jobs", shown["job"]).status_code == 400
    [stored] = api.store.schedules()
    assert (stored.every, json.loads(bytes(stored.job))) == (5, job)


def test_job_search_does_not_match_secret_values(api: ControlPlane) -> None:
    job = job_with_secret()
    api.request("POST", "/jobs", job)
    assert len(api.get("/jobs?state=ready&text=SecretStr")) == 1
    assert api.get(f"/jobs?state=ready&text={job['args'][0]['value'][:22]}") == []
