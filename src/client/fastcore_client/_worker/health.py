"""The worker's HTTP health and metrics endpoints. Liveness requires that the worker is still fetching jobs."""

import contextlib
import json
import socket
import socketserver
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

from fastcore_client._worker.job_table import RUNNING
from fastcore_client._worker.memory import resident_bytes
from fastcore_client._worker.output import outputs
from fastcore_client._worker.supervisor import Supervisor

STALL_SECONDS = 30.0  # The supervisor counts as hung after this long without a loop iteration.
CONNECTIONS_MAX = 16  # Another connection closes the oldest one.
CONNECTION_SECONDS = 10.0
OUTCOMES = ("done", "failed", "released")


class Health:
    """Derives health and metrics from the supervisor's state. Used from the health server's thread."""

    def __init__(self, supervisor: Supervisor):
        self._supervisor = supervisor
        self._jobs = [0] * len(OUTCOMES)

    def liveness_failure(self) -> str:
        """Return why the liveness check fails, or "" if it passes."""
        now = time.monotonic()
        supervisor = self._supervisor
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
            has_active_child = any(
                child.is_active and child.group is process_group.group for child in supervisor.children
            )
            if process_group.size and not has_active_child:
                return f"no child process is ready for {process_group.name}"
        return ""

    def metrics(self) -> str:
        """Return the metrics in Prometheus's text format."""
        supervisor = self._supervisor
        children = list(self._supervisor.children)
        # The sum dips while a child is being reaped. A counter must never decrease, so the maximum is kept.
        for outcome_index, exited_total in enumerate(supervisor.counts):
            current = exited_total + sum(child.table.counts[outcome_index] for child in children)
            self._jobs[outcome_index] = max(self._jobs[outcome_index], current)
        jobs = {f'{{outcome="{name}"}}': count for name, count in zip(OUTCOMES, self._jobs, strict=True)}
        exits = {f'{{reason="{name}"}}': count for name, count in supervisor.exit_counts.copy().items()}
        running = sum(child.table.count(RUNNING) for child in children)
        memory = sum(resident_bytes(child.pid) for child in children)
        dropped = sum(output.dropped for output in set(outputs()))
        lines = []
        for name, description, samples in (
            ("worker_jobs_total", "Finished jobs, by outcome", jobs),
            ("worker_child_exits_total", "Child process exits, by reason", exits),
            ("worker_running_jobs", "Jobs currently running", {"": running}),
            ("worker_children", "Child processes that run jobs", {"": len(children)}),
            ("worker_memory_bytes", "Total resident memory of the child processes", {"": memory}),
            ("worker_broker_up", "1 if the broker responds to heartbeats", {"": not supervisor.broker_unreachable}),
            ("log_lines_dropped_total", "Log lines dropped because the output did not accept them", {"": dropped}),
        ):
            kind = "counter" if name.endswith("_total") else "gauge"
            lines += [f"# HELP fastcore_{name} {description}\n", f"# TYPE fastcore_{name} {kind}\n"]
            lines += [f"fastcore_{name}{labels} {value:d}\n" for labels, value in samples.items()]
        return "".join(lines)

    def respond(self, path: str) -> tuple[int, str, str]:
        """Return the status, content type and body of the response to a request for `path`."""
        if path == "/metrics":
            return 200, "text/plain; version=0.0.4; charset=utf-8", self.metrics()
        if path not in ("/livez", "/readyz"):
            return 404, "text/plain", "not found; the endpoints are /livez, /readyz and /metrics\n"
        if path == "/livez":
            state = "alive"
            failure = self.liveness_failure()
        else:
            state = "ready"
            failure = self.readiness_failure()
        if failure:
            return 503, "application/json", json.dumps({"status": f"not {state}", "reasons": [failure]})
        return 200, "application/json", json.dumps({"status": state})


class _Handler(BaseHTTPRequestHandler):
    server: "_Server"

    def handle(self) -> None:
        with contextlib.suppress(OSError):  # The client has left, failed its handshake or been disconnected.
            super().handle()

    def do_GET(self) -> None:
        status, content_type, body = self.server.health.respond(self.path.partition("?")[0])
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command == "GET":  # This method also serves HEAD.
            self.wfile.write(body.encode())

    do_HEAD = do_GET

    def log_message(self, *_: Any) -> None:
        """Log nothing, because probes are frequent."""


class _Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    allow_reuse_address = True
    request_queue_size = 128

    def __init__(self, health: Health, host: str, port: int, pem: str | None):
        self.health = health
        self._pem = pem
        self._tls: ssl.SSLContext | None = None
        self._pem_time = 0
        self._load_certificate()
        self._deadlines: dict[socket.socket, float] = {}
        """The open connections, oldest first."""
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        super().__init__((host, port), _Handler)

    def _load_certificate(self) -> None:
        """Load the PEM file with the certificate and its key, if it has changed since the last load."""
        if self._pem is None:
            return
        modified = Path(self._pem).stat().st_mtime_ns
        if modified != self._pem_time:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(self._pem)
            self._tls = context
            self._pem_time = modified

    def get_request(self) -> tuple[socket.socket, Any]:
        connection, address = self.socket.accept()
        if self._tls is not None:
            connection = self._tls.wrap_socket(connection, server_side=True, do_handshake_on_connect=False)
        self._deadlines[connection] = time.monotonic() + CONNECTION_SECONDS
        return connection, address

    def service_actions(self) -> None:
        """End the connections that are too old or too many, and load a renewed certificate."""
        # Forget the connections that their handlers have closed.
        self._deadlines = {
            connection_socket: deadline
            for connection_socket, deadline in self._deadlines.items()
            if connection_socket.fileno() >= 0
        }
        for newer_count, (connection, deadline) in enumerate(reversed(self._deadlines.items())):
            if newer_count >= CONNECTIONS_MAX or deadline < time.monotonic():
                with contextlib.suppress(OSError):
                    # Call the base class's method, because SSLSocket's own is not safe while another thread reads.
                    socket.socket.shutdown(connection, socket.SHUT_RDWR)
        with contextlib.suppress(OSError):  # The file may be half written.
            self._load_certificate()


def serve(supervisor: Supervisor, host: str, port: int, pem: str | None) -> None:
    """Serve the health endpoints on background threads until the process exits, over TLS if `pem` names a file.

    Raises OSError if the address cannot be bound, or the file has no valid certificate and key.
    """
    server = _Server(Health(supervisor), host, port, pem)
    threading.Thread(target=server.serve_forever, name="health", daemon=True).start()
