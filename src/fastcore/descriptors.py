"""The limit on open files, and reports of the connections that a worker had to reject.

The reactor reserves the highest descriptors for storage, logs, admin ports, peers and upstreams; see fc/accept.h.
"""

import contextlib
import math
import os
import resource
import time
from collections.abc import Callable
from logging import Logger

from fastcore.metrics import Metrics
from fastcore.reactor import Reactor

__all__ = ["RejectionReporter", "raise_file_limit"]

LOG_INTERVAL = 10.0  # seconds


def raise_file_limit() -> int:
    """Raise the soft limit on open files to the hard limit, and return the new soft limit."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    with contextlib.suppress(ValueError, OSError):  # The hard limit can exceed the kernel's fs.nr_open.
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


class RejectionReporter:
    """Copies a reactor's counts of rejected connections and accept errors to the metrics and the log."""

    def __init__(self, reactor: Reactor, metrics: Metrics, log: Logger, clock: Callable[[], float] = time.monotonic):
        self._reactor, self._log, self._clock = reactor, log, clock
        self._counters = {
            "rejected": metrics.counter(
                "fastcore_connections_rejected", "Connections closed because of a connection or file descriptor limit"
            ),
            "accept_errors": metrics.counter("fastcore_accept_errors", "Failed attempts to accept a connection"),
        }
        self._published = self._logged = reactor.stats()
        self._logged_at = -math.inf

    def report(self) -> None:
        """Update the metrics. Log what has happened since the last message, at most once per LOG_INTERVAL."""
        stats = self._reactor.stats()
        for name, counter in self._counters.items():
            counter.inc(stats[name] - self._published[name])
        self._published = stats
        rejected, errors = (stats[name] - self._logged[name] for name in self._counters)
        if not (rejected or errors) or self._clock() < self._logged_at + LOG_INTERVAL:
            return
        self._logged, self._logged_at = stats, self._clock()
        if rejected:
            self._log.warning(
                "rejected %d connections: too many are open for the configured connection limit or for the limit of "
                "%d open files (ulimit -Hn)",
                rejected,
                resource.getrlimit(resource.RLIMIT_NOFILE)[0],
            )
        if errors:
            reason = os.strerror(stats["accept_errno"])
            self._log.error("cannot accept connections: %s; clients wait in the kernel's queue", reason)
