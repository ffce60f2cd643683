"""From settings to a running gunicorn: the options, and the WSGI callable that also tells which listener is ours."""

import os
from typing import Any

from fastcore_services.gunicorn_app import Plan, options_or_exit, service_options
from fastcore_services.kv.config import CONFIG_VARIABLE, Flags, Kv, checked
from fastcore_services.kv.service import KvApp
from fastcore_services.settings import InvalidSettings
from fastcore_services.settings_file import FileError
from fastcore_services.units import Address

CONTROL_CONNECTIONS = 1000


def addresses(settings: Kv) -> tuple[Address, ...]:
    """All that a node listens on."""
    return (*settings.listen, settings.control, *([settings.peer_listen] if settings.is_clustered else []))


def gunicorn_options(settings: Kv) -> dict[str, Any]:
    """gunicorn's settings for these of ours: one worker, for the store is one process's at a time."""
    return service_options(
        "kv",
        addresses(settings),
        workers=1,
        connections=CONTROL_CONNECTIONS,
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
    return Plan(gunicorn_options(made), lambda: KvApp(made, file, flags))


def app_from_environment() -> KvApp:
    """Raises InvalidSettings."""
    file = os.environ.get(CONFIG_VARIABLE)
    settings = checked(file).settings
    assert settings is not None
    return KvApp(settings, file)


def options_from_environment() -> dict[str, Any]:
    """For gunicorn.conf.py."""
    return options_or_exit(lambda: plan(os.environ.get(CONFIG_VARIABLE)))
