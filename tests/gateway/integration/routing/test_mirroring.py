"""Request mirroring: a mirrored request is sent completely or dropped, and never delays the client."""

import os
import struct
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from fastcore_services.gateway.config import load_settings
from tests.gateway.support.http2_frames import CANCEL, RST_STREAM, Client, request
from tests.gateway.support.http2_target import Http2Target
from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import SECONDS, eventually


class Recorder:
    """A target that records requests and sends `response` to each, but only while the `released` event is set."""

    def __init__(self, upstream: RawUpstream, response: bytes = build_response()):
        self.requests: list[Message] = []
        self.response = response
        self.released = threading.Event()
        self.released.set()
        self.raw = upstream.serve(self._serve)
        self.address = self.raw.address

    def _serve(self, wire: Wire) -> None:
        while True:
            forwarded = wire.read_request()
            self.requests.append(forwarded)
            wire.discard_read()
            assert self.released.wait(SECONDS)
            wire.send(self.response)

    @property
    def connections(self) -> int:
        return len(self.raw.wires)


@pytest.fixture
def shadow(make_upstream: Any) -> Recorder:
    return Recorder(make_upstream())


@pytest.fixture
def primary(make_upstream: Any) -> Recorder:
    return Recorder(make_upstream(), build_response(b"served"))


def settings(primary: str, shadow: str, mirror: str = "shadow", more: str = "", route: str = "") -> str:
    return (
        f"{more}upstreams:\n  u: {{targets: ['{primary}']}}\n  shadow: {{targets: ['{shadow}']{{shadow}}}}\n"
        f"routes: [{{path: /, upstream: u, mirror: {mirror}{route}}}]\n"
    ).replace("{shadow}", "")


def mirror_counts(gateway: Gateway) -> tuple[int, int, int, int]:
    metrics = gateway.metrics()
    names = ("requests", "responses", "failed", "dropped")
    return tuple(int(metrics[f"mirrored_{name}_total"]) for name in names)  # type: ignore[return-value]


@dataclass
class Route:
    """A mirrored route of the shared gateway, with two upstreams that no other route uses."""

    gateway: Gateway
    path: str
    primary: RawUpstream
    shadow: RawUpstream
    baseline: tuple[int, ...] = ()

    def count_mirrored(self) -> tuple[int, ...]:
        """Return the increase of the (requests, responses, failed, dropped) counters since the test began."""
        return tuple(now - before for now, before in zip(mirror_counts(self.gateway), self.baseline, strict=True))


@pytest.fixture(scope="module")
def unused_routes(start_shared_gateway: Callable[..., Gateway]) -> Iterator[list[Route]]:
    """Start the shared gateway with a pool of routes for the `route` fixture."""
    pairs = {f"r{number}": (RawUpstream(), RawUpstream()) for number in range(16)}
    upstreams = ", ".join(
        f"{name}: {{targets: ['{primary.address}']}}, {name}-shadow: {{targets: ['{shadow.address}']}}"
        for name, (primary, shadow) in pairs.items()
    )
    routes = ", ".join(
        f"{{path: /{name}, upstream: {name}, mirror: {name}-shadow, buffering: {{requests: false}}}}" for name in pairs
    )
    gateway = start_shared_gateway(f"upstreams: {{{upstreams}}}\nroutes: [{routes}]\n")
    yield [Route(gateway, f"/{name}", *pair) for name, pair in pairs.items()]
    for primary, shadow in pairs.values():
        primary.close()
        shadow.close()


@pytest.fixture
def route(unused_routes: list[Route]) -> Route:
    """Reserve a route. The mirror counters are global, so the test must wait until its mirrored requests have ended."""
    route = unused_routes.pop()
    route.baseline = mirror_counts(route.gateway)
    return route


