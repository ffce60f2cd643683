"""How the key-value store is started, by the `fastcore` command or by stock gunicorn."""

import functools

from fastcore.reactor import connection_limit
from fastcore_client._shared.cgroups import available_cpus
from fastcore_services.common.process.gunicorn_app import service_options
from fastcore_services.common.process.plan import LogSettings, Plan, values_of
from fastcore_services.common.process.resource_limits import ResourceLimits
from fastcore_services.common.process.service_descriptor import Launch, ServiceDescriptor
from fastcore_services.common.process.worker_account import load_plan, prepare_directory, verify_unprivileged
from fastcore_services.kv.config import Kv, checked
from fastcore_services.kv.service import KvApp

WORKER_TIMEOUT = 3600
"""Seconds after which gunicorn kills a silent worker. A slow write must finish, or every restart would repeat it."""


def plan(launch: Launch, settings: Kv) -> Plan:
    """Return the gunicorn options, log settings and application loader. Raises InvalidSettingsError."""
    prepare_directory(launch, "data", settings.data)
    # The worker binds the UDP socket for gossip on this port.
    verify_unprivileged(launch, "peer_listen", [settings.peer_listen] if settings.is_clustered else [])
    load = functools.partial(KvApp, settings, launch.file, launch.flags)
    resources = ResourceLimits(
        service="kv",
        cpus=available_cpus(),
        workers=1,
        workers_source="fixed",
        limits=settings.limits,
        connections_key="clients",
        connections_max=connection_limit(),
    )
    return Plan(
        service_options("kv", settings, workers=1, connections=settings.limits.clients) | {"timeout": WORKER_TIMEOUT},
        LogSettings.of(settings),
        load,
        resources.log,
        restart_only=values_of(settings, ["data"]),
        exclusive=True,
        saves_before_reload=settings.write == "memory",
    )


SERVICE = ServiceDescriptor(
    "kv",
    checked,
    Kv.addresses,
    functools.partial(load_plan, checked, plan),
    http_setting="control",
    single_worker=True,
    connections_setting=("limits", "clients"),
)
