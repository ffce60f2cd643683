"""Settings of the task queue, and how they are loaded."""

import importlib.util
from collections.abc import Iterator, Mapping
from pathlib import Path as FilePath
from typing import Annotated

from pydantic import AfterValidator, Field, SecretStr

from fastcore_services.common.config.addresses import check_addresses, collide
from fastcore_services.common.config.base import Finding, Listed, Section, check_url_syntax, short_for
from fastcore_services.common.config.service_settings import Flags as Flags
from fastcore_services.common.config.service_settings import ServiceSettings
from fastcore_services.common.config.tls import Tls, check_control_tls, check_tls
from fastcore_services.common.config.units import Address, Duration, Size, SocketAddress, Timeout, Whole
from fastcore_services.tasks.rpc.config import Grpc, check_grpc

PREFIX = "FASTCORE_TASKS_"
CONFIG_VARIABLE = "FASTCORE_TASKS_CONFIG"
SCHEMES = ("postgresql://", "postgres://")


def _longer_than_a_fetch(milliseconds: int) -> int:
    if milliseconds < 3000:
        raise ValueError("a FETCH that waits takes 2 s: write 3s or more")
    return milliseconds


def _store_url(url: SecretStr) -> SecretStr:
    if url.get_secret_value().startswith(SCHEMES):
        check_url_syntax(url.get_secret_value())
    return url


class Timeouts(Section):
    hello: Timeout = 5_000
    """From connecting to HELLO."""
    worker: Annotated[Timeout, AfterValidator(_longer_than_a_fetch)] = 60_000
    """A worker of which nothing is heard for so long is taken for dead, and its jobs wait again. Faktory's clients beat
    every 15 s; a HELLO may name a shorter time. With PostgreSQL, a worker whose connections have all closed has a third
    of this time, but at least 5 s, to reconnect."""
    drain: Timeout = 10_000
    """When stopping: answers that wait for the disk."""


class Limits(Section):
    connections: Annotated[int, Field(ge=1, le=1_000_000), Whole] = 10_000
    """Maximum number of connections to each address of `listen`. Further ones receive `-UNAVAILABLE` and are closed.
    The limit on open files can lower it."""
    line_bytes: Size = 1 << 20
    """A request, that is a job or a batch of them; longer ones are refused and end their connection."""
    jobs: Annotated[int, Field(ge=1, le=1_000_000_000), Whole] = 10_000_000
    """Jobs that wait or are leased; a PUSH beyond it is answered `-FULL`. A waiting one takes up to 110 bytes."""
    receipts: Annotated[int, Field(ge=1, le=1_000_000_000), Whole] = 10_000_000
    """Maximum number of ended jobs and `Idempotency-Key`s that are remembered for deduplication. At the limit, none is
    forgotten early: new keys, and new jobs that need deduplication, are refused with `-FULL` or 507 until some expire.
    Jobs that were already accepted still add theirs."""
    crashes: Annotated[int, Field(ge=1, le=1000), Whole] = 5
    """A job whose worker was lost so often while it ran is dead."""
    dead_days: Annotated[float, Field(gt=0, le=36_500)] = 180.0
    """Dead jobs are forgotten after so many days."""


