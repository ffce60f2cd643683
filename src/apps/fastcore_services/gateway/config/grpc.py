"""Settings for gRPC upstreams."""

from collections.abc import Iterator
from typing import Annotated, Any, ClassVar, Literal

from pydantic import BeforeValidator

from fastcore_services.common.config.base import Finding, Listed, Section, TrueAsDefaults
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.gateway.config.health import Retries
from fastcore_services.gateway.config.switch import OrFalse

# The names of the gRPC statuses, indexed by code.
GRPC_STATUSES = (
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
)


def _error_status(value: Any) -> str:
    for code, name in enumerate(GRPC_STATUSES):
        if code and str(value).upper() in (name, str(code)):
            return name
    raise ValueError(f"invalid gRPC error status {value!r}: must be a name such as UNAVAILABLE, or a code from 1 to 16")


class Grpc(Section):
    failure_statuses: Annotated[tuple[Annotated[str, BeforeValidator(_error_status)], ...], Listed] = (
        "UNAVAILABLE",
        "DATA_LOSS",
    )
    """gRPC statuses, by name or code, that count as failures for `outlier` and `breaker`. Clients can provoke most
    others, such as INTERNAL with a malformed message.
    """
    # A connection with open streams is checked with a PING after this long without input. By default, gRPC servers
    # disconnect a client that pings more often.
    PING_SECONDS: ClassVar[float] = 300.0

    def failure_mask(self) -> int:
        """Return a mask with the bit `1 << code` set for each of `failure_statuses`."""
        return sum({1 << GRPC_STATUSES.index(name) for name in self.failure_statuses})


GrpcOrSwitch = Annotated[Grpc | Literal[False], OrFalse, TrueAsDefaults]


def check_grpc(at: Path, serves_grpc: bool, http2: bool, retries: Retries) -> Iterator[Finding]:
    """Yield errors for gRPC settings on an upstream that cannot serve gRPC."""
    if serves_grpc and not http2:
        yield (*at, "grpc"), "grpc requires `http2: true` on the upstream"
    if "unavailable" in retries.on and not serves_grpc:
        yield (*at, "retries", "on"), "`unavailable` requires an upstream with `grpc: true`"
