"""Health and figures over HTTP: a worker lives when it fetches, not when its process exists."""

import json
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

import gevent

from fastcore import logstream
from fastcore.metrics import Metrics
from fastcore.reactor import Reactor
from fastcore.tasks._worker import crash_report
from fastcore.tasks._worker.job_table import RUNNING
from fastcore.tasks._worker.supervisor import Supervisor
from fastcore.tls import ServerContext
from fastcore.wsgi import WSGIServer

DEAF = 30.0  # seconds without a turn of the supervisor
CONNECTIONS_MAX = 256
PREFIX = "fastcore_worker"
OUTCOMES = ("done", "failed", "released")


class Health:
    """What a supervisor can say of itself, from another thread."""

    def __init__(self, supervisor: Supervisor):
        self._supervisor = supervisor
        self._mutex = threading.Lock()
        self._metrics = metrics = Metrics()
        self._jobs = [metrics.counter(f"{PREFIX}_jobs", "Jobs that ended here", outcome=each) for each in OUTCOMES]
        self._running = metrics.gauge(f"{PREFIX}_running_jobs", "Jobs that run now")
        self._children = metrics.gauge(f"{PREFIX}_children", "Processes that run jobs")
        self._memory = metrics.gauge(f"{PREFIX}_memory_bytes", "Memory of those processes")
        self._broker = metrics.gauge(f"{PREFIX}_broker_up", "1 when the broker answers")

    def why_dead(self) -> str:
        """Empty: it lives."""
        now, supervisor = time.monotonic(), self._supervisor
        if now - supervisor.looked > DEAF:
            return "the supervisor hangs"
        working = [child for child in supervisor.children if child.works]
        if working and not supervisor.is_silent and all(child.is_stuck(now) for child in working):
            return "no child fetches jobs"
        return ""

    def why_not_ready(self) -> str:
        """Empty: it is."""
        supervisor = self._supervisor
        if supervisor.is_silent:
            return f"no answer from the broker at {supervisor.broker}"
        for team in supervisor.teams:
            if team.size and not any(child.works for child in supervisor.children if child.group is team.group):
                return f"no child works yet for {team.name}"
        return ""

    def metrics(self, accept: str | None) -> tuple[str, bytes]:
        """Content type and text."""
        supervisor, children = self._supervisor, list(self._supervisor.children)
        with self._mutex:
            for number, counter in enumerate(self._jobs):
                total = supervisor.counts[number] + sum(child.ledger.counts[number] for child in children)
                counter.inc(max(0, total - counter.value))
            self._running.set(sum(child.ledger.count(RUNNING) for child in children))
            self._children.set(len(children))
            self._memory.set(sum(crash_report.memory_of(child.pid) for child in children))
            self._broker.set(int(not supervisor.is_silent))
            for how, number in supervisor.endings.copy().items():
                ended = self._metrics.counter(f"{PREFIX}_children_ended", "Children that ended, by how", how=how)
                ended.inc(number - ended.value)
            logstream.publish_drops(self._metrics)
            return self._metrics.exposition(accept)


def _application(health: Health) -> Callable[..., list[bytes]]:
    def application(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
        path, status, kind = environ["PATH_INFO"], "200 OK", "application/json"
        if path == "/metrics":
            kind, body = health.metrics(environ.get("HTTP_ACCEPT"))
        elif path in ("/livez", "/readyz"):
            why, good = (health.why_dead(), "alive") if path == "/livez" else (health.why_not_ready(), "ready")
            body = json.dumps({"status": f"not {good}", "reasons": [why]} if why else {"status": good}).encode()
            status = "503 Service Unavailable" if why else status
        else:
            status, kind, body = "404 Not Found", "text/plain", b"there are /livez, /readyz and /metrics\n"
        start_response(status, [("Content-Type", kind), ("Content-Length", str(len(body)))])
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
            server.listen(listener, tls(), admin=True, borrow=False)  # Starting a process cannot reclaim descriptors.
        except Exception as error:
            started.set_exception(error)
            return
        started.set_result(None)
        gevent.get_hub().join()

    threading.Thread(target=run, name="health", daemon=True).start()
    started.result()
