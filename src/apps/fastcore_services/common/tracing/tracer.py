"""Opens the shared span queue in a worker, and runs the exporter process in the leader worker."""

import json
import logging
import time
from typing import Any

import gevent
from gevent import subprocess

from fastcore._internal.proxy.spans import SpanQueue
from fastcore.metrics import Metrics
from fastcore.shm import Region, RegionError
from fastcore_services.common.config.tracing import SpanExport
from fastcore_services.common.process.helper_process import HelperProcess
from fastcore_services.common.runtime import background

log = logging.getLogger("fastcore")

LEADER_POLL_SECONDS = 1.0
# How long to wait for the exporter process to send the queued spans. Its startup alone can take seconds on a busy
# machine.
FLUSH_SECONDS = 10.0
RESTART_SECONDS = 10.0
HANDOVER_SECONDS = 2.0  # How long a stopping worker waits for the leader to take its last spans or to exit.


class Tracer:
    """Sets up request tracing in one worker.

    All workers add their spans to a shared queue. One elected worker runs the process that exports them.

    Args:
        prefix: Prefix of the metric names.
        exporter: The module of that process, which calls `exporter.export_spans`.
    """

    def __init__(self, settings: SpanExport, region: Region, metrics: Metrics, prefix: str, exporter: str):
        self._settings = settings
        self._region = region
        self._metrics = metrics
        self._exporter = exporter
        self._process: Any = None
        self._reader: Any = None
        self._greenlet: Any = None
        self._sent = metrics.counter(f"{prefix}_spans_sent", "Sampled requests exported to the collector")
        self._lost = metrics.counter(f"{prefix}_spans_lost", "Sampled requests whose export failed")
        self.queue: SpanQueue | None = None
        """The queue for sampled requests, or None if spans are not exported."""
        if settings.export is not None:
            try:
                self.queue = SpanQueue(region)
            except RegionError as error:
                log.error(
                    "tracing: cannot set up the span queue in shared memory: %s; span export is disabled until "
                    "the next restart",
                    error,
                )
        if self.queue is not None:
            self._greenlet = background.spawn(self._supervise_exporter)

    def stop(self) -> None:
        """Stop the exporter, and wait up to FLUSH_SECONDS for it to send the queued spans."""
        if self.queue is None:
            return
        self._greenlet.kill()
        # At shutdown, the leader may have flushed the queue before this worker finished its last request.
        deadline = time.monotonic() + HANDOVER_SECONDS
        while self.queue.pending and not self._metrics.is_leader() and time.monotonic() < deadline:
            gevent.sleep(0.02)
        try:
            with gevent.Timeout(FLUSH_SECONDS, TimeoutError()):
                if self._process is None and self.queue.pending and self._metrics.is_leader():
                    # This worker is responsible for exporting spans but has no exporter process yet, so start one to
                    # send the queued spans.
                    self._start()
                if self._process is not None and self._process.poll() is None:
                    self._process.stdin.close()
                    self._reader.get()
        except TimeoutError:
            log.warning("tracing: the export took more than %g s, so the remaining spans are dropped", FLUSH_SECONDS)
            if self._process is not None:
                self._process.kill()
        except OSError as error:
            log.error("tracing: failed to flush the queued spans: %s", error)

    def _supervise_exporter(self) -> None:
        """Run the exporter process while this worker is the leader, and restart it if it ends. This never returns."""
        while True:
            if not self._metrics.is_leader():
                gevent.sleep(LEADER_POLL_SECONDS)
            elif failure := self._export_while_leader():
                log.error("tracing: the exporter ended (%s); another starts in %g s", failure, RESTART_SECONDS)
                gevent.sleep(RESTART_SECONDS)

    def _export_while_leader(self) -> str | None:
        """Run the span exporter process for as long as this worker is the leader (the worker elected to export spans).

        Returns an error description if the process fails, or None once another worker has become the leader.
        """
        try:
            self._start()
            # The reader greenlet ends when the exporter exits, and its value is the exit status.
            while not gevent.wait([self._reader], LEADER_POLL_SECONDS):
                if not self._metrics.is_leader():
                    self._process.stdin.close()
                    self._reader.get()
                    self._process = None
                    return None
            return f"exit status {self._reader.get()}"
        except OSError as error:
            return str(error)

    def _start(self) -> None:
        """Start the span exporter process and send it its settings.

        `_process` is set last, so that if `stop` interrupts this method, it never sees a process that has no settings.
        """
        settings = self._settings
        options = {
            "region": self._region.fd,
            "export": settings.export,
            "headers": {name: value.get_secret_value() for name, value in settings.export_headers.items()},
            "timeout": settings.export_timeout / 1000,
            "interval": settings.export_interval / 1000,
            "service_name": settings.service_name,
        }
        process = HelperProcess(self._exporter, stdout=subprocess.PIPE, pass_fds=[self._region.fd])
        process.send_settings(options)
        self._process = process
        # Read the exporter's counts of sent and lost spans in a separate greenlet. `stop()` kills the current greenlet,
        # so reading them here could lose the last counts.
        self._reader = gevent.spawn(self._read_reports, process)

    def _read_reports(self, process: Any) -> object:
        """Add the exporter's reports to the metrics until it exits, and return its exit status."""
        for line in process.stdout:
            if line.endswith(b"\n"):  # An exporter that is killed may leave an incomplete last line.
                report = json.loads(line)
                self._sent.inc(report["sent"])
                self._lost.inc(report["lost"])
        return process.wait()
