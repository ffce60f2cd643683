"""Upstream resilience settings: health checks, outlier ejection, circuit breakers, retries and load shedding."""

import re
from collections.abc import Iterable, Iterator
from typing import Annotated, Any, ClassVar, Literal

from pydantic import AfterValidator, BeforeValidator, Field

from fastcore._internal.proxy import Adaptive as EngineAdaptive
from fastcore_services.common.config import masking
from fastcore_services.common.config.base import Finding, Listed, Section, TrueAsDefaults
from fastcore_services.common.config.units import Duration, Timeout, Whole
from fastcore_services.common.config.yaml_source import Path

_STATUS = re.compile(r"[1-5](xx|[0-9]{2})")
_REQUEST_PATH = re.compile(r"/[\x21-\x22\x24-\x7e]*")  # Matches a URL path of visible ASCII characters other than "#".
_HOST = re.compile(r"([A-Za-z0-9._-]+|\[[0-9a-fA-F:]+\])(:[0-9]{1,5})?")


def _status(value: Any) -> str:
    is_number = isinstance(value, int) and not isinstance(value, bool)
    text = str(value) if is_number else value
    if not isinstance(text, str) or not _STATUS.fullmatch(text):
        raise ValueError(f"invalid status {value!r}: must be a code such as 503 or a class such as 5xx")
    return text


def _retry_condition(value: Any) -> str:
    if value in ("reset", "timeout", "unavailable"):
        return str(value)
    try:
        return _status(value)
    except ValueError:
        raise ValueError(
            f"invalid retry condition {value!r}: must be reset, timeout, unavailable, or a status such as 503 or 5xx"
        ) from None


def _interval(value: int) -> int:
    if value < 100:
        raise ValueError("the health check interval must be at least 100ms")
    return value


def _check_path(value: str) -> str:
    if not isinstance(value, str) or not _REQUEST_PATH.fullmatch(value):
        raise ValueError("the health check path must start with /, as in /healthz, and must not contain spaces or '#'")
    return value


def _check_host(value: str) -> str:
    if not isinstance(value, str) or not _HOST.fullmatch(value):
        raise ValueError(f"invalid host {value!r}: must be a host name or IP address, with an optional port")
    return value


Status = Annotated[str, BeforeValidator(_status)]
RetryCondition = Annotated[str, BeforeValidator(_retry_condition)]
RequestPath = Annotated[str, BeforeValidator(_check_path), masking.SecretUrl]
HostText = Annotated[str, BeforeValidator(_check_host)]
ConsecutiveFailures = Annotated[int, Field(ge=0, le=1000), Whole]
ResultCount = Annotated[int, Field(ge=1, le=1000), Whole]
Percent = Annotated[int, Field(ge=0, le=100), Whole]


def status_codes(statuses: Iterable[str]) -> tuple[int, ...]:
    """Expand patterns such as `503` and `5xx` to a sorted tuple of status codes."""
    codes: set[int] = set()
    for status in statuses:
        if status.endswith("xx"):
            first = int(status[0]) * 100
            codes.update(range(first, first + 100))
        else:
            codes.add(int(status))
    return tuple(sorted(codes))


def failure_status_codes(statuses: Iterable[str]) -> tuple[int, ...]:
    """Expand patterns such as `5xx` to the HTTP status codes that count as upstream failures.

    501 and 505 count only if they are listed by number, because any client can provoke them with an unknown method or
    protocol version.
    """
    listed = tuple(statuses)
    return tuple(code for code in status_codes(listed) if code not in (501, 505) or str(code) in listed)


# For each type of health check, the keys that do not apply to it.
INAPPLICABLE_KEYS = {
    "http": ("service",),
    "tcp": ("path", "host", "statuses", "service"),
    "grpc": ("path", "statuses"),
}


