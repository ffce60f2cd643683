"""The section `grpc` of the task queue's settings."""

import importlib.util
from collections.abc import Iterator
from typing import Annotated

from pydantic import Field

from fastcore_services.common.config.base import Finding, Listed, Section
from fastcore_services.common.config.tls import Tls, check_tls
from fastcore_services.common.config.units import Size, SocketAddress, Whole
from fastcore_services.common.config.yaml_source import Path

LIBRARIES = ("grpc", "grpc_health", "grpc_reflection", "google.rpc")


class Grpc(Section):
    listen: Annotated[tuple[SocketAddress, ...], Listed, Field(max_length=64)] = ()
    """Addresses that speak gRPC, as `127.0.0.1:7421`; without any nobody does."""
    tls: Tls | None = None
    """Without it calls, and the password in them, can be read on their way. The gRPC library requires the defaults of
    `minimum_version`, `ciphers`, `session_tickets`, `ticket_hours` and the `required` and `depth` of client
    certificates."""
    message_bytes: Annotated[Size, Field(ge=1024, le=1 << 30)] = 16 << 20
    """A request; longer ones are refused."""
    calls: Annotated[int, Field(ge=1, le=1_000_000), Whole] = 10_000
    """At a time, workers' streams among them; those beyond it are refused."""


def check_grpc(grpc: Grpc, has_password: bool, place: Path) -> Iterator[Finding]:
    """place: of the section."""
    if not grpc.listen:
        return
    if not all(map(_is_installed, LIBRARIES)):
        yield (*place, "listen"), "needs gRPC: pip install 'fastcore-services[grpc]'"
    for number, address in enumerate(grpc.listen):
        if not address.is_loopback and not has_password:
            yield (
                (*place, "listen", number),
                f"{address} can be reached from other machines, so the broker needs a password, which clients send",
            )
    yield from check_tls(grpc.tls, (*place, "tls"))
    if grpc.tls is not None:
        for path in _unsupported(grpc.tls):
            yield (*place, "tls", *path), "the gRPC library does not support this setting; it must keep its default"


def _unsupported(tls: Tls) -> Iterator[Path]:
    """Yield the settings that differ from their default although gRPC's Python API cannot apply them."""
    for name in ("minimum_version", "ciphers", "session_tickets", "ticket_hours"):
        if getattr(tls, name) != Tls.model_fields[name].default:
            yield (name,)
    if (clients := tls.client_certificates) is not None:
        for name in ("required", "depth"):
            if getattr(clients, name) != type(clients).model_fields[name].default:
                yield ("client_certificates", name)


def _is_installed(library: str) -> bool:
    try:
        return importlib.util.find_spec(library) is not None
    except ModuleNotFoundError:
        return False
