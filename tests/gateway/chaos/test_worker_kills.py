"""Kills random workers under mixed load.

Every request must end, responses must be correct, no resources may leak, and the gateway's counters must match the
clients' counts. FASTCORE_SOAK_SECONDS sets the duration (default 3; a full soak test uses 600).
"""

import collections
import contextlib
import functools
import gzip
import hashlib
import os
import random
import signal
import threading
from collections.abc import Callable
from pathlib import Path

from tests.gateway.support.http2_frames import Client as Http2Client
from tests.gateway.support.process import HOOKS_DIRECTORY, Gateway
from tests.support.chaos_report import FaultCounts, Report
from tests.support.endurance import SOAK_SECONDS, SOAK_TIMEOUT
from tests.support.http1 import EndOfStreamError, Wire, get
from tests.support.processes import children
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

pytestmark = SOAK_TIMEOUT

WORKERS = 4
CLIENTS = 8
KEY = "a-key-of-the-load"
LARGE = bytes(range(256)) * 800
GROWTH_MAX = 16 << 20
SETTINGS = """
cache: {{memory: 8MB}}
hooks: {{directory: {directory}}}
timeouts: {{drain: 5s}}
upstreams: {{u: {{targets: ["{address}"], keepalive: 16}}}}
rate_limits:
  shared: {{rate: 400, burst: 20, by: "header:k"}}
  few: {{concurrent: 3}}
auth:
  providers:
    machines: {{api_keys: {{header: X-API-Key, keys: [{{sha256: {digest}, subject: load}}]}}}}
routes:
  - {{name: plain, path: /plain, upstream: u}}
  - {{name: echo, path: /echo, upstream: u}}
  - {{name: large, path: /large, upstream: u}}
  - {{name: cached, path: /cached, upstream: u, cache: true}}
  - {{name: limited, path: /limited, upstream: u, rate_limits: shared}}
  - {{name: few, path: /few, upstream: u, rate_limits: few}}
  - {{name: known, path: /known, upstream: u, auth: {{providers: machines}}}}
  - {{name: packed, path: /packed, upstream: u, compress: {{br: -1, gzip: 1}}}}
  - {{name: mirrored, path: /mirrored, upstream: u, mirror: u}}
  - {{name: hooked, path: /hooked, upstream: u, hooks: {{on_request: "hook_functions:noop", request_body: 1MB, on_response: "hook_functions:sign"}}}}
  - {{name: many, path: /many, upstream: u}}
  - {{name: tunnel, path: /tunnel, upstream: u}}
  - {{name: left, path: /left, upstream: u}}
"""


def origin(received: list[str], wire: Wire) -> None:
    """Echo the request body, or the path if there is no body. Record the path of each POST to /echo in `received`."""
    while True:
        request = wire.read_request()
        path = request.start.split()[1]
        wire.discard_read()
        if path.startswith("/echo"):
            received.append(path)
        if path == "/tunnel":
            wire.send(b"HTTP/1.1 101 Go on\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n")
            wire.send(wire.read(4))
            return
        body = LARGE if path in ("/large", "/packed") else request.body or path.encode()
        fields = "Cache-Control: max-age=1\r\n" if path.startswith("/cached") else "Content-Type: text/plain\r\n"
        if path == "/large":
            wire.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (len(body), body))
        else:
            wire.send(f"HTTP/1.1 200 OK\r\n{fields}Content-Length: {len(body)}\r\n\r\n".encode() + body)


def chunked(path: str, body: bytes) -> bytes:
    head = f"POST {path} HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n".encode()
    pieces = [body[at : at + 3000] for at in range(0, len(body), 3000)]
    return head + b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in pieces) + b"0\r\n\r\n"


KINDS = (
    *("plain", "echo", "large", "cached", "limited", "few", "known", "tunnel", "left"),
    *("packed", "mirrored", "hooked", "many"),
)


