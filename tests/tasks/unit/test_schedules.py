"""Declaring schedules in the SDK, and managing declared schedules over HTTP."""

from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import quote
from uuid import UUID

import msgspec
import pytest

from fastcore_client import App, RejectedError, chain, current
from fastcore_client.job import WORKFLOW_JOBTYPE
from fastcore_client.testing import work
from fastcore_services.tasks.core.cron import Schedule, _tick
from fastcore_services.tasks.core.job import InvalidJobError
from fastcore_services.tasks.testing import Broker
from tests.support.contracts.task_store.declared_schedules import declared, worker
from tests.tasks.support.control_plane import ControlPlane

JOB = {"jobtype": "t", "args": []}


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"cron": "61 * * * *"}, "five-field cron expression"),
        ({"cron": "0 3 * * * *"}, "five-field cron expression"),
        ({"cron": "@reboot"}, "or one of @yearly"),
        ({"cron": "0 0 30 2 *"}, "matches a future time"),
        ({"cron": "@daily", "tz": "Mars/Olympus"}, "unknown time zone"),
        ({"cron": "@daily", "every": 5}, "exactly one"),
        ({"every": 0}, "whole number of seconds"),
        ({"every": timedelta(milliseconds=1500)}, "whole number of seconds"),
        ({"every": 5, "expires": datetime(2099, 1, 1, tzinfo=UTC)}, "expires must be a number of seconds"),
    ],
)
def test_invalid_declaration_fails_at_import(fields: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=f"schedule 't': .*{message}"):
        App().task(name="t", **fields)(lambda: None)


@pytest.mark.parametrize("in_workflow", [False, True])
def test_runs_expire_by_their_own_start_while_no_worker_takes_them(in_workflow: bool) -> None:
    app = App()
    ran = []
    job = app.task(name="t", expires=2.5)(lambda: ran.append(UUID(current().id))).job()
    app.declare_schedule("t", chain(job) if in_workflow else job, every=1)
    with Broker(app, datetime(2027, 1, 1, tzinfo=UTC), queues=[]) as broker:
        broker.clock.forward(seconds=15)
        work(app, broker)
    assert len(set(ran)) == len(ran) == 3


def test_schedule_name_can_be_declared_only_once() -> None:
    app = App()
    task = app.task(name="t", every=5)(lambda: None)
    with pytest.raises(ValueError, match="already declared"):
        app.declare_schedule("t", task, every=10)


def test_declared_schedule_runs_with_its_arguments_and_names_its_application() -> None:
    app = App()
    calls = list[str]()

    @app.task
    def report(kind: str) -> None:
        calls.append(kind)

    app.declare_schedule("hourly", report.job("short"), cron="@hourly")
    app.declare_schedule("rare", report.job(kind="long"), every=timedelta(minutes=100))
    with Broker(app, datetime(1970, 1, 1, tzinfo=UTC)) as broker:
        broker.clock.forward(hours=2)
        assert [schedule["declared_by"] for schedule in broker.schedules()] == [__name__] * 2
    assert calls == ["short", "long", "short"]


def test_replacing_a_schedule_keeps_its_pause_unless_told_otherwise() -> None:
    app = App()
    task = app.task(name="t")(lambda: None)
    with Broker(app) as broker:
        for paused, expected in ((True, True), (None, True), (False, False)):
            app.schedule("s", task, every=5, paused=paused)
            assert broker.schedules()[0].get("paused", False) is expected


@pytest.mark.parametrize(
    ("nickname", "next_at"),
    [
        ("@hourly", "2027-01-15T09"),
        ("@daily", "2027-01-16T00"),
        ("@midnight", "2027-01-16T00"),
        ("@weekly", "2027-01-17T00"),
        ("@monthly", "2027-02-01T00"),
        ("@yearly", "2028-01-01T00"),
        ("@annually", "2028-01-01T00"),
    ],
)
def test_cron_nickname_is_accepted(nickname: str, next_at: str) -> None:
    api = ControlPlane()
    api.request("PUT", "/schedules/s", {"cron": nickname, "job": JOB})
    assert api.get("/schedules/s")["next_at"] == f"{next_at}:00:00.000Z"


def test_broker_rejects_a_time_zone_with_an_interval() -> None:
    response = ControlPlane().request("PUT", "/schedules/s", {"every": 60, "tz": "Asia/Tokyo", "job": JOB})
    assert response.status_code == 400 and "tz requires cron" in response.text


EXPIRING = JOB | {"custom": {"expires_at": "2099-01-01T00:00:00Z"}}


