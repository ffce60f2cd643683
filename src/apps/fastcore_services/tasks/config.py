"""Configuration schema and loader of the task queue."""

from collections.abc import Iterator, Mapping
from pathlib import Path as FilePath
from typing import Annotated, ClassVar

from pydantic import AfterValidator, Field, SecretStr

from fastcore_client._shared.units import Address
from fastcore_client.job import JOB_BYTES_MAX
from fastcore_services.common.config.addresses import check_addresses, collide
from fastcore_services.common.config.base import Finding, Listed, Section, short_for
from fastcore_services.common.config.postgres import PostgresUrl, SchemaName, check_postgres
from fastcore_services.common.config.service_settings import Flags as Flags
from fastcore_services.common.config.service_settings import ProcessSettings, ServiceSettings
from fastcore_services.common.config.tls import Tls, check_control_tls, check_tls
from fastcore_services.common.config.units import Size, SocketAddress, Timeout, Whole
from fastcore_services.tasks.core.job import SMALL_JOB_BYTES
from fastcore_services.tasks.problems.conditions import CONDITIONS
from fastcore_services.tasks.rpc.config import Grpc, check_grpc

PREFIX = "FASTCORE_TASKS_"
CONFIG_VARIABLE = "FASTCORE_TASKS_CONFIG"


def _check_worker_timeout(milliseconds: int) -> int:
    if milliseconds < 3000:
        raise ValueError(
            "the worker timeout must be at least 3s, because a worker is silent for 2s while awaiting jobs"
        )
    return milliseconds


# The embedded store writes at most 33 MB at once. That must hold a dead-letter notice and two copies of its job's
# checkpoints, or two copies of a result.
EMBEDDED_LINE_BYTES_MAX = 16 << 20
EMBEDDED_RESULT_BYTES_MAX = 15 << 20


class Timeouts(Section):
    hello: Timeout = 5_000
    """Time allowed for a new connection to send HELLO."""
    worker: Annotated[Timeout, AfterValidator(_check_worker_timeout)] = 60_000
    """A worker that sends nothing for this long is considered dead, and its jobs are requeued. Faktory clients send a
    heartbeat every 15 s. A worker can request another timeout in HELLO. With PostgreSQL, a worker whose connections
    have all closed has a third of this time, but at least 5 s, to reconnect.
    """
    drain: Timeout = 10_000
    """Time allowed at shutdown to sync pending writes and send their replies."""


class Limits(Section):
    connections: Annotated[int, Field(ge=1, le=1_000_000), Whole] = 10_000
    """Maximum number of connections to each address of `listen`. Further ones receive `-UNAVAILABLE` and are closed.
    The limit on open files can lower it. It is also the maximum number of concurrent gRPC calls."""
    line_bytes: Annotated[Size, Field(ge=SMALL_JOB_BYTES)] = JOB_BYTES_MAX
    """Maximum size of a request, such as a job or an array of jobs. A larger request is rejected and its connection is
    closed. It also limits jobs that are enqueued through HTTP, gRPC or SQL. Without `store`, the maximum is 16MB.
    """
    result_bytes: Annotated[Size, Field(ge=1024, le=64 << 20)] = 5 << 20
    """Maximum size of a job's result as JSON, from 1KB to 64MB. A job with a larger result is dead. Without `store`,
    the maximum is 15MB.
    """
    jobs: Annotated[int, Field(ge=1, le=1_000_000_000), Whole] = 10_000_000
    """Maximum number of waiting and leased jobs. Further pushes receive `-FULL`. A waiting job uses up to 110 bytes of
    memory. The broker also remembers this many ids of ended jobs for deduplication, but at least 10,000,000.
    """
    crashes: Annotated[int, Field(ge=1, le=1000), Whole] = 5
    """A job is moved to the dead set after its worker has crashed or disconnected this many times while running it.
    Each step that the job finishes resets the count."""
    dead_days: Annotated[float, Field(gt=0, le=36_500)] = 180.0
    """Number of days after which dead jobs are deleted."""
    history: Annotated[int, Field(ge=0, le=10_000), Whole] = 1000
    """Number of most recently finished jobs that the job history keeps, with their arguments, for up to 24 hours. 0
    disables the history."""


