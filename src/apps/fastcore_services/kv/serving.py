"""How the key-value store is started, by the `fastcore` command or by stock gunicorn."""

import functools
from typing import Any

from fastcore.cpus import available_cpus
from fastcore.reactor import connection_limit
from fastcore_services.common.runtime.gunicorn_app import service_options
from fastcore_services.common.runtime.plan import Plan, values_of
from fastcore_services.common.runtime.resource_limits import ResourceLimits
from fastcore_services.common.runtime.service_descriptor import Launch, ServiceDescriptor
from fastcore_services.kv.config import Kv, checked
from fastcore_services.kv.service import KvApp


def gunicorn_options(settings: Kv) -> dict[str, Any]:
    """Return the gunicorn settings. There is one worker, because only one process can open the data directory."""
    return service_options(
        "kv",
        settings.addresses(),
        workers=1,
        connections=settings.limits.clients,
        drain_ms=settings.timeouts.drain,
        pid_file=settings.pid_file,
    )


def plan(launch: Launch) -> Plan:
    """Load the settings and return how to run them. Raises InvalidSettingsError or FileError."""
    settings = checked(launch.file, launch.flags).settings
    assert settings is not None
    load = functools.partial(KvApp, settings, launch.file, launch.flags)
    resources = ResourceLimits("kv", available_cpus(), 1, "fixed", settings.limits, "clients", connection_limit())
    return Plan(gunicorn_options(settings), load, resources.log, values_of(settings, ["data"]), exclusive=True)


SERVICE = ServiceDescriptor(
    "kv",
    checked,
    Kv.addresses,
    plan,
    http_setting="control",
    single_worker=True,
    connections_setting=("limits", "clients"),
)
