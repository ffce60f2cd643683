"""Schedules active health checks.

Workers compete for a lease on each upstream. The holder runs the checks and stores the results in shared memory. A dead
holder is replaced within a second, and a stalled one when its lease expires.
"""

import logging
import random
import time
from collections.abc import Callable

import gevent
import gevent.event

from fastcore._internal.proxy import Endpoint, Upstream
from fastcore._internal.proxy.resilience import Breaker, Health, Outlier
from fastcore_services.common.runtime import background
from fastcore_services.gateway.config import health as model
from fastcore_services.gateway.config.model import Upstream as UpstreamModel
from fastcore_services.gateway.data.tls import HealthCheckTls
from fastcore_services.gateway.upstreams.probe import probe_target
from fastcore_services.gateway.upstreams.probe_common import CheckFailedError

log = logging.getLogger("fastcore.gateway")

# A worker must hold an upstream's lease to run its health checks. It renews the lease at this interval, and loses it
# after three intervals without a renewal.
LEASE_RENEWAL_SECONDS = 1.0


def engine_health(upstream: UpstreamModel) -> Health:
    """Build the proxy engine's options for detecting and handling the failures of an upstream."""
    check = upstream.health_check
    return Health(
        healthy=check.healthy if check else 0,
        unhealthy=check.unhealthy if check else 0,
        outlier=Outlier(upstream.outlier.failures, upstream.outlier.ejection / 1000),
        breaker=_breaker(upstream.breaker) if upstream.breaker else None,
        failures=model.failure_status_codes(upstream.failure_statuses),
        slow_start=upstream.slow_start / 1000,
    )


def _breaker(breaker: model.Breaker) -> Breaker:
    return Breaker(failures=breaker.failures, percent=breaker.percent, open=breaker.open / 1000)


class HealthChecker:
    """Runs the health checks of one upstream. A lease ensures that only one worker runs them at a time.

    Args:
        count: Called after each check with the target's name and whether it passed.
    """

    def __init__(
        self,
        upstream: Upstream,
        check: model.HealthCheck,
        count: Callable[[str, bool], None],
        tls: HealthCheckTls | None = None,
        http2: bool = False,
    ):
        self._upstream = upstream
        self._tls = tls
        self._http2 = http2
        self._check = check
        self._count = count
        self._targets: dict[str, Endpoint] = {}
        self._due: dict[str, float] = {}  # The time of each target's next check.
        self._loop: gevent.Greenlet[[], None] | None = None
        self._probes: dict[str, gevent.Greenlet[..., None]] = {}
        self._is_skipping = False  # Whether the last check could not run for lack of descriptors or memory.
        self._changed = gevent.event.Event()  # This wakes the loop when the targets change.

    def set_targets(self, endpoints: list[Endpoint]) -> None:
        self._targets = {endpoint.name(): endpoint for endpoint in endpoints}
        self._due = {name: due for name, due in self._due.items() if name in self._targets}
        self._changed.set()  # A new target gets no traffic before its first check.

    def start(self) -> None:
        self._loop = background.spawn(self._run)

    def stop(self) -> None:
        """Stop the health checks, and release this worker's lease on them so that another worker can run them."""
        for greenlet in (self._loop, *self._probes.values()):
            if greenlet is not None:
                greenlet.kill(block=False)
        self._upstream.release_check_lease()

    def unknown(self) -> list[str]:
        """Return the addresses of the targets that have not been checked yet."""
        return [view["address"] for view in self._upstream.endpoints() if view["check"] == "unknown"]

    def _run(self) -> None:
        """Renew or try to take the lease, and start the due checks while this worker holds it. This never returns."""
        while True:
            pause = LEASE_RENEWAL_SECONDS
            if self._upstream.acquire_check_lease():
                pause = self._start_due_checks()
            else:
                self._due.clear()
            self._changed.wait(pause)
            self._changed.clear()

    def _start_due_checks(self) -> float:
        """Start the checks that are due, and return the seconds until the next one."""
        now = time.monotonic()
        next_wakeup = now + LEASE_RENEWAL_SECONDS
        for name in self._targets:
            due = self._due.get(name, now)
            if due <= now:
                if name not in self._probes:
                    self._probes[name] = gevent.spawn(self._probe, name, self._targets[name])
                # Randomize the delay until the next health check. New targets all get their first check at the same
                # moment, so the delay after that check uses a wider range to spread them out.
                min_factor, max_factor = (0.9, 1.1) if name in self._due else (0.1, 1.1)
                due = now + self._check.interval / 1000 * random.uniform(min_factor, max_factor)  # noqa: S311
                self._due[name] = due
            next_wakeup = min(next_wakeup, due)
        return max(0.001, next_wakeup - now)

    def _probe(self, name: str, endpoint: Endpoint) -> None:
        """Check one endpoint, record the result, and log a change of its health."""
        failure = ""
        try:
            probe_target(endpoint, self._check, self._tls, self._http2)
        except CheckFailedError as error:
            failure = str(error)
        except OSError as error:
            if not self._is_skipping:
                log.error(
                    "upstream %s: skipping health checks because the gateway is out of resources: %s",
                    self._upstream.name,
                    error.strerror,
                )
            self._is_skipping = True
            return
        finally:
            self._probes.pop(name, None)
        self._is_skipping = False
        old_health = next((view["check"] for view in self._upstream.endpoints() if view["address"] == name), None)
        new_health = self._upstream.record_check(name, not failure)
        self._count(name, not failure)
        if new_health == "unhealthy" and old_health != new_health:
            log.warning("upstream %s: %s is unhealthy: %s", self._upstream.name, name, failure)
        elif old_health == "unhealthy" and old_health != new_health:
            log.warning("upstream %s: %s is healthy again", self._upstream.name, name)
