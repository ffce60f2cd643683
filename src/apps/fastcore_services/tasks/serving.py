"""Startup of the task queue, from the `fastcore` command or from stock gunicorn."""

import functools

from fastcore.reactor import connection_limit
from fastcore_client._shared.cgroups import available_cpus
from fastcore_services.common.process.gunicorn_app import service_options
from fastcore_services.common.process.plan import LogSettings, Plan
from fastcore_services.common.process.resource_limits import ResourceLimits
from fastcore_services.common.process.service_descriptor import Launch, ServiceDescriptor
from fastcore_services.common.process.shared_region import size_region
from fastcore_services.common.process.worker_account import load_plan, prepare_directory, verify_unprivileged
from fastcore_services.tasks.config import Tasks, checked
from fastcore_services.tasks.service import TasksApp

SERIES_MAX = 8192  # Enough for the metrics of all queues and tasks that get labels of their own.


def plan(launch: Launch, settings: Tasks) -> Plan:
    """Return the gunicorn options, log settings and application loader. Raises InvalidSettingsError."""
    is_embedded = settings.store is None
    if is_embedded:
        prepare_directory(launch, "data", settings.data)
    verify_unprivileged(launch, "grpc.listen", settings.grpc.listen)
    size_region(workers=1, tables=0, series=SERIES_MAX)
    return Plan(
        service_options("tasks", settings, workers=1, connections=settings.limits.connections),
        LogSettings.of(settings),
        functools.partial(TasksApp, settings, launch.file, launch.flags),
        ResourceLimits(
            service="tasks",
            cpus=available_cpus(),
            workers=1,
            workers_source="fixed",
            limits=settings.limits,
            connections_key="connections",
            connections_max=connection_limit(),
        ).log,
        restart_only={"data": settings.data} if is_embedded else {},
        helper_addresses=settings.grpc.listen,
        exclusive=is_embedded,
        update=functools.partial(TasksApp.update, settings=settings) if is_embedded else None,
    )


SERVICE = ServiceDescriptor(
    "tasks",
    checked,
    lambda settings: (*settings.addresses(), *settings.grpc.listen),
    functools.partial(load_plan, checked, plan),
    http_setting="control",
    single_worker=True,
)
