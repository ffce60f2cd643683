"""Measure the effect of configuration reloads on p99 latency, and check that they break no traffic.

usage: python -m perf.load.gateway.reloads [--seconds S] [--pairs N] [--reloads N] [--routes N] [--sockets N] [--rate R]

A gateway with many routes and open WebSockets serves requests at a fixed rate. Meanwhile, `PUT /config` repeatedly
changes one route and one upstream, and every fifth change is followed by an invalid one. `ours` is the result with
reloads and `peer` without. The program fails if a request fails, a WebSocket closes or an invalid configuration is
accepted.

Not covered: more workers than CPUs. Validation runs concurrently, and affects latency unless it has a spare CPU.
"""

import argparse
import http.client
import json
import socket
import statistics
import sys
import threading
import time
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from perf.load.gateway import proxies
from perf.support import loadlib
from perf.support.loadlib import Service

CONNECTIONS = 16
UPGRADE_RESPONSE = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
UPGRADE_REQUEST = b"GET /sockets HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"


class EchoTarget:
    """A single-threaded upstream that accepts every upgrade and then echoes data."""

    def __init__(self) -> None:
        import selectors

        self._selector = selectors.DefaultSelector()
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=4096)
        self.port: int = self.listener.getsockname()[1]
        self._selector.register(self.listener, selectors.EVENT_READ)
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            for key, _ in self._selector.select():
                sock: Any = key.fileobj
                if sock is self.listener:
                    accepted, _ = sock.accept()
                    self._selector.register(accepted, 1)
                    continue
                data = sock.recv(65536)
                if data:
                    sock.sendall(UPGRADE_RESPONSE if data.startswith(b"GET") else data)
                else:
                    self._selector.unregister(sock)
                    sock.close()


def open_socket(port: int) -> socket.socket:
    sock = socket.create_connection(("127.0.0.1", port), timeout=10)
    sock.sendall(UPGRADE_REQUEST)
    got = b""
    while not got.endswith(b"\r\n\r\n"):
        got += sock.recv(4096)
    if not got.startswith(b"HTTP/1.1 101"):
        raise RuntimeError(f"WebSocket upgrade failed: {got!r}")
    return sock


def still_open(sock: socket.socket) -> bool:
    try:
        sock.sendall(b"ping")
        return sock.recv(16) == b"ping"
    except OSError:
        return False


class Settings:
    """Generates a configuration with many routes. `text(change)` varies one route and one upstream."""

    def __init__(self, backend: int, sockets: int, routes: int, listen: int, control: int, store: str):
        self.control = control
        general = f"listen: ['127.0.0.1:{listen}']\ncontrol: '127.0.0.1:{control}'\nworkers: 1\naccess_log: 'off'\n"
        general += f"control_token: benchmark\nstore: {store}\n"
        upstreams = "".join(f"  u{i}: {{targets: ['127.0.0.1:{backend}']}}\n" for i in range(50))
        self._start = (
            f"{general}upstreams:\n  backend: {{targets: ['127.0.0.1:{backend}']}}\n"
            f"  sockets: {{targets: ['127.0.0.1:{sockets}']}}\n{upstreams}"
        )
        self._routes = "routes:\n  - {path: /, upstream: backend}\n  - {path: /sockets, upstream: sockets}\n" + "".join(
            f"  - {{name: r{i}, path: /service{i}, upstream: u{i % 50}, methods: [GET, POST]}}\n" for i in range(routes)
        )
        self._backend = backend

    def text(self, change: int) -> str:
        upstream = f"  changing: {{targets: ['127.0.0.1:{self._backend}'], keepalive: {change % 1000}}}\n"
        return f"{self._start}{upstream}{self._routes}  - {{path: /changed{change}, upstream: changing}}\n"