@pytest.mark.parametrize(
    ("job", "message"),
    [
        (EXPIRING, "custom.expires_at"),
        (JOB | {"custom": {"expires_in": "soon"}}, "custom.expires_in"),
        ({"jobtype": WORKFLOW_JOBTYPE, "args": [{"job": EXPIRING}]}, "custom.expires_at"),
        ({"jobtype": WORKFLOW_JOBTYPE, "args": [{"job": JOB | {"jid": "fixed"}}]}, "`jid`"),
    ],
)
def test_broker_rejects_a_job_with_an_option_that_fits_only_one_run(job: dict[str, Any], message: str) -> None:
    response = ControlPlane().request("PUT", "/schedules/s", {"every": 60, "job": job})
    assert response.status_code == 400 and message in response.text


def test_length_of_a_name_is_limited_in_bytes() -> None:
    api = ControlPlane()
    path = "/schedules/" + quote("é" * 100)
    assert api.request("PUT", path, {"every": 60, "job": JOB}).status_code == 204
    assert api.request("POST", f"{path}/run", {}).status_code == 200
    response = api.request("PUT", path + quote("é" * 100), {"every": 60, "job": JOB})
    assert response.status_code == 400 and "name must be printable text of 1 to 200 bytes" in response.text


@pytest.mark.parametrize("app", ["é" * 150, "line\nbreak"], ids=["long", "unprintable"])
def test_application_name_cannot_make_the_name_of_a_schedule_invalid(app: str) -> None:
    api = ControlPlane()
    api.request("PUT", "/schedules/s", {"every": 60, "job": JOB})
    with pytest.raises(InvalidJobError, match="another schedule has this name"):
        api.store.declare_schedules(worker(declared("s"), app=app), api.now)


def test_edit_of_a_periodic_task_is_rejected() -> None:
    app = App(name="shop")
    task = app.task(name="s", every=3600)(lambda: None)
    edits: list[dict[str, Any]] = [{}, {"paused": True}, {"paused": False}, {"paused": False, "missed": 5}]
    with Broker(app):
        for edit in edits:
            with pytest.raises(RejectedError, match="declared in the code"):
                app.schedule("s", task.options(retry=0), every=3600, **edit)
        fields = {"name": "s", "job": {"jobtype": "s", "args": []}, "every": 3600, "paused": False}
        with pytest.raises(RejectedError, match="declared in the code"):
            app.broker.set_schedule(fields)
    api = ControlPlane()
    api.store.declare_schedules(worker(declared("s")), api.now)
    shown = api.get("/schedules/s")
    assert api.request("PUT", "/schedules/s", shown | {"job": shown["job"] | {"retry": 0}}).status_code == 409


@pytest.mark.parametrize(("cron", "seconds"), [("* * * * *", 60), ("@daily", 86_400)])
def test_long_outage_does_not_compute_every_missed_run(
    cron: str, seconds: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = list[int]()
    compute = Schedule.next

    def record(schedule: Schedule, after: int) -> int | None:
        calls.append(after)
        return compute(schedule, after)

    monkeypatch.setattr(Schedule, "next", record)
    now = 20_000 * 86_400_000
    schedule = Schedule("s", msgspec.Raw(b"{}"), cron, missed=2, last=now - 10_000 * seconds * 1000)
    assert schedule.due(now) == [now - runs * seconds * 1000 for runs in (2, 1, 0)]
    assert len(calls) < 100


def test_checking_a_schedule_that_is_not_due_reuses_its_cached_next_run() -> None:
    first_of_month = int(datetime(2030, 6, 1, tzinfo=UTC).timestamp()) * 1000
    schedule = Schedule("s", msgspec.Raw(b"{}"), "@monthly", last=first_of_month)
    schedule.next(schedule.last)
    misses = _tick.cache_info().misses
    assert schedule.due(first_of_month + 20 * 86_400_000) == []
    assert _tick.cache_info().misses == misses


def test_schedule_created_in_a_repeated_hour_does_not_run_for_its_first_occurrence() -> None:
    created = int(datetime(2027, 10, 31, 1, 10, tzinfo=UTC).timestamp()) * 1000  # The second 02:10 in Berlin.
    schedule = Schedule("s", msgspec.Raw(b"{}"), "30 2 * * *", "Europe/Berlin", last=created)
    assert schedule.next(created) == created + (24 * 60 + 20) * 60_000 and schedule.due(created) == []


def test_http_api_changes_only_the_pause_of_a_declared_schedule() -> None:
    api = ControlPlane()
    api.store.declare_schedules(worker(declared("s")), api.now)
    shown = api.get("/schedules/s")
    assert shown["declared_by"] == "shop"
    assert api.request("PUT", "/schedules/s", shown | {"every": 5}).status_code == 409
    assert api.request("DELETE", "/schedules/s").status_code == 409
    assert api.request("PUT", "/schedules/s", shown | {"paused": True}).status_code == 204
    assert api.get("/schedules/s")["paused"] and api.get("/schedules/s")["declared_by"] == "shop"
    assert api.request("DELETE", "/schedules/s").status_code == 204
    assert api.get("/schedules") == []
