"""How the key-value store is started, by the `fastcore` command or by stock gunicorn."""

import functools

from fastcore.cpus import available_cpus
from fastcore.reactor import connection_limit
from fastcore_services.common.runtime.gunicorn_app import service_options
from fastcore_services.common.runtime.plan import LogSettings, Plan, values_of
from fastcore_services.common.runtime.resource_limits import ResourceLimits
from fastcore_services.common.runtime.service_descriptor import Launch, ServiceDescriptor
from fastcore_services.kv.config import Kv, checked
from fastcore_services.kv.service import KvApp


def plan(launch: Launch) -> Plan:
    """Load the settings, and return the gunicorn options and application loader with which to start the node.

    Raises InvalidSettingsError or FileError if the settings are invalid or cannot be read.
    """
    settings = checked(launch.file, launch.flags).settings
    assert settings is not None
    load = functools.partial(KvApp, settings, launch.file, launch.flags)
    resources = ResourceLimits("kv", available_cpus(), 1, "fixed", settings.limits, "clients", connection_limit())
    return Plan(
        service_options("kv", settings, workers=1, connections=settings.limits.clients),
        LogSettings.of(settings),
        load,
        resources.log,
        values_of(settings, ["data"]),
        exclusive=True,
    )


SERVICE = ServiceDescriptor(
    "kv",
    checked,
    Kv.addresses,
    plan,
    http_setting="control",
    single_worker=True,
    connections_setting=("limits", "clients"),
)
