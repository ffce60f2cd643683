"""From settings to a running gunicorn: the options, and the WSGI callable that also tells which listeners are ours."""

import os
import resource
from typing import Any

from fastcore import channels
from fastcore_services.gunicorn_app import Plan, options_or_exit, service_options
from fastcore_services.realtime.config import CONFIG_VARIABLE, Flags, Realtime, checked
from fastcore_services.realtime.service import RealtimeApp
from fastcore_services.settings import InvalidSettings
from fastcore_services.settings_file import FileError
from fastcore_services.shared_region import size_region

OTHER_FILES = 256  # of a worker, besides its clients


def worker_count(settings: Realtime) -> int:
    """CPUs this process may use, which in a container is less than the machine has."""
    return settings.workers or len(os.sched_getaffinity(0))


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
        (*settings.listen, settings.control),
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
    return ring + 2 * memory.history + 2 * worker_count(settings) * memory.presence


def plan(file: str | None, flags: Flags | None = None) -> Plan:
    """Reads the settings and says how to run them. Raises InvalidSettings, also for a file that cannot be read."""
    try:
        settings = checked(file, flags).settings
    except FileError as error:
        raise InvalidSettings(str(error)) from None
    assert settings is not None
    made = within_files(settings)
    size_region(worker_count(made), table_bytes(made))
    return Plan(gunicorn_options(made), lambda: RealtimeApp(made, file, flags))


def app_from_environment() -> RealtimeApp:
    """Raises InvalidSettings."""
    file = os.environ.get(CONFIG_VARIABLE)
    settings = checked(file).settings
    assert settings is not None
    return RealtimeApp(within_files(settings), file)


def options_from_environment() -> dict[str, Any]:
    """For gunicorn.conf.py."""
    return options_or_exit(lambda: plan(os.environ.get(CONFIG_VARIABLE)))
