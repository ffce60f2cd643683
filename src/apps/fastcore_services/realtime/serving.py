"""How the real-time server is started, by the `fastcore` command or by stock gunicorn."""

import functools

from fastcore._internal import channels
from fastcore._internal.descriptors import raise_file_limit
from fastcore.reactor import connection_limit, descriptor_share
from fastcore_client._shared.cgroups import available_cpus
from fastcore_services.common.process.gunicorn_app import service_options
from fastcore_services.common.process.plan import LogSettings, Plan, values_of
from fastcore_services.common.process.resource_limits import ResourceLimits
from fastcore_services.common.process.service_descriptor import Launch, ServiceDescriptor
from fastcore_services.common.process.shared_region import SPAN_BYTES, size_region
from fastcore_services.common.process.worker_account import load_plan, prepare_directory
from fastcore_services.realtime.config.settings import WORKERS_MAX, Memory, Realtime, checked
from fastcore_services.realtime.engine.embedded.schedule import LEASE_BYTES, schedule_bytes
from fastcore_services.realtime.engine.embedded.streams import LOCK_BYTES
from fastcore_services.realtime.service import RealtimeApp, counts_bytes

# Limits concurrent webhook calls, which need one socket each. The unit is `descriptor_share()`, a small fraction of the
# process's open file limit.
WEBHOOK_SHARES = 2
RESTART_ONLY = [f"memory.{name}" for name in Memory.model_fields]
HTTP_OPTIONS = {
    # The URL of an SSE request contains the connect command, and browsers send all cookies in one header. This leaves
    # only the 64 KB limit on the request head.
    "limit_request_line": 0,
    "limit_request_field_size": 0,
    # A POST fails if it is sent just as the server closes the idle connection. Clients and load balancers avoid that by
    # closing first, typically after 4 to 60 seconds, so gunicorn's default of 2 seconds is too short.
    "keepalive": 75,
}


def worker_count(settings: Realtime) -> int:
    """Return the configured number of workers, or else one per CPU, up to WORKERS_MAX."""
    return settings.workers or min(available_cpus().usable, WORKERS_MAX)


def _clients_max() -> int:
    return max(1, connection_limit() - descriptor_share())  # Reserve some file descriptors for server API requests.


def apply_file_limit(settings: Realtime) -> Realtime:
    """Return the settings with the numbers of clients and webhook calls lowered to fit the limit on open files."""
    raise_file_limit()
    connections = min(settings.limits.connections, _clients_max())
    limits = settings.limits.model_copy(update={"connections": connections})
    sockets_per_webhook = WEBHOOK_SHARES * descriptor_share() // max(1, len(settings.webhooks.configured()))
    calls = min(settings.webhooks.max_concurrent, max(1, sockets_per_webhook))
    webhooks = settings.webhooks.model_copy(update={"max_concurrent": calls})
    return settings.model_copy(update={"limits": limits, "webhooks": webhooks})


def table_bytes(settings: Realtime) -> int:
    """Return the size of the shared memory for the ring buffer, history, streams, idempotency keys, presence and spans.

    It allows for twice the maximum number of workers, because old and new workers overlap during a reload. Untouched
    pages cost no memory.
    """
    memory = settings.memory
    ring = channels.section_size(ring=memory.ring, channels=memory.channels)
    presence = 2 * WORKERS_MAX * memory.presence + schedule_bytes(memory.presence) + LEASE_BYTES
    caches = 2 * (memory.history + memory.streams + memory.idempotency) + LOCK_BYTES
    return ring + caches + presence + counts_bytes(settings) + SPAN_BYTES


def plan(launch: Launch, settings: Realtime) -> Plan:
    """Return the gunicorn options, log settings and application loader. Raises InvalidSettingsError."""
    if settings.collab is not None and settings.collab.directory is not None:
        prepare_directory(launch, "collab.directory", settings.collab.directory)
    workers = worker_count(settings)
    source = "configured" if settings.workers else f"one per CPU, at most {WORKERS_MAX}"
    size_region(workers, table_bytes(settings))
    options = service_options("realtime", settings, workers=workers, connections=settings.limits.connections)
    limits = ResourceLimits(
        "realtime", available_cpus(), workers, source, settings.limits, "connections", _clients_max()
    )
    return Plan(
        options | HTTP_OPTIONS,
        LogSettings.of(settings),
        functools.partial(_load, settings, launch),
        limits.log,
        values_of(settings, RESTART_ONLY),
    )


def _load(settings: Realtime, launch: Launch) -> RealtimeApp:
    return RealtimeApp(apply_file_limit(settings), launch.file, launch.flags)


SERVICE = ServiceDescriptor(
    "realtime", checked, Realtime.addresses, functools.partial(load_plan, checked, plan), http_setting="listen"
)
