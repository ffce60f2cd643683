"""Settings for health checks, outlier ejection, circuit breakers, retries and slow start. Durations are in seconds.

The algorithms are described in cext/include/fc/proxy/{probe,outlier,breaker,health}.h.
"""

from dataclasses import dataclass

__all__ = ["Breaker", "Health", "Outlier"]

@dataclass(frozen=True)
class Breaker:
    """Circuit breaker settings.

    Attributes:
        failures: Consecutive failures that open the breaker. 0 disables this trigger.
        percent: Failure percentage within `window` seconds that opens the breaker. 0 disables this trigger.
        volume: Minimum number of requests in the window for `percent` to apply.
        open: Seconds until an open breaker becomes half-open. It then admits one trial request, and another if that
            one has not finished after ten seconds.
    """

    failures: int = 5
    percent: int = 0
    volume: int = 20
    window: float = 10.0
    open: float = 10.0

@dataclass(frozen=True)
class Outlier:
    """Outlier detection settings.

    Attributes:
        failures: Consecutive failures, including error statuses, that eject a target. 0 disables this trigger.
        ejection: Seconds until the first trial request to an ejected target. The time doubles twice.
    """

    failures: int = 0
    ejection: float = 10.0

@dataclass(frozen=True)
class Health:
    """Health tracking settings of an upstream.

    Attributes:
        healthy: Consecutive passed checks that mark a target healthy.
        unhealthy: Consecutive failed checks that mark a target unhealthy. 0 disables active checks.
        breaker: Circuit breaker for the whole upstream.
        failures: Response statuses that count as failures.
    """

    healthy: int = 0
    unhealthy: int = 0
    outlier: Outlier = ...
    breaker: Breaker | None = None
    failures: tuple[int, ...] = ...
    slow_start: float = 0.0