def test_mirrored_request_equals_original(route: Route) -> None:
    primary = Recorder(route.primary, build_response(b"served"))
    shadow = Recorder(route.shadow)
    body = os.urandom(300_000)
    chunked = b"4\r\nwiki\r\n5\r\npedia\r\n0\r\n\r\n"
    requests = [
        get(f"{route.path}/a?b=c", "X-One: 1"),
        get(f"{route.path}/b", f"Content-Length: {len(body)}", method="POST") + body,
        get(f"{route.path}/c", "Transfer-Encoding: chunked", method="POST") + chunked,
    ]
    with route.gateway.connect() as wire:
        for number, raw_request in enumerate(requests, 1):
            wire.send(raw_request)
            assert wire.read_response().body == b"served"
            eventually(lambda n=number: route.count_mirrored() == (n, n, 0, 0))
    assert [message.start for message in shadow.requests] == [message.start for message in primary.requests]
    for copy, original in zip(shadow.requests, primary.requests, strict=True):
        assert (copy.fields, copy.body) == (original.fields, original.body)
    assert shadow.connections == 1  # The mirror connection was reused.


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 503 Oh\r\nContent-Length: 100000\r\n\r\n" + b"x" * 100_000,
        b"HTTP/1.1 204 No\r\n\r\n",
        b"HTTP/1.1 103 Hints\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
    ],
)
def test_mirror_response_is_discarded_and_connection_reused(route: Route, response: bytes) -> None:
    Recorder(route.primary, build_response(b"served"))
    shadow = Recorder(route.shadow, response)
    for number in range(3):
        assert route.gateway.request(get(route.path)).body == b"served"
        eventually(lambda n=number: route.count_mirrored() == (n + 1, n + 1, 0, 0))
    assert shadow.connections == 1


@pytest.mark.parametrize("response", [b"", b"nonsense\r\n\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf"])
def test_mirror_failure_is_counted_and_does_not_affect_client(route: Route, response: bytes) -> None:
    def fails(wire: Wire) -> None:
        wire.read_request()
        wire.send(response)

    Recorder(route.primary, build_response(b"served"))
    route.shadow.serve(fails)
    assert route.gateway.request(get(route.path)).body == b"served"
    eventually(lambda: route.count_mirrored() == (1, 0, 1, 0))


def test_unreachable_mirror_does_not_affect_client(start_gateway: Callable[..., Gateway], primary: Recorder) -> None:
    gateway = start_gateway(settings(primary.address, f"127.0.0.1:{free_ports(1)[0]}"))
    for _ in range(3):
        assert gateway.request(get()).body == b"served"
    eventually(lambda: mirror_counts(gateway) == (3, 0, 3, 0))


def test_slow_mirror_does_not_delay_client(
    start_gateway: Callable[..., Gateway], primary: Recorder, shadow: Recorder
) -> None:
    """Mirrored requests beyond 100 in flight are dropped."""
    shadow.released.clear()
    gateway = start_gateway(settings(primary.address, shadow.address))
    with gateway.connect() as wire:
        for _ in range(115):
            wire.send(get())
            assert wire.read_response().body == b"served"
    eventually(lambda: mirror_counts(gateway) == (100, 0, 0, 15))
    shadow.released.set()
    eventually(lambda: mirror_counts(gateway) == (100, 100, 0, 15))