class Client(threading.Thread):
    """A thread that sends random kinds of requests in sequence, reusing its connection while possible."""

    def __init__(self, gateway: Gateway, seed: int, stop: threading.Event):
        super().__init__(daemon=True)
        self.gateway = gateway
        self.stop = stop
        self.rng = random.Random(seed)
        self.seen: collections.Counter[tuple[str, str]] = collections.Counter()
        """Number of responses by route and status class."""
        self.lost: collections.Counter[str] = collections.Counter()
        """Number of requests by route whose response was missing or truncated."""
        self.posted: set[str] = set()
        """The unique paths of the POST requests that got a response."""
        self.error: BaseException | None = None

    def run(self) -> None:
        wire = None
        kind = ""
        try:
            while not self.stop.is_set():
                kind = self.rng.choice(KINDS)
                try:
                    wire = wire or self.gateway.connect()
                except ConnectionError:
                    continue  # The gateway never received the request, so it did not count it.
                try:
                    status = getattr(self, kind)(wire)
                    self.seen[kind, str(status)] += bool(status)
                except ConnectionError, EndOfStreamError:
                    self.lost[kind] += 1
                    kind = "left"
                wire.discard_read()
                if kind in ("tunnel", "left"):
                    wire.close()
                    wire = None
        except BaseException as error:
            error.add_note(f"in {kind}")
            self.error = error
        finally:
            if wire:
                wire.close()

    def _get(self, wire: Wire, path: str, *fields: str, other: tuple[int, ...] = ()) -> int:
        wire.send(get(path, *fields))
        response = wire.read_response()
        assert response.status == 200 or response.status in other, response.start
        assert response.status != 200 or response.body == path.encode()
        return response.status

    def plain(self, wire: Wire) -> int:
        return self._get(wire, f"/plain/{self.rng.randrange(1000)}")

    def cached(self, wire: Wire) -> int:
        return self._get(wire, f"/cached/{self.rng.randrange(20)}")

    def limited(self, wire: Wire) -> int:
        return self._get(wire, "/limited", f"k: {self.rng.randrange(3)}", other=(429,))

    def few(self, wire: Wire) -> int:
        return self._get(wire, "/few", other=(429,))

    def known(self, wire: Wire) -> int:
        return self._get(wire, "/known", f"X-API-Key: {KEY}")

    def echo(self, wire: Wire) -> int:
        body = self.rng.randbytes(self.rng.randrange(1, 20000))
        path = f"/echo/{self.rng.randbytes(8).hex()}"
        wire.send(chunked(path, body))
        response = wire.read_response()
        assert (response.status, response.body) == (200, body), response.start
        self.posted.add(path)
        return response.status

    def large(self, wire: Wire) -> int:
        wire.send(get("/large"))
        response = wire.read_response()
        assert (response.status, response.body) == (200, LARGE), response.start
        return response.status

    def packed(self, wire: Wire) -> int:
        wire.send(get("/packed", "Accept-Encoding: gzip"))
        response = wire.read_response()
        assert (response.status, response["content-encoding"]) == (200, "gzip"), response.start
        assert gzip.decompress(response.body) == LARGE
        return response.status

    def mirrored(self, wire: Wire) -> int:
        return self._get(wire, f"/mirrored/{self.rng.randrange(1000)}")

    def hooked(self, wire: Wire) -> int:
        body = self.rng.randbytes(self.rng.randrange(1, 20000))
        wire.send(chunked("/hooked", body))
        response = wire.read_response()
        assert (response.status, response.body, response["x-signed"]) == (200, body, "200 127.0.0.1"), response.start
        return response.status

    def many(self, _wire: Wire) -> int:
        """Send a request over a new HTTP/2 connection."""
        with Http2Client(self.gateway.connect()) as client:
            path = f"/many/{self.rng.randrange(1000)}"
            response = client.get(path)
            if response.reset is not None:
                raise ConnectionResetError
            assert (response.status, response.body) == (200, path.encode())
            return response.status

    def tunnel(self, wire: Wire) -> int:
        wire.send(get("/tunnel", "Connection: upgrade", "Upgrade: echo"))
        assert wire.read_head().status == 101
        wire.send(b"ping")
        assert wire.read(4) == b"ping"
        return 101

    def left(self, wire: Wire) -> int:
        """Disconnect in the middle of the request body without reading a response."""
        wire.send(b"POST /left HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\nhalf")
        wire.reset()
        return 0


