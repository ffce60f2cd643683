"""The Django application and its system checks."""

from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from fastcore_client.django.app import app
from fastcore_client.django.backend import check_backend
from fastcore_client.django.settings import NAME, own_backends
from fastcore_client.django.web_requests import watch_requests


class FastcoreTasksConfig(AppConfig):
    name = "fastcore_client.django"
    label = "fastcore_tasks"
    verbose_name = "fastcore tasks"

    def ready(self) -> None:
        checks.register(check_settings)
        watch_requests()
        app.import_tasks()
        app.reload_settings()


def check_settings(**_: Any) -> list[checks.CheckMessage]:
    """Report the errors in FASTCORE_TASKS and TASKS."""
    try:
        settings = app.settings
        app.declare_configured_schedules()
    except ImproperlyConfigured as error:
        return [checks.Error(str(error), id="fastcore_tasks.E001")]
    errors: list[checks.CheckMessage] = []
    for alias, params in own_backends().items():
        errors += check_backend(alias, params)
    if settings.enqueue == "transactional":
        vendor = connections[settings.database].vendor
        if vendor != "postgresql":
            message = f"{NAME}['ENQUEUE'] = 'transactional' requires PostgreSQL, but {settings.database!r} is {vendor}"
            errors.append(checks.Error(message, id="fastcore_tasks.E002"))
    return errors
