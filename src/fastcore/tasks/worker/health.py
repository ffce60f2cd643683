"""Health and figures over HTTP: a worker lives when it fetches, not when its process exists."""

import contextlib
import json
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from fastcore.metrics import Metrics
from fastcore.tasks.worker import evidence
from fastcore.tasks.worker.ledger import RUNNING
from fastcore.tasks.worker.settings import Settings
from fastcore.tasks.worker.supervisor import Supervisor

DEAF = 30.0  # seconds without a turn of the supervisor
CLIENT_TIMEOUT = 10.0  # Seconds that a client may stall its handshake or request.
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
            self._memory.set(sum(evidence.memory_of(child.pid) for child in children))
            self._broker.set(int(not supervisor.is_silent))
            for how, number in supervisor.endings.copy().items():
                ended = self._metrics.counter(f"{PREFIX}_children_ended", "Children that ended, by how", how=how)
                ended.inc(number - ended.value)
            return self._metrics.exposition(accept)


def tls_context(settings: Settings) -> ssl.SSLContext | None:
    """Return the TLS context of the health listener, or None for cleartext. Raises OSError for an unusable file."""
    if settings.health_certificate is None:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        context.load_cert_chain(settings.health_certificate, settings.health_key, password="")
        if settings.health_ca is not None:
            context.load_verify_locations(settings.health_ca)
            context.verify_mode = ssl.CERT_REQUIRED
    except OSError as error:
        files = filter(None, (settings.health_certificate, settings.health_key, settings.health_ca))
        raise OSError(f"cannot load the health listener's TLS files ({', '.join(files)}): {error}") from None
    return context


def serve(supervisor: Supervisor, host: str, port: int, tls: ssl.SSLContext | None) -> ThreadingHTTPServer:
    """Serve the health endpoints on a background thread. Raises OSError if the address cannot be bound."""
    health = Health(supervisor)

    class Handler(BaseHTTPRequestHandler):
        timeout = CLIENT_TIMEOUT

        def handle(self) -> None:
            with contextlib.suppress(ssl.SSLError, ConnectionError):
                super().handle()

        def do_GET(self) -> None:
            if self.path == "/metrics":
                self._answer(200, *health.metrics(self.headers.get("Accept")))
            elif self.path in ("/livez", "/readyz"):
                why, good = (health.why_dead(), "alive") if self.path == "/livez" else (health.why_not_ready(), "ready")
                body = {"status": f"not {good}", "reasons": [why]} if why else {"status": good}
                self._answer(503 if why else 200, "application/json", json.dumps(body).encode())
            else:
                self.send_error(404, "there are /livez, /readyz and /metrics")

        def _answer(self, status: int, kind: str, body: bytes) -> None:
            self.send_response(status)
            self.send_header("Content-Type", kind)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            """Probes come every few seconds."""

    server = ThreadingHTTPServer((host, port), Handler)
    if tls is not None:  # Each handshake runs on the connection's own thread, at its first read.
        server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, name="health", daemon=True).start()
    return server
