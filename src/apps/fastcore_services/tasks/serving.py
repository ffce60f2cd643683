"""From settings to a running gunicorn: the options, and the WSGI callable that also tells which listener is ours."""

import os
from typing import Any

from fastcore_services.gunicorn_app import Plan, options_or_exit, service_options
from fastcore_services.settings import InvalidSettings
from fastcore_services.settings_file import FileError
from fastcore_services.tasks.config import CONFIG_VARIABLE, Flags, Tasks, checked
from fastcore_services.tasks.service import TasksApp


def gunicorn_options(settings: Tasks) -> dict[str, Any]:
    """gunicorn's settings for these of ours: one worker, for the store is one process's at a time."""
    return service_options(
        "tasks",
        (*settings.listen, settings.control),
        workers=1,
        connections=settings.limits.connections,
        drain_ms=settings.timeouts.drain,
        pid_file=settings.pid_file,
    )


def plan(file: str | None, flags: Flags | None = None) -> Plan:
    """Reads the settings and says how to run them. Raises InvalidSettings, also for a file that cannot be read."""
    try:
        settings = checked(file, flags).settings
    except FileError as error:
        raise InvalidSettings(str(error)) from None
    assert settings is not None
    made = settings
    return Plan(gunicorn_options(made), lambda: TasksApp(made, file, flags))


def app_from_environment() -> TasksApp:
    """Raises InvalidSettings."""
    file = os.environ.get(CONFIG_VARIABLE)
    settings = checked(file).settings
    assert settings is not None
    return TasksApp(settings, file)


def options_from_environment() -> dict[str, Any]:
    """For gunicorn.conf.py."""
    return options_or_exit(lambda: plan(os.environ.get(CONFIG_VARIABLE)))
