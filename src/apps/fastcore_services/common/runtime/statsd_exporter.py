"""Sends a service's metrics to statsd. Every worker runs an exporter, and one of them performs each flush."""

import logging
import time
from collections.abc import Callable
from typing import TYPE_CHECKING

import falcon
import gevent
import gevent.event

from fastcore.shm import RegionError
from fastcore_services.common.config.statsd import Statsd
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.threads import in_thread

if TYPE_CHECKING:
    from fastcore.worker import FastcoreWorker

log = logging.getLogger("fastcore")

STOP_SECONDS = 2.0  # The longest time that the last flush may delay a worker's exit.
STATE_SECTION = "statsd.state"
# Offsets of the flags in STATE_SECTION.
ENABLED = 0
FAILING = 1


class StatsdExporter:
    """Flushes the metrics of all workers at each interval, and once more when this worker stops.

    Args:
        service: The name of the service, which follows the prefix in each metric name.
        settings: None disables the exporter.
        refresh: Updates the metrics that are computed on demand, as a request for /metrics does.
    """

    def __init__(self, service: str, settings: Statsd | None, worker: FastcoreWorker, refresh: Callable[[], None]):
        self._greenlet: gevent.Greenlet[..., None] | None = None
        if settings is None:
            if STATE_SECTION in worker.region.sections():  # A reload has disabled statsd.
                worker.region.section(STATE_SECTION)[ENABLED] = False
            return
        from fastcore.metrics.statsd import Flusher

        self._settings = settings
        self._worker = worker
        self._refresh = refresh
        self._stopping = gevent.event.Event()
        prefix = [part for part in settings.prefix.split(".") if part]
        if not prefix or prefix[-1] != service:
            prefix.append(service)
        try:
            self._state = worker.region.section(STATE_SECTION, 2)  # It has one byte each for ENABLED and FAILING.
            self._flusher = Flusher(
                worker.metrics,
                region=worker.region,
                host=settings.address.host,
                port=settings.address.port,
                prefix=".".join(prefix),
                strip=(f"fastcore_{service}_", "fastcore_"),
                tags=settings.tags if settings.format == "dogstatsd" else None,
            )
            if worker.generation > 1 and not self._state[ENABLED]:
                # A reload has enabled statsd. Discard the earlier counts, which would appear as one spike.
                in_thread(self._flusher.take)
        except (RegionError, TimeoutError) as error:
            log.error("statsd: this worker cannot send metrics: %s; restart the service", error)
            return
        self._state[ENABLED] = True
        self._greenlet = background.spawn(self._run)

    def stop(self) -> None:
        """Send the remaining changes, and stop. `refresh` must still work."""
        if self._greenlet is not None:
            self._stopping.set()
            self._greenlet.join(STOP_SECONDS)
            self._greenlet.kill(block=False)

    def _run(self) -> None:
        """Flush at each multiple of the interval, and a last time when `stop` is called."""
        interval = self._settings.interval / 1000
        while True:
            # All workers compute the same times, so that they can agree on which of them performs each flush.
            due = (time.monotonic() // interval + 1) * interval
            if self._stopping.wait(max(0.0, due - time.monotonic())):
                self._flush(due=None)
                return
            # A worker that a reload has replaced may drain for a long time, and its settings are out of date.
            if self._worker.alive or self._worker.generation == self._worker.handoff.current():
                self._flush(due)

    def _flush(self, due: float | None) -> None:
        """Perform the flush at the time `due` unless another worker does. With None, flush in any case."""
        problem = ""
        try:
            if due is not None and not in_thread(self._flusher.claim, due):
                return
            try:
                self._refresh()
            except Exception as error:  # An unavailable store must neither stop the other metrics nor fail /readyz.
                reason = error.description if isinstance(error, falcon.HTTPError) else repr(error)
                problem = f"cannot update the metrics, so some values are stale: {reason}"
            self._flusher.send(in_thread(self._flusher.take))
        except OSError as error:
            problem = f"cannot send metrics to {self._settings.address}: {error.strerror or error}"
        if problem and not self._state[FAILING]:
            log.error("statsd: %s; retrying at each interval", problem)
        elif not problem and self._state[FAILING]:
            log.info("statsd: sending metrics to %s again", self._settings.address)
        self._state[FAILING] = bool(problem)