def descriptors(pid: int) -> int:
    return len(list(Path(f"/proc/{pid}/fd").iterdir()))


def segments_of(master: int) -> set[str]:
    return {entry.name for entry in Path("/dev/shm").iterdir() if f"-{master}-" in entry.name}


def all_workers_ready(gateway: Gateway) -> bool:
    return len(children(gateway.process.pid)) == WORKERS and gateway.get("/readyz")[0] == 200


def kill_until(gateway: Gateway, seconds: float) -> int:
    """Kill one or two workers about every half second, and return the number of kills."""
    rng = random.Random(7)
    kills = 0
    stop = threading.Event()
    timer = threading.Timer(seconds, stop.set)
    timer.start()
    while not stop.wait(rng.uniform(0.2, 0.8)):
        for victim in rng.sample(
            found := sorted(children(gateway.process.pid)), min(len(found) - 1, rng.choice([1, 1, 2]))
        ):
            with contextlib.suppress(ProcessLookupError):
                os.kill(victim, signal.SIGKILL)
                kills += 1
    timer.join()
    return kills


def test_worker_kills_under_mixed_load_fail_only_in_flight_requests_and_leak_nothing(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream], report: Report
) -> None:
    received: list[str] = []
    upstream = make_upstream().serve(functools.partial(origin, received))
    digest = hashlib.sha256(KEY.encode()).hexdigest()
    text = SETTINGS.format(address=upstream.address, digest=digest, directory=HOOKS_DIRECTORY)
    gateway = start_gateway(text, workers=WORKERS)
    master = gateway.process.pid
    eventually(lambda: all_workers_ready(gateway), "all workers are running")
    stop = threading.Event()
    clients = [Client(gateway, seed, stop) for seed in range(CLIENTS)]
    held = descriptors(master), gateway.resident(master)
    segments = segments_of(master)
    for client in clients:
        client.start()
    kills = kill_until(gateway, SOAK_SECONDS)
    eventually(lambda: all_workers_ready(gateway), "all workers have been replaced")
    stop.set()
    for client in clients:
        client.join()
        if client.error:
            raise client.error

    seen: collections.Counter[tuple[str, str]] = sum((client.seen for client in clients), collections.Counter())
    lost: collections.Counter[str] = sum((client.lost for client in clients), collections.Counter())
    print(f"{kills} kills, {seen.total()} responses, {lost.total()} lost: {dict(seen)}")
    posted = set().union(*(client.posted for client in clients))
    unsent = len(posted - set(received))
    repeated = len(received) - len(set(received))
    report(FaultCounts("gateway", "workers killed", kills, len(posted), unsent, repeated))
    assert (unsent, repeated) == (0, 0), "the upstream must receive each POST request once"
    assert lost.total() <= CLIENTS * kills, "a kill must fail only in-flight requests"
    gateway.wait_idle()
    metrics = gateway.metrics()
    for (route, code), times in seen.items():
        counted = metrics[f'requests_total{{code="{code}",route="{route}"}}']
        # A worker that is killed right after sending a response has not counted it yet. Conversely, a response that was
        # truncated by a kill, or never read by the client, may have been counted.
        assert times - CLIENTS * kills <= counted <= times + lost[route], (route, code, lost[route])
    total = sum(seen.values())
    counted = sum(metrics[f'requests_total{{code="{code}",route="{route}"}}'] for route, code in seen)
    assert abs(counted - total) <= lost.total()

    # A worker frees the permits of dead workers at startup and whenever it updates its metrics.
    eventually(lambda: gateway.get("/limits")[1]["table"]["in_flight"] == 0, "the permits of dead workers are freed")
    eventually(lambda: gateway.metrics()["connections"] == 0, "all connections are closed")
    eventually(lambda: descriptors(master) <= held[0], "the master has leaked no file descriptors")
    assert gateway.resident(master) - held[1] < GROWTH_MAX
    assert segments_of(master) == segments, "dead workers must not leak shared memory segments"
    final = Client(gateway, 99, stop)
    for kind in set(KINDS) - {"left"}:
        with gateway.connect() as wire:
            assert getattr(final, kind)(wire) in (101, 200), kind