class Tasks(ProcessSettings):
    listen: Annotated[tuple[SocketAddress, ...], Listed, Field(min_length=1, max_length=64)] = (
        Address("127.0.0.1", 7419),
    )
    """Addresses that serve the Faktory protocol: `host:port`, `[ipv6]:port`, `:port` (every interface),
    `unix:/path`.
    """
    control: SocketAddress = Address("127.0.0.1", 7420)
    """Address of the control plane: health, metrics, queues."""
    audit_log: Annotated[str, Field(min_length=1)] = "-"
    """Where to record changes made through the control plane: `-` for the server log, `off`, or a file to append to.
    Each change is one line of JSON, written before the response is sent.
    """
    data: Annotated[str, Field(min_length=1)] = "var/tasks"
    """Data directory of the embedded store, created if missing. Only one broker can use it at a time."""
    store: PostgresUrl | None = None
    """PostgreSQL URL, such as `postgresql://user@host/database`. If set, jobs are stored in the database instead of
    `data`, and any number of brokers can share them. Omitted parameters come from libpq's environment variables and
    files (PGPASSWORD, ~/.pgpass).
    """
    store_schema: SchemaName = "fastcore"
    """PostgreSQL schema for the broker's tables, created if missing."""
    password: SecretStr | None = None
    """Password that clients must authenticate with. Required if `listen` is reachable from other machines."""
    password_alternate: SecretStr | None = None
    """A second value that is accepted while you [rotate](../secrets.md#rotating-a-secret) `password`."""
    tls: Tls | None = None
    """Enables TLS on all TCP addresses in `listen`. Clients then connect with `tcp+tls://`."""
    grpc: Annotated[Grpc, short_for("listen")] = Grpc()
    """Settings of the gRPC server, which runs as a child process. A bare address is short for `listen`."""
    timeouts: Timeouts = Timeouts()
    """Handshake, heartbeat and shutdown timeouts."""
    limits: Limits = Limits()
    """Resource and retention limits."""

    REMOVED_KEYS: ClassVar[dict[str, str]] = {"target_wait": "autoscaling now counts the running and ready jobs"}

    def addresses(self) -> tuple[Address, ...]:
        """Return the addresses on which the broker serves its job protocol and its HTTP API."""
        return (*self.listen, self.control)


def _validate(settings: Tasks, environ: Mapping[str, str]) -> Iterator[Finding]:
    """Yield the path and the message of each problem that involves several settings or the file system."""
    has_token = settings.control_token is not None
    yield from check_addresses(settings.listen, tls=(), control=settings.control, has_token=has_token)
    has_password = settings.password is not None
    yield from check_tls(settings.tls, ("tls",))
    yield from check_control_tls(settings.control_tls, settings.control)
    yield from check_grpc(settings.grpc, has_password, ("grpc",))
    taken = [*settings.listen, settings.control]
    for number, address in enumerate(settings.grpc.listen):
        if any(collide(address, other) for other in taken):
            yield ("grpc", "listen", number), f"{address} collides with another address"
        taken.append(address)
    if not has_password:
        for number, address in enumerate(settings.listen):
            if not address.is_loopback:
                message = f"{address} is reachable from other machines, so password must be set"
                yield ("listen", number), message
    if settings.store is not None:
        advice = (
            "Redis, Kafka and other stores are not supported, so use PostgreSQL for high availability, or omit this "
            "setting for the embedded store"
        )
        yield from check_postgres(settings.store, ("store",), advice)
    if settings.store is None and settings.limits.line_bytes > EMBEDDED_LINE_BYTES_MAX:
        yield ("limits", "line_bytes"), "must be at most 16MB, unless the jobs are stored in PostgreSQL"
    if settings.store is None and settings.limits.result_bytes > EMBEDDED_RESULT_BYTES_MAX:
        yield ("limits", "result_bytes"), "must be at most 15MB, unless the jobs are stored in PostgreSQL"
    if FilePath(settings.data).exists() and not FilePath(settings.data).is_dir():
        yield ("data",), f"{settings.data} is not a directory"


_settings = ServiceSettings(Tasks, PREFIX, _validate, ("password", "password_alternate"), conditions=CONDITIONS)
load_settings = _settings.load
checked = _settings.checked