def test_mirrored_request_is_dropped_when_mirror_stops_reading(
    start_gateway: Callable[..., Gateway], make_upstream: Any
) -> None:
    """The original request must continue after the mirror's buffer fills up."""
    size = 30_000_000
    stalled = make_upstream()
    primary = Recorder(make_upstream(), build_response(b"served"))
    gateway = start_gateway(settings(primary.address, stalled.address, route=", buffering: false"))
    before = gateway.resident(gateway.worker)
    with gateway.connect() as wire:
        wire.send(get("/", f"Content-Length: {size}", method="POST"))
        for _ in range(size // 1_000_000):
            wire.send(bytes(1_000_000))
        assert wire.read_response().body == b"served"
    eventually(lambda: mirror_counts(gateway) == (1, 0, 0, 1))
    assert gateway.resident(gateway.worker) - before < 16 << 20


def test_client_disconnect_cancels_mirroring_only_if_the_request_was_not_fully_received(route: Route) -> None:
    gateway = route.gateway
    primary = route.primary
    shadow = Recorder(route.shadow)
    aborts = gateway.metrics()["client_aborts_total"]
    with gateway.connect() as wire:
        wire.send(get(route.path, "Content-Length: 100", method="POST") + b"half")
        primary.accept().read_head()
        wire.reset()
    eventually(lambda: route.count_mirrored() == (1, 0, 0, 1))
    shadow.released.clear()
    with gateway.connect() as wire:
        wire.send(get(f"{route.path}/whole"))
        primary.accept().read_head()
        eventually(lambda: shadow.requests and shadow.requests[-1].target == f"{route.path}/whole")
        wire.reset()
    eventually(lambda: gateway.metrics()["client_aborts_total"] == aborts + 2)
    shadow.released.set()
    eventually(lambda: route.count_mirrored() == (2, 1, 0, 1))


def test_only_configured_percentage_of_requests_is_mirrored(
    start_gateway: Callable[..., Gateway], primary: Recorder, shadow: Recorder
) -> None:
    gateway = start_gateway(settings(primary.address, shadow.address, "{upstream: shadow, percent: 20}"))
    with gateway.connect() as wire:
        for _ in range(1000):
            wire.send(get())
            wire.read_response()
            wire.discard_read()
    assert 130 < mirror_counts(gateway)[0] < 270  # The mean is 200, and the margin is 5.5 standard deviations.


def test_cache_hits_and_rate_limited_requests_are_not_mirrored(
    start_gateway: Callable[..., Gateway], primary: Recorder, shadow: Recorder
) -> None:
    more = "cache: {memory: 16MB}\nrate_limits: {few: {rate: 1, period: 1h, burst: 2}}\n"
    route = ", cache: {default_ttl: 1m}, rate_limits: [few]"
    gateway = start_gateway(settings(primary.address, shadow.address, more=more, route=route))
    statuses = [gateway.request(get("/same")).status for _ in range(4)]
    assert statuses == [200, 200, 429, 429]
    eventually(lambda: mirror_counts(gateway) == (1, 1, 0, 0))


def test_mirroring_works_over_http2(start_gateway: Callable[..., Gateway], primary: Recorder) -> None:
    shadow = Http2Target(lambda forwarded: forwarded.respond())
    text = settings(primary.address, shadow.address, route=", buffering: false").replace(
        f"shadow: {{targets: ['{shadow.address}']", f"shadow: {{targets: ['{shadow.address}'], http2: true"
    )
    gateway = start_gateway(text)
    with Client(gateway.connect()) as client:
        for number in range(5):
            stream = client.send_request(request(f"/{number}", method="POST"), ends=False)
            client.body(stream, b"x" * 50_000)
            assert client.read_response(stream).body == b"served"
        eventually(lambda: mirror_counts(gateway) == (5, 5, 0, 0))
        assert [forwarded.body for forwarded in shadow.seen] == [b"x" * 50_000] * 5
        stream = client.send_request(request("/half", method="POST"), ends=False)
        # A stream whose reset arrives together with its headers is never routed, so it has no mirror to drop.
        eventually(lambda: mirror_counts(gateway)[0] == 6)
        client.send(RST_STREAM, 0, stream, struct.pack(">L", CANCEL))
        eventually(lambda: mirror_counts(gateway)[3] == 1)
    shadow.close()


def test_route_with_traffic_split_mirrors_rewritten_request(
    start_gateway: Callable[..., Gateway], make_upstream: Any, shadow: Recorder
) -> None:
    primary = make_upstream().serve(respond_ok_forever)
    gateway = start_gateway(
        f"upstreams: {{u: {{targets: ['{primary.address}']}}, s: {{targets: ['{shadow.address}']}}}}\n"
        "routes: [{path: /, split: [u], mirror: s, rewrite: {host: upstream, add_prefix: /v2}}]\n"
    )
    assert gateway.request(get("/a")).status == 200
    eventually(lambda: mirror_counts(gateway) == (1, 1, 0, 0))
    assert (shadow.requests[0].target, shadow.requests[0]["host"]) == ("/v2/a", shadow.address)


def test_shutdown_does_not_wait_for_mirrored_requests(
    start_gateway: Callable[..., Gateway], primary: Recorder, shadow: Recorder
) -> None:
    shadow.released.clear()
    gateway = start_gateway(settings(primary.address, shadow.address))
    for _ in range(3):
        assert gateway.request(get()).body == b"served"
    eventually(lambda: len(shadow.requests) == 3)
    gateway.stop()
    shadow.released.set()


@pytest.mark.parametrize(
    ("route", "message"),
    [
        ("upstream: u, mirror: nobody", "unknown upstream 'nobody'"),
        ("upstream: u, mirror: {upstream: u, percent: 101}", "percent"),
        ("respond: hello, mirror: u", "mirror has no effect without an upstream"),
    ],
)
def test_invalid_mirror_settings_are_rejected(route: str, message: str) -> None:
    text = f"upstreams: {{u: {{targets: ['127.0.0.1:1']}}}}\nroutes: [{{path: /, {route}}}]\n"
    problems = [str(problem) for problem in load_settings("x.yaml", text=text, environ={}).problems]
    assert len(problems) == 1 and message in problems[0], problems
