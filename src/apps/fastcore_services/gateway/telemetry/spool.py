"""Metrics and log messages about the memory and temporary files that hold buffered bodies."""

import errno
import logging
import os
import time

from fastcore._internal.proxy import Proxy
from fastcore.metrics import Metrics
from fastcore_services.gateway.config.buffering import is_writable_directory

log = logging.getLogger("fastcore.gateway")

LOG_INTERVAL_SECONDS = 60
HINTS = {
    errno.EDQUOT: " (one client may use three quarters of buffering.total_disk_bytes)",
    errno.ENOSPC: " (the gateway leaves up to 1 GB free, and one client may use three quarters of the rest)",
}
GAUGES = {
    "memory_bytes": "Bytes of buffering.total_memory_bytes in use",
    "disk_bytes": "Bytes in temporary files, or reserved for uploads",
    "files": "Open temporary files for buffered bodies",
}


class SpoolMonitor:
    """Publishes one worker's usage of the spool, and explains failures in the log."""

    def __init__(self, proxy: Proxy, directory: str, metrics: Metrics, prefix: str):
        self._proxy = proxy
        self._directory = directory
        self._gauges = {name: metrics.gauge(f"{prefix}_spool_{name}", text) for name, text in GAUGES.items()}
        self._failures = metrics.counter(f"{prefix}_spool_failures", "Bodies that could not use a temporary file")
        self._refusals = metrics.counter(
            f"{prefix}_over_share", "Connections and requests refused because their client had used up its share"
        )
        self._published = 0  # The engine's count of failures at the last `publish`.
        self._refused = 0  # Its count of refusals at that time.
        self._next_log = 0.0
        self._next_refusal_log = 0.0
        if not directory:
            log.warning(
                "no temporary directory is writable (see buffering.directory): large bodies are streamed, "
                "and large uploads without Content-Length receive 503"
            )
        elif not is_writable_directory(directory):
            self._log("the directory is not writable (see buffering.directory)")

    def publish(self) -> None:
        """Update the spool's metrics. Log new failures and new refusals, each at most once a minute."""
        stats = self._proxy.spool_stats()
        for name, gauge in self._gauges.items():
            gauge.set(stats[name])
        new_failures = stats["failures"] - self._published
        self._published = stats["failures"]
        self._failures.inc(new_failures)
        # The lack of any directory has already been logged at start-up.
        if new_failures and self._directory and time.monotonic() >= self._next_log:
            self._next_log = time.monotonic() + LOG_INTERVAL_SECONDS
            code = stats["last_errno"]
            self._log(os.strerror(code) + HINTS.get(code, ""))
        new_refusals = stats["over_share"] - self._refused
        self._refused = stats["over_share"]
        self._refusals.inc(new_refusals)
        if new_refusals and time.monotonic() >= self._next_refusal_log:
            self._next_refusal_log = time.monotonic() + LOG_INTERVAL_SECONDS
            log.warning(
                "refusing %s, which has used up its share of buffering.total_memory_bytes or limits.connections; "
                "if it is an HTTP proxy, list it in trusted_proxies",
                stats["over_share_client"],
            )

    def _log(self, cause: str) -> None:
        log.error(
            "cannot buffer bodies in %s: %s; large uploads may receive 503, and upstreams must wait for slow clients",
            self._directory,
            cause,
        )