class Tasks(Section):
    listen: Annotated[tuple[SocketAddress, ...], Listed, Field(min_length=1, max_length=64)] = (
        Address("127.0.0.1", 7419),
    )
    """Addresses that speak Faktory's protocol: `host:port`, `[ipv6]:port`, `:port` (every interface), `unix:/path`."""
    control: SocketAddress = Address("127.0.0.1", 7420)
    """Address of the control plane: health, metrics, queues."""
    control_tls: Tls | None = None
    """Serve the control plane over HTTPS."""
    control_token: SecretStr | None = None
    """Bearer token of the control plane; required when `control` is reachable from other machines. Without it,
    `password` serves as the token for everything but monitoring."""
    control_token_file: str | None = None
    """File that holds the token, as secret stores mount them."""
    control_hosts: Annotated[tuple[str, ...], Listed] = ()
    """Host names the control plane answers to besides its own address and localhost (against DNS rebinding)."""
    audit_log: Annotated[str, Field(min_length=1)] = "-"
    """Who changed what through the control plane: `-` for the log, `off`, or the path of a file that is appended to.
    One JSON object a line, on the disk before the change is answered."""
    data: Annotated[str, Field(min_length=1)] = "var/tasks"
    """Directory of the jobs; made when it is not there. One broker has it at a time."""
    store: Annotated[SecretStr, AfterValidator(_store_url)] | None = None
    """`postgresql://user@host/database`: the jobs are there and not in `data`, and any number of brokers may share
    them. What it leaves out comes from the environment and files of libpq (PGPASSWORD, ~/.pgpass)."""
    store_schema: Annotated[str, Field(pattern=r"^[A-Za-z_][A-Za-z0-9_]{0,62}$")] = "fastcore"
    """Of its tables; made when it is not there."""
    password: SecretStr | None = None
    """What clients must know; required when `listen` is reachable from other machines."""
    password_file: str | None = None
    """File that holds the password."""
    tls: Tls | None = None
    """With it all addresses of `listen` speak TLS, but unix sockets: clients say `tcp+tls://`."""
    grpc: Annotated[Grpc, short_for("listen")] = Grpc()
    """gRPC, by a process beside the broker; an address alone will do."""
    pid_file: str | None = None
    """The master writes its process id here."""
    wait: Timeout = 5_000
    """What 19 of 20 jobs may wait for a worker: `fastcore_tasks_wanted_slots` says how many of a queue's must run at a
    time for that, to whatever starts workers."""
    idempotency_ttl: Annotated[Duration, Field(ge=1000, le=366 * 86_400_000)] = 86_400_000
    """How long the HTTP API remembers a request's `Idempotency-Key` and its response. From 1s to 366 days."""
    timeouts: Timeouts = Timeouts()
    """How long is waited for whom."""
    limits: Limits = Limits()
    """Bounds, each with what happens beyond it."""

    def addresses(self) -> tuple[Address, ...]:
        """Return every address that the workers listen on."""
        return (*self.listen, self.control)


def _findings(settings: Tasks, environ: Mapping[str, str]) -> Iterator[Finding]:
    has_token = settings.control_token is not None or settings.control_token_file is not None
    yield from check_addresses(settings.listen, (), settings.control, has_token)
    has_password = settings.password is not None or settings.password_file is not None
    yield from check_tls(settings.tls, ("tls",))
    yield from check_control_tls(settings.control_tls, settings.control)
    yield from check_grpc(settings.grpc, has_password, ("grpc",))
    others = [*settings.listen, settings.control, *settings.grpc.listen]
    for number, address in enumerate(settings.grpc.listen):
        if any(collide(address, other) for other in others[: len(settings.listen) + 1 + number]):
            yield ("grpc", "listen", number), f"{address} collides with another address"
    if not has_password:
        for number, address in enumerate(settings.listen):
            if not address.is_loopback:
                message = f"{address} can be reached from other machines, so clients need password or password_file"
                yield ("listen", number), message
    if settings.store is not None and not settings.store.get_secret_value().startswith(SCHEMES):
        yield ("store",), "must begin with postgresql://"
    elif settings.store is not None and importlib.util.find_spec("psycopg") is None:
        yield ("store",), "PostgreSQL requires the package psycopg: pip install 'fastcore-services[postgres]'"
    if FilePath(settings.data).exists() and not FilePath(settings.data).is_dir():
        yield ("data",), f"{settings.data} is no directory"


_settings = ServiceSettings(Tasks, PREFIX, _findings, ("control_token", "password"))
load_settings, checked = _settings.load, _settings.checked
