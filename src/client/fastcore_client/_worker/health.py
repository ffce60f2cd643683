"""The worker's HTTP health and metrics endpoints. Liveness requires that the worker is still fetching jobs."""

import json
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

import gevent

from fastcore._internal import logstream
from fastcore._internal.tls import ServerContext
from fastcore._internal.wsgi import WSGIServer
from fastcore.metrics import Metrics
from fastcore.reactor import Reactor
from fastcore_client._worker import crash_report
from fastcore_client._worker.job_table import RUNNING
from fastcore_client._worker.supervisor import Supervisor

STALL_SECONDS = 30.0  # The supervisor counts as hung after this long without a loop iteration.
CONNECTIONS_MAX = 256
PREFIX = "fastcore_worker"
OUTCOMES = ("done", "failed", "released")


class Health:
    """Derives health and metrics from the supervisor's state. Used from the health server's thread."""

    def __init__(self, supervisor: Supervisor):
        self._supervisor = supervisor
        self._mutex = threading.Lock()
        self._metrics = metrics = Metrics()
        self._jobs = [metrics.counter(f"{PREFIX}_jobs", "Finished jobs, by outcome", outcome=each) for each in OUTCOMES]
        self._running = metrics.gauge(f"{PREFIX}_running_jobs", "Jobs currently running")
        self._children = metrics.gauge(f"{PREFIX}_children", "Child processes that run jobs")
        self._memory = metrics.gauge(f"{PREFIX}_memory_bytes", "Total resident memory of the child processes")
        self._broker = metrics.gauge(f"{PREFIX}_broker_up", "1 if the broker responds to heartbeats")

    def liveness_failure(self) -> str:
        """Return why the liveness check fails, or "" if it passes."""
        now, supervisor = time.monotonic(), self._supervisor
        if now - supervisor.last_poll_at > STALL_SECONDS:
            return "the supervisor loop is stalled"
        working = [child for child in supervisor.children if child.is_active]
        if working and not supervisor.broker_unreachable and all(child.is_stuck(now) for child in working):
            return "all child processes have stopped fetching jobs"
        return ""

    def readiness_failure(self) -> str:
        """Return why the readiness check fails, or "" if it passes."""
        supervisor = self._supervisor
        if supervisor.broker_unreachable:
            return f"no response from the broker at {supervisor.broker}"
        for process_group in supervisor.process_groups:
            if process_group.size and not any(
                child.is_active for child in supervisor.children if child.group is process_group.group
            ):
                return f"no child process is ready for {process_group.name}"
        return ""

    def metrics(self, accept: str | None) -> tuple[str, bytes]:
        """Return the content type and body of the metrics response."""
        supervisor, children = self._supervisor, list(self._supervisor.children)
        with self._mutex:
            for number, counter in enumerate(self._jobs):
                total = supervisor.counts[number] + sum(child.table.counts[number] for child in children)
                counter.inc(max(0, total - counter.value))
            self._running.set(sum(child.table.count(RUNNING) for child in children))
            self._children.set(len(children))
            self._memory.set(sum(crash_report.resident_bytes(child.pid) for child in children))
            self._broker.set(int(not supervisor.broker_unreachable))
            for reason, number in supervisor.exit_counts.copy().items():
                exits = self._metrics.counter(f"{PREFIX}_child_exits", "Child process exits, by reason", reason=reason)
                exits.inc(number - exits.value)
            logstream.publish_drops(self._metrics)
            return self._metrics.exposition(accept)


def _application(health: Health) -> Callable[..., list[bytes]]:
    def application(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
        path, status, content_type = environ["PATH_INFO"], "200 OK", "application/json"
        if path == "/metrics":
            content_type, body = health.metrics(environ.get("HTTP_ACCEPT"))
        elif path in ("/livez", "/readyz"):
            reason, good = (
                (health.liveness_failure(), "alive") if path == "/livez" else (health.readiness_failure(), "ready")
            )
            body = json.dumps({"status": f"not {good}", "reasons": [reason]} if reason else {"status": good}).encode()
            status = "503 Service Unavailable" if reason else status
        else:
            status, content_type = "404 Not Found", "text/plain"
            body = b"not found; the endpoints are /livez, /readyz and /metrics\n"
        start_response(status, [("Content-Type", content_type), ("Content-Length", str(len(body)))])
        return [body]

    return application


def serve(supervisor: Supervisor, host: str, port: int, tls: Callable[[], ServerContext | None]) -> None:
    """Serve the health endpoints on a background thread until the process exits.

    Args:
        tls: Returns the listener's context, or None for cleartext. It runs on that thread and may spawn greenlets.

    Raises:
        OSError: The address cannot be bound.
    """
    listener = socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    started: Future[None] = Future()

    def run() -> None:
        try:
            reactor = Reactor()
            reactor.start()
            server = WSGIServer(reactor, _application(Health(supervisor)), environ={}, connections_max=CONNECTIONS_MAX)
            # With borrow=False, health connections cannot use the process's spare file descriptors, which are needed to
            # start child processes.
            server.listen(listener, tls(), admin=True, borrow=False)
        except Exception as error:
            started.set_exception(error)
            return
        started.set_result(None)
        gevent.get_hub().join()

    threading.Thread(target=run, name="health", daemon=True).start()
    started.result()
