"""Settings for health checks, outlier ejection, circuit breakers, retries and slow start. Durations are in seconds.

The algorithms are described in cext/include/fc/proxy/{probe,outlier,breaker,health}.h.
"""

from dataclasses import dataclass

from libc.stdint cimport INT32_MAX, uint32_t, uint64_t
from libc.string cimport memset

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
    outlier: Outlier = Outlier()
    breaker: Breaker | None = None
    # 501 and 505 do not count as failures, because any client can provoke them.
    failures: tuple[int, ...] = (500, 502, 503, 504, *range(506, 600))
    slow_start: float = 0.0


cdef uint32_t _ms(object seconds, str name) except? 0xffffffff:
    value = round(float(seconds) * 1000)
    if not 0 <= value <= INT32_MAX:
        raise ValueError(f"{name} must be between 0 and {INT32_MAX // 1000} seconds, not {seconds!r}")
    return <uint32_t>value


cdef uint32_t _number(object value, str name, uint32_t minimum, uint32_t maximum) except? 0xffffffff:
    if not minimum <= value <= maximum:
        raise ValueError(f"{name} must be between {minimum} and {maximum}, not {value!r}")
    return <uint32_t>value


cdef int _fill_breaker(fc_breaker_settings *settings, object breaker) except -1:
    """Validate a Breaker and copy it to `settings`."""
    settings.failures = _number(breaker.failures, "failures", 0, 1023)
    settings.percent = _number(breaker.percent, "percent", 0, 100)
    settings.volume = _number(breaker.volume, "volume", 1, 1 << 19)
    settings.window_ms = _ms(breaker.window, "window")
    settings.open_ms = _ms(breaker.open, "open")
    settings.trial_ms = 10_000  # Trial requests expire after this time, in case their worker has crashed.
    if settings.percent and settings.window_ms < 100:
        raise ValueError(f"the circuit breaker's window must be at least 0.1 seconds, not {breaker.window!r}")
    return 0


cdef int fill_statuses(fc_status_set *set, object statuses) except -1:
    for status in statuses:
        fc_status_add(set, _number(status, "status", 100, 599))
    return 0


cdef int fill(fc_health_settings *s, object health) except -1:
    """Validate the Health object `health` and copy it to the C settings `s`."""
    memset(s, 0, sizeof(fc_health_settings))
    s.probe.healthy = _number(health.healthy, "healthy", 0, 1000)
    s.probe.unhealthy = _number(health.unhealthy, "unhealthy", 0, 1000)
    s.outlier.failures = _number(health.outlier.failures, "failures", 0, 1000)
    s.outlier.eject_ms = _ms(health.outlier.ejection, "ejection")
    if health.breaker is not None:
        _fill_breaker(&s.upstream_breaker, health.breaker)
    fill_statuses(&s.failures, health.failures)
    s.slow_start_ms = _ms(health.slow_start, "slow_start")
    return 0


cdef str probe_name(fc_probe_state state):
    return {FC_PROBE_HEALTHY: "healthy", FC_PROBE_UNHEALTHY: "unhealthy"}.get(state, "unknown")


cdef str _breaker_name(uint64_t word, uint64_t now_ms):
    names = {FC_BREAKER_CLOSED: "closed", FC_BREAKER_OPEN: "open", FC_BREAKER_HALF_OPEN: "half_open"}
    return names[fc_breaker_state_at(word, now_ms)]


cdef dict target_view(const fc_health_settings *s, const fc_health_cell *cell, uint64_t now_ms):
    """Return an endpoint's health as a dict, omitting the keys of disabled features.

    `check` is the health check result, and `ejected_for` the seconds until an ejected endpoint's next trial.
    """
    view = {"ejected_for": fc_outlier_wait_ms(cell.eject, now_ms) / 1000.0}
    if s.probe.unhealthy:  # This threshold is 0 if health checks are disabled.
        view["check"] = probe_name(fc_probe_state_of(cell.probe))
    return view


cdef dict upstream_view(const fc_upstream_health *h, uint64_t now_ms):
    """Return this worker's circuit breaker and retry counters for an upstream, as a dict.

    If the upstream has a circuit breaker, `breaker` is its state. If it has active health checks, `checker_pid` is the
    PID of the worker that runs them.
    """
    view = {"opened": h.opened, "stopped": h.breaker_rejections, "denied": h.retries_denied}
    if fc_breaker_enabled(&h.settings.upstream_breaker):
        view["breaker"] = _breaker_name(h.cell.breaker, now_ms)
    if h.settings.probe.unhealthy:  # This threshold is 0 if health checks are disabled.
        view["checker_pid"] = fc_leader_pid(h.cell.lead)
    return view