class Reloader:
    """Context manager that reloads the configuration periodically and records the results."""

    def __init__(self, settings: Settings, interval: float):
        self.settings = settings
        self.interval = interval
        self.done = 0
        self.refused = 0
        self.errors: list[str] = []
        self.apply_ms: list[float] = []
        self._number = 0
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Reloader:
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._stop.set()
        self._thread.join()

    def put(self, text: str) -> tuple[int, dict[str, Any]]:
        connection = http.client.HTTPConnection("127.0.0.1", self.settings.control, timeout=60)
        with closing(connection):
            headers = {"Content-Type": "application/yaml", "Authorization": "Bearer benchmark"}
            connection.request("PUT", "/config", text.encode(), headers)
            response = connection.getresponse()
            found: dict[str, Any] = json.loads(response.read())
            return response.status, found

    def _run(self) -> None:
        due = time.monotonic()
        while not self._stop.is_set():
            self._number += 1
            change = time.time_ns()
            text = self.settings.text(change)
            started = time.monotonic()
            status, body = self.put(text)
            if status == 200 and body["active"]:
                self.done += 1
                self.apply_ms.append(1000 * (time.monotonic() - started))
            else:
                self.errors.append(f"{status} {body}")
            if self._number % 5 == 0:
                status, body = self.put(self.settings.text(change + 1) + "  - {path: x, upstream: missing}\n")
                self.refused += 1
                if status != 422:
                    self.errors.append(f"invalid configuration was not rejected with 422: {status} {body}")
            due = max(due + self.interval, time.monotonic())
            self._stop.wait(due - time.monotonic())


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description="measure p99 latency during configuration reloads")
    parser.add_argument("--seconds", type=float, default=60, help="length of one run with reloads (60)")
    parser.add_argument("--pairs", type=int, default=11, help="interleaved runs with and without reloads (11)")
    parser.add_argument("--reloads", type=int, default=50, help="reloads per run (50)")
    parser.add_argument("--routes", type=int, default=5000, help="number of routes (5000)")
    parser.add_argument("--sockets", type=int, default=1000, help="open WebSockets (1000)")
    parser.add_argument("--rate", type=int, default=5000, help="requests per second (5000)")
    args = parser.parse_args(argv)
    errors: list[str] = []
    loaded = []
    baseline = []
    apply_ms = []
    done = 0
    refused = 0
    unsent = 0
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        backend = stack.enter_context(loadlib.running(proxies.backend(directory), directory))
        echo = EchoTarget()
        store = f"{directory}/gateway.db"
        settings = Settings(backend.port, echo.port, args.routes, loadlib.free_port(), loadlib.free_port(), store)
        service = gateway(directory, settings)
        stack.enter_context(loadlib.running(service, directory))
        sockets = [stack.enter_context(closing(open_socket(service.port))) for _ in range(args.sockets)]
        options = ("-c", str(CONNECTIONS), "-w", "500ms", "-R", str(args.rate))
        for _ in range(args.pairs):
            load = loadlib.bench(service.url, *options, "-d", f"{round(args.seconds * 500)}ms")
            baseline.append(load.p99_ms)
            with Reloader(settings, args.seconds / args.reloads) as reloader:
                reload_run = loadlib.bench(service.url, *options, "-d", f"{round(args.seconds * 1000)}ms")
            loaded.append(reload_run.p99_ms)
            errors += [
                f"{run.failed - run.unsent} requests failed" for run in (load, reload_run) if run.failed > run.unsent
            ]
            unsent += load.unsent + reload_run.unsent
            errors += reloader.errors
            done += reloader.done
            refused += reloader.refused
            apply_ms += reloader.apply_ms
            print(
                f"{done} reloads, {refused} refused, p99 {load.p99_ms:.2f} -> {reload_run.p99_ms:.2f} ms",
                file=sys.stderr,
            )
        closed = sum(not still_open(sock) for sock in sockets)
        errors += [f"{closed} sockets closed"] if closed else []
    row = loadlib.row(
        f"{args.rate} requests/s during reloads of {args.routes} routes (baseline: no reloads)",
        "p99 in ms",
        loaded,
        baseline,
        less_is_better=True,
        kind="baseline",
    )
    print(loadlib.HEADER)
    print(row)
    print(
        f"{done} reloads applied, {refused} rejected; median time until active "
        f"{statistics.median(apply_ms):.0f} ms (max {max(apply_ms):.0f}); {len(errors)} errors; "
        f"{unsent} requests were not sent because the generator could not keep up",
        file=sys.stderr,
    )
    raw = {
        "loaded": loaded,
        "baseline": baseline,
        "apply_ms": apply_ms,
        "errors": errors,
    }
    loadlib.write_results("reloads", [row], raw, proxies.versions())
    for each in errors[:20]:
        print(each, file=sys.stderr)
    return 1 if errors else 0


def gateway(directory: Path, settings: Settings) -> Service:
    file = directory / "reloads.yaml"
    file.write_text(settings.text(0))
    port = int(settings.text(0).partition("127.0.0.1:")[2].partition("'")[0])
    command = [*loadlib.fastcore_command(), "gateway", "-c", str(file)]
    return Service("reloads", command, port, environ=loadlib.SOURCES)


if __name__ == "__main__":
    sys.exit(main())