class HealthCheck(Section):
    type: Literal["http", "tcp", "grpc"] = "http"
    """`http` sends a GET request and checks the status. `grpc` calls `grpc.health.v1.Health/Check` and requires
    `http2`. `tcp` only opens a connection.
    """
    path: RequestPath = "/"
    """Path of the health check request. It may include a query."""
    port: Annotated[int, Field(ge=1, le=65_535), Whole] | None = None
    """Port to check instead of the target's, such as an admin port. The upstream's `tls` and `http2` still apply."""
    host: HostText | None = None
    """Host header of the health check request. The default is the target's address."""
    statuses: Annotated[tuple[Status, ...], Listed, Field(min_length=1)] = ("2xx",)
    """Response statuses that count as healthy, such as 200 or 2xx."""
    service: Annotated[str, Field(max_length=100)] = ""
    """The service name for a `grpc` check. An empty name checks the whole server."""
    interval: Annotated[Duration, AfterValidator(_interval)] = 5_000
    """Time between two checks of a target, with 10% jitter. At least 100ms."""
    timeout: Timeout = 2_000
    """Time after which a health check fails."""
    healthy: ResultCount = 2
    """Consecutive successful checks that mark a target healthy. The first check alone sets the initial state."""
    unhealthy: ResultCount = 3
    """Consecutive failed checks that mark a target unhealthy."""


class Outlier(Section):
    failures: ConsecutiveFailures = 0
    """Consecutive failures, including `failure_statuses`, that also eject a target while half of the targets remain.
    With 0, only a target that is unreachable or has stopped responding is ejected.
    """
    ejection: Timeout = 10_000
    """Time until an ejected target receives a trial request. It doubles after the first and the second trial. A target
    that refuses connections is tried every second.
    """


class Adaptive(Section):
    # The limit is recalculated at this interval, which is extended until ten responses have arrived.
    WINDOW_SECONDS: ClassVar[float] = 0.5

    maximum: Annotated[int, Field(ge=1, le=1_000_000), Whole] = 1000
    """Upper bound of the concurrency limit per worker, which starts at 20."""

    def engine(self) -> EngineAdaptive:
        """Convert these settings to the proxy engine's representation."""
        return EngineAdaptive(self.maximum, self.WINDOW_SECONDS)


class Breaker(Section):
    failures: ConsecutiveFailures = 5
    """Consecutive failures that open the circuit breaker. 0 disables this trigger."""
    percent: Percent = 0
    """Percentage of failed requests, out of at least 20 within 10s, that opens the breaker. 0 disables this trigger."""
    open: Timeout = 10_000
    """How long the circuit breaker stays open before it admits a trial request."""


class Retries(Section):
    attempts: Annotated[int, Field(ge=0, le=10), Whole] = 2
    """Maximum retries per request. Only idempotent or unsent requests are retried, and only before the response
    starts.
    """
    on: Annotated[tuple[RetryCondition, ...], Listed] = ("reset", "timeout")
    """Conditions that trigger a retry: `reset` (the connection closed before the first response byte), `timeout` (the
    first byte did not arrive in time), and statuses such as 503 or 5xx. After a connect failure, the next target is
    always tried. `unavailable` retries a gRPC call that got that status before any headers or messages; use it only if
    such calls are safe to repeat.
    """

    def statuses(self) -> tuple[int, ...]:
        """Return the response statuses that `on` names."""
        return failure_status_codes(word for word in self.on if word[0].isdigit())


def check_health(at: Path, check: HealthCheck | None, breaker: Breaker | None, http2: bool) -> Iterator[Finding]:
    """Yield conflicts between an upstream's health check and circuit breaker settings."""
    if check is not None:
        if check.timeout > check.interval:
            yield (*at, "health_check", "timeout"), "the health check timeout must not exceed its interval"
        if check.type == "grpc" and not http2:
            yield (*at, "health_check", "type"), "a gRPC health check requires `http2: true` on the upstream"
        for key in INAPPLICABLE_KEYS[check.type]:
            if key in check.model_fields_set:
                yield (*at, "health_check", key), f"{key} has no effect with type {check.type}"
    if breaker is not None and not breaker.failures and not breaker.percent:
        yield (*at, "breaker"), "failures and percent are both 0, so the breaker would never open"


AdaptiveOrTrue = Annotated[Adaptive, TrueAsDefaults]
