"""FASTCORE_TASKS, its system checks, and shared tasks."""

from typing import Any

import pytest
from crm import tasks as crm
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings
from shop import tasks as shop

from fastcore_client import App
from fastcore_client.client import Client
from fastcore_client.django import app


def errors() -> str:
    return "\n".join(message.msg for message in checks.run_checks())


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({"BROKER_URL": "x"}, "unknown field `BROKER_URL`; the keys are NAME, "),
        ({"URL": "amqp://host"}, "['URL'] is invalid"),
        ({"TIMEOUT": "soon"}, "$.TIMEOUT"),
        ({"TLS": {"CA": "/missing.pem"}}, "['TLS'] is invalid"),
        ({"DEFAULTS": {"retries": 3}}, "retries"),
        ({"DEFAULTS": {"priority": 300}}, "from 0 to 255"),
        ({"ENQUEUE": "later"}, "$.ENQUEUE"),
        ({"DATABASE": "missing"}, "must be a key of DATABASES"),
        ({"SCHEDULES": {"s": {"task": "shop.tasks.cleanup", "schedule": 5}}}, "unknown field `schedule`"),
    ],
)
def test_invalid_setting_fails_the_checks_and_every_enqueue(value: Any, message: str) -> None:
    with override_settings(FASTCORE_TASKS=value):
        assert message in errors()
        with pytest.raises(ImproperlyConfigured):
            shop.echo.enqueue(1)
    assert not errors()


@pytest.mark.parametrize(
    "entry",
    [
        {"task": "shop.tasks.missing", "every": 5},
        {"task": "shop.tasks.cleanup"},
        {"task": "shop.tasks.cleanup", "cron": "never"},
        {"task": "shop.tasks.cleanup", "every": 5, "args": [1]},
        {"task": "shop.tasks.cleanup", "every": 5, "options": {"countdown": 1}},
    ],
)
def test_invalid_schedule_fails_the_checks(entry: Any) -> None:
    with override_settings(FASTCORE_TASKS={"SCHEDULES": {"nightly": entry}}):
        assert "['SCHEDULES']['nightly'] is invalid" in errors()


def test_schedules_in_the_settings_are_declared(broker: Client) -> None:
    entry = {"task": "shop.tasks.echo", "cron": "0 3 * * *", "args": ("night",), "options": {"queue": "slow"}}
    with override_settings(FASTCORE_TASKS={**settings.FASTCORE_TASKS, "SCHEDULES": {"nightly": entry}}):
        app.set_schedules()
        assert "slow" in app.queues
    [schedule] = broker.schedules()
    assert (schedule["name"], schedule["job"]["args"], schedule["job"]["queue"]) == ("nightly", ["night"], "slow")
    assert schedule["tz"] == settings.TIME_ZONE != "UTC"
    assert (app.name, app.declared_schedules) == ("mysite", {})


def test_transactional_mode_on_another_database_fails_the_checks() -> None:
    with override_settings(FASTCORE_TASKS={"ENQUEUE": "transactional", "DATABASE": "other"}):
        assert "requires PostgreSQL" in errors()


def test_decorator_overrides_routes_which_override_defaults() -> None:
    value = {"DEFAULTS": {"queue": "rest", "retry": 3}, "ROUTES": {"*.cleanup": "slow"}}
    with override_settings(FASTCORE_TASKS=value):
        assert [task.job_options.queue for task in (crm.cleanup, shop.cleanup, shop.echo)] == ["crm", "slow", "rest"]
        assert shop.echo.job_options.retry == 3
        assert {"crm", "slow", "rest", "reports"} <= set(app.queues)
    assert shop.cleanup.job_options.queue == "default"


def test_overridden_settings_do_not_replace_a_test_broker(broker: Client) -> None:
    override = override_settings(FASTCORE_TASKS={**settings.FASTCORE_TASKS, "TIMEOUT": 3})
    override.enable()
    assert app.broker.timeout == 3
    with app.using(broker):
        override.disable()
        assert app.broker is broker
    assert app.broker.timeout == 10


def test_shared_task_stays_with_the_django_app_when_another_is_created() -> None:
    assert "shop.tasks.echo" in App().tasks
    assert shop.echo.app is app
