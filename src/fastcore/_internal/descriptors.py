"""Raises the process's limit on open files, and reports the connections that a worker had to reject.

The reactor reserves the highest descriptors for storage, logs, admin ports, peers and upstreams; see fc/net/accept.h.
"""

import contextlib
import fcntl
import math
import os
import resource
import time
from collections.abc import Callable
from logging import Logger
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from fastcore.metrics import Metrics
    from fastcore.reactor import Reactor

__all__ = [
    "HOW_TO_RAISE",
    "INHERITED_FILES_MAX",
    "RejectionReporter",
    "describe_file_limit",
    "grow_file_table",
    "raise_file_limit",
]

LOG_INTERVAL = 10.0  # Minimum seconds between two log reports.
FILES_MAX = 1 << 20  # Cap on the open file limit, because containers often have a hard limit above one billion.
INHERITED_FILES_MAX = 1 << 16
"""Cap on the open file limit of a process that starts other programs. They inherit the limit, and some of them loop
over every possible descriptor.
"""
TABLE_ENTRIES_MAX = 1 << 16  # A descriptor table of this size takes about 0.5 MB of kernel memory.
NR_OPEN = Path("/proc/sys/fs/nr_open")
HOW_TO_RAISE = "ulimit -Hn, LimitNOFILE= in systemd, --ulimit nofile= in Docker"


def raise_file_limit(ceiling: int = FILES_MAX) -> int:
    """Raise the soft limit on open files to the lower of the hard limit and `ceiling`, and return the new soft limit.

    A soft limit that is already higher is left unchanged.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(OSError, ValueError):
        hard = min(hard, int(NR_OPEN.read_text()))  # The kernel rejects setrlimit if the hard limit exceeds fs.nr_open.
    if soft < min(hard, ceiling):
        with contextlib.suppress(OSError, ValueError):  # A sandbox may forbid the call.
            resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, ceiling), hard))
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def grow_file_table() -> None:
    """Extend the kernel's table of this process's descriptors to the soft limit, or to TABLE_ENTRIES_MAX entries.

    Linux otherwise doubles the table on demand, starting at 64 entries. In a process with threads, each doubling blocks
    the caller for an RCU grace period, often over 10 ms, which would delay all of the event loop's requests.
    """
    highest = min(resource.getrlimit(resource.RLIMIT_NOFILE)[0], TABLE_ENTRIES_MAX) - 1
    with contextlib.suppress(OSError), Path(os.devnull).open("rb") as null:
        # Creating a descriptor with a high number grows the table, and closing it does not shrink the table.
        os.close(fcntl.fcntl(null, fcntl.F_DUPFD_CLOEXEC, highest))


def describe_file_limit() -> str:
    """Return the soft limit on open files and its relation to the hard limit, for the log."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return f"{soft} (the hard limit)" if soft == hard else f"{soft} (capped; the hard limit is {hard})"


class RejectionReporter:
    """Reports connections that a worker rejected or could not accept or open, in the metrics and in the log."""

    def __init__(self, reactor: Reactor, metrics: Metrics, log: Logger, clock: Callable[[], float] = time.monotonic):
        self._reactor = reactor
        self._log = log
        self._clock = clock
        self._counters = {
            "rejected": metrics.counter(
                "fastcore_connections_rejected", "Connections closed because of a connection or file descriptor limit"
            ),
            "accept_errors": metrics.counter("fastcore_accept_errors", "Failed attempts to accept a connection"),
            "fd_shortages": metrics.counter(
                "fastcore_descriptor_shortages", "Attempts to connect to an upstream while no file descriptor was free"
            ),
        }
        self._published = reactor.stats()
        self._logged = self._published
        self._logged_at = -math.inf

    def report(self) -> None:
        """Update the metrics, and log new rejections, accept errors and descriptor shortages at most once per
        LOG_INTERVAL.
        """
        stats = self._reactor.stats()
        for name, counter in self._counters.items():
            counter.inc(stats[name] - self._published[name])
        self._published = stats
        rejected, accept_errors, shortages = (stats[name] - self._logged[name] for name in self._counters)
        if not (rejected or accept_errors or shortages) or self._clock() < self._logged_at + LOG_INTERVAL:
            return
        self._logged = stats
        self._logged_at = self._clock()
        if rejected:
            self._log.warning(
                "rejected %d connections: too many are open for the configured connection limit or for the limit of "
                "%d open files (ulimit -Hn)",
                rejected,
                resource.getrlimit(resource.RLIMIT_NOFILE)[0],
            )
        if shortages:
            self._log.warning(
                "requests are waiting for upstream connections, because their part of the limit of %d open files is "
                "in use (%s)",
                resource.getrlimit(resource.RLIMIT_NOFILE)[0],
                HOW_TO_RAISE,
            )
        if accept_errors:
            reason = os.strerror(stats["accept_errno"])
            self._log.error("cannot accept connections: %s; new clients are left waiting in the listen backlog", reason)
