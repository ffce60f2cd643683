"""The `grpc` section of the task queue's configuration."""

import importlib.util
from collections.abc import Iterator
from typing import Annotated

from pydantic import Field

from fastcore_services.common.config.base import Finding, Listed, Section
from fastcore_services.common.config.tls import Tls, check_tls
from fastcore_services.common.config.units import SocketAddress
from fastcore_services.common.config.yaml_source import Path

LIBRARIES = ("grpc", "grpc_health", "grpc_reflection", "google.rpc")


class Grpc(Section):
    listen: Annotated[tuple[SocketAddress, ...], Listed, Field(max_length=64)] = ()
    """Addresses that serve gRPC, such as `127.0.0.1:7421`. If empty, gRPC is disabled."""
    tls: Tls | None = None
    """Enables TLS. Without it, calls and the password are sent in plain text. The gRPC library cannot apply
    `minimum_version`.
    """


def check_grpc(grpc: Grpc, has_password: bool, section: Path) -> Iterator[Finding]:
    """Validate the gRPC settings, and yield (key path, message) for each error. Key paths start with `section`."""
    if not grpc.listen:
        return
    if not all(map(_is_installed, LIBRARIES)):
        yield (*section, "listen"), "requires the gRPC packages: pip install 'fastcore-services[grpc]'"
    for number, address in enumerate(grpc.listen):
        if not address.is_loopback and not has_password:
            yield (
                (*section, "listen", number),
                f"{address} is reachable from other machines, so the broker must have a password",
            )
    yield from check_tls(grpc.tls, (*section, "tls"))
    if grpc.tls is not None and grpc.tls.minimum_version != "1.2":  # 1.2 is the default.
        yield (*section, "tls", "minimum_version"), "the gRPC library does not support this setting; remove it"


def _is_installed(library: str) -> bool:
    try:
        return importlib.util.find_spec(library) is not None
    except ModuleNotFoundError:
        return False
