"""How the real-time server is started, by the `fastcore` command or by stock gunicorn."""

import functools
import resource
from typing import Any

from fastcore import channels
from fastcore_services.gunicorn_app import Plan, service_options
from fastcore_services.realtime.config import Realtime, checked
from fastcore_services.realtime.service import RealtimeApp, counts_bytes, worker_count
from fastcore_services.service_descriptor import Launch, ServiceDescriptor
from fastcore_services.shared_region import size_region

OTHER_FILES = 256  # of a worker, besides its clients


def within_files(settings: Realtime) -> Realtime:
    """A client is an open file. The limit on those, often 1024, is raised as far as this process may; and a worker
    takes no more clients than that, or nobody could connect any more, not even to the control plane."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = settings.limits.connections + OTHER_FILES
    if soft < wanted:
        soft = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    connections = min(settings.limits.connections, max(1, soft - OTHER_FILES))
    limits = settings.limits.model_copy(update={"connections": connections})
    return settings.model_copy(update={"limits": limits})


def gunicorn_options(settings: Realtime) -> dict[str, Any]:
    """gunicorn's settings for these of ours."""
    return service_options(
        "realtime",
        settings.addresses(),
        workers=worker_count(settings),
        connections=settings.limits.connections,
        drain_ms=settings.timeouts.drain,
        pid_file=settings.pid_file,
    )


def table_bytes(settings: Realtime) -> int:
    """What the workers share: publications on their way, those that are kept with what is beside them, and who is
    where. In a reload there are twice as many workers for a while."""
    memory = settings.memory
    ring = channels.section_size(ring=memory.ring, channels=memory.channels)
    return ring + 2 * memory.history + 2 * worker_count(settings) * memory.presence + counts_bytes(settings)


def plan(launch: Launch) -> Plan:
    """Load the settings and return how to run them. Raises InvalidSettings or FileError."""
    settings = checked(launch.file, launch.flags).settings
    assert settings is not None
    settings = within_files(settings)
    size_region(worker_count(settings), table_bytes(settings))
    return Plan(gunicorn_options(settings), functools.partial(_load, settings, launch))


def _load(settings: Realtime, launch: Launch) -> RealtimeApp:
    # A worker of stock gunicorn does not inherit the raised file limit from the process that made the plan.
    return RealtimeApp(within_files(settings), launch.file, launch.flags)


SERVICE = ServiceDescriptor("realtime", checked, Realtime.addresses, plan, http_setting="listen")
