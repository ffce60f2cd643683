"""Steady traffic for the gateway's drills, and targets that misbehave on demand."""

import contextlib
import math
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from tests.support.chaos_report import FaultCounts, Report
from tests.support.http1 import EndOfStreamError, Wire, build_response, get
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS

SLOW_SECONDS = 2.5
CACHED_BODY = bytes(50_000)


def connect(port: int) -> Wire:
    return Wire(socket.create_connection(("127.0.0.1", port)))


@dataclass
class Traffic:
    """The results of requests. Each has its own connection, and is sent without waiting for the others."""

    port: int
    path: str
    sent: int = 0
    failed: int = 0
    slow: int = 0

    def request(self) -> tuple[bool, bool]:
        """Send one request, and return whether it failed and whether it was slow."""
        began = time.monotonic()
        status = 0
        with contextlib.suppress(OSError, EndOfStreamError), connect(self.port) as client:
            client.sock.settimeout(3 * SECONDS)
            client.send(get(self.path))
            status = client.read_response().status
        return status != 200, time.monotonic() - began > SLOW_SECONDS

    def add_row(self, report: Report, scenario: str) -> None:
        name = f"{scenario}: {self.failed} failed, {self.slow} slow"
        report(FaultCounts("gateway", name, 1, self.sent - self.failed, 0, 0))


@contextlib.contextmanager
def traffic(port: int, per_second: float = 20, path: str = "/", total: float = math.inf) -> Iterator[Traffic]:
    """Send up to `total` GET requests at a steady rate. The counts are complete after the `with` block."""
    counts = Traffic(port, path)
    stop = threading.Event()
    results = []

    def generate() -> None:
        while counts.sent < total and not stop.wait(1 / per_second):
            results.append(pool.submit(counts.request))
            counts.sent += 1

    with ThreadPoolExecutor(2000) as pool:
        generator = pool.submit(generate)
        try:
            yield counts
        finally:
            stop.set()
            generator.result()
    counts.failed = sum(result.result()[0] for result in results)
    counts.slow = sum(result.result()[1] for result in results)


class Application:
    """A target. It hangs while `running` is clear, and handles one request per `seconds` if that is set."""

    def __init__(self, host: str = "127.0.0.1", port: int = 0, seconds: float = 0):
        self.running = threading.Event()
        self.transfers_end = threading.Event()
        self.running.set()
        self.requests = 0
        self._seconds = seconds
        self._busy = threading.Lock()
        self._server = RawUpstream(host, port=port).serve(self._serve)
        self.port = self._server.port
        self.address = f"127.0.0.1:{self.port}"

    def close(self) -> None:
        self.running.set()
        self.transfers_end.set()
        self._server.close()

    def _serve(self, wire: Wire) -> None:
        while True:
            request = wire.read_head()
            self.requests += 1
            self.running.wait()
            left = int(request["content-length"] or 0)
            while left:
                left -= len(wire.read(min(left, 1 << 20)))
                wire.discard_read()
            if request.target == "/download":
                wire.send(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\nX-Accel-Buffering: no\r\n\r\nfirst")
            elif request.target == "/socket":
                wire.send(b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nfirst")
            elif request.target.startswith("/cached"):
                wire.send(build_response(CACHED_BODY, "Cache-Control: max-age=3600"))
                continue
            else:
                with self._busy:
                    time.sleep(self._seconds)
                wire.send(build_response())
                continue
            self.transfers_end.wait()
            wire.send(b" last")


def begin_transfer(port: int, path: str) -> Wire:
    """Begin a /download or a /socket, which receives b" last" once the application's `transfers_end` is set."""
    client = connect(port)
    client.send(get(path, *(("Connection: upgrade", "Upgrade: websocket") if path == "/socket" else ())))
    assert client.read_head().status in (101, 200) and client.read(5) == b"first"
    return client
