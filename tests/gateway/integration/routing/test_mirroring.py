"""Copies of requests for another upstream: they are whole or they are dropped, and nobody waits for them."""

import os
import struct
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from fastcore_services.gateway.config import load_settings
from tests.support.gateway.http2_frames import CANCEL, RST_STREAM, Client, request
from tests.support.gateway.http2_target import Http2Target
from tests.support.gateway.process import Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import SECONDS, eventually


class Recorder:
    """A target that keeps what it was asked, and answers `said`; `hold`: not before it is set."""

    def __init__(self, upstream: RawUpstream, said: bytes = build_response()):
        self.asked: list[Message] = []
        self.said = said
        self.hold = threading.Event()
        self.hold.set()
        self.raw = upstream.serve(self._serve)
        self.address = self.raw.address

    def _serve(self, wire: Wire) -> None:
        while True:
            got = wire.read_request()
            self.asked.append(got)
            wire.discard_read()
            assert self.hold.wait(SECONDS)
            wire.send(self.said)

    @property
    def connections(self) -> int:
        return len(self.raw.wires)


@pytest.fixture
def shadow(make_upstream: Any) -> Recorder:
    return Recorder(make_upstream())


@pytest.fixture
def serving(make_upstream: Any) -> Recorder:
    return Recorder(make_upstream(), build_response(b"served"))


def settings(serving: str, shadow: str, mirror: str = "shadow", more: str = "", route: str = "") -> str:
    return (
        f"{more}upstreams:\n  u: {{targets: ['{serving}']}}\n  shadow: {{targets: ['{shadow}']{{shadow}}}}\n"
        f"routes: [{{path: /, upstream: u, mirror: {mirror}{route}}}]\n"
    ).replace("{shadow}", "")


def counts(gateway: Gateway) -> tuple[int, int, int, int]:
    figures = gateway.metrics()
    names = ("requests", "responses", "failed", "dropped")
    return tuple(int(figures[f"mirrored_{name}_total"]) for name in names)  # type: ignore[return-value]


@dataclass
class Route:
    """A mirrored route of the shared gateway, with two upstreams that no other route uses."""

    gateway: Gateway
    path: str
    primary: RawUpstream
    shadow: RawUpstream
    baseline: tuple[int, ...] = ()

    def count_mirrored(self) -> tuple[int, ...]:
        """Return the increase of the (requests, answered, failed, dropped) counters since the test began."""
        return tuple(now - before for now, before in zip(counts(self.gateway), self.baseline, strict=True))


@pytest.fixture(scope="module")
def unused_routes(one_gateway: Callable[..., Gateway]) -> Iterator[list[Route]]:
    """Start the shared gateway with a pool of routes for the `route` fixture."""
    pairs = {f"r{number}": (RawUpstream(), RawUpstream()) for number in range(16)}
    upstreams = ", ".join(
        f"{name}: {{targets: ['{primary.address}']}}, {name}-shadow: {{targets: ['{shadow.address}']}}"
        for name, (primary, shadow) in pairs.items()
    )
    routes = ", ".join(f"{{path: /{name}, upstream: {name}, mirror: {name}-shadow}}" for name in pairs)
    gateway = one_gateway(f"upstreams: {{{upstreams}}}\nroutes: [{routes}]\n")
    yield [Route(gateway, f"/{name}", *pair) for name, pair in pairs.items()]
    for primary, shadow in pairs.values():
        primary.close()
        shadow.close()


@pytest.fixture
def route(unused_routes: list[Route]) -> Route:
    """Reserve a route. The mirror counters are global, so the test must wait until its mirrored requests have ended."""
    route = unused_routes.pop()
    route.baseline = counts(route.gateway)
    return route


def test_copies_are_whole(route: Route) -> None:
    serving, shadow = Recorder(route.primary, build_response(b"served")), Recorder(route.shadow)
    body = os.urandom(300_000)
    chunked = b"4\r\nwiki\r\n5\r\npedia\r\n0\r\n\r\n"
    requests = [
        get(f"{route.path}/a?b=c", "X-One: 1"),
        get(f"{route.path}/b", f"Content-Length: {len(body)}", method="POST") + body,
        get(f"{route.path}/c", "Transfer-Encoding: chunked", method="POST") + chunked,
    ]
    with route.gateway.connect() as wire:
        for number, asked in enumerate(requests, 1):
            wire.send(asked)
            assert wire.read_response().body == b"served"
            eventually(lambda n=number: route.count_mirrored() == (n, n, 0, 0))
    assert [message.start for message in shadow.asked] == [message.start for message in serving.asked]
    for copy, original in zip(shadow.asked, serving.asked, strict=True):
        assert (copy.fields, copy.body) == (original.fields, original.body)
    assert shadow.connections == 1  # kept for the next


@pytest.mark.parametrize(
    "said",
    [
        b"HTTP/1.1 500 Oh\r\nContent-Length: 100000\r\n\r\n" + b"x" * 100_000,
        b"HTTP/1.1 204 No\r\n\r\n",
        b"HTTP/1.1 103 Hints\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
    ],
)
def test_whatever_the_copy_is_answered(route: Route, said: bytes) -> None:
    Recorder(route.primary, build_response(b"served"))
    shadow = Recorder(route.shadow, said)
    for number in range(3):
        assert route.gateway.request(get(route.path)).body == b"served"
        eventually(lambda n=number: route.count_mirrored() == (n + 1, n + 1, 0, 0))
    assert shadow.connections == 1


@pytest.mark.parametrize("said", [b"", b"nonsense\r\n\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf"])
def test_a_target_that_fails(route: Route, said: bytes) -> None:
    def fails(wire: Wire) -> None:
        wire.read_request()
        wire.send(said)

    Recorder(route.primary, build_response(b"served"))
    route.shadow.serve(fails)
    assert route.gateway.request(get(route.path)).body == b"served"
    eventually(lambda: route.count_mirrored() == (1, 0, 1, 0))


def test_nobody_listens(start_gateway: Callable[..., Gateway], serving: Recorder) -> None:
    gateway = start_gateway(settings(serving.address, f"127.0.0.1:{free_ports(1)[0]}"))
    for _ in range(3):
        assert gateway.request(get()).body == b"served"
    eventually(lambda: counts(gateway) == (3, 0, 3, 0))


def test_a_slow_target_slows_nobody(start_gateway: Callable[..., Gateway], serving: Recorder, shadow: Recorder) -> None:
    """Answers come at once; no more copies than allowed are under way, the others are dropped."""
    shadow.hold.clear()
    gateway = start_gateway(settings(serving.address, shadow.address, "{upstream: shadow, max_concurrent: 5}"))
    with gateway.connect() as wire:
        for _ in range(20):
            wire.send(get())
            assert wire.read_response().body == b"served"
    eventually(lambda: counts(gateway) == (5, 0, 0, 15))
    shadow.hold.set()
    eventually(lambda: counts(gateway) == (5, 5, 0, 15))


def test_a_target_that_does_not_read(start_gateway: Callable[..., Gateway], make_upstream: Any) -> None:
    """The copy of a body it does not take is dropped when its share of the buffers is full; the request goes on."""
    size = 30_000_000
    deaf = make_upstream()
    serving = Recorder(make_upstream(), build_response(b"served"))
    gateway = start_gateway(settings(serving.address, deaf.address))
    before = gateway.resident(gateway.worker)
    with gateway.connect() as wire:
        wire.send(get("/", f"Content-Length: {size}", method="POST"))
        for _ in range(size // 1_000_000):
            wire.send(bytes(1_000_000))
        assert wire.read_response().body == b"served"
    eventually(lambda: counts(gateway) == (1, 0, 0, 1))
    assert gateway.resident(gateway.worker) - before < 16 << 20


def test_a_client_that_goes(route: Route) -> None:
    """A copy whose request will never be whole ends; one that is whole goes on though nobody waits for the original."""
    gateway, serving, shadow = route.gateway, route.primary, Recorder(route.shadow)
    aborts = gateway.metrics()["client_aborts_total"]
    with gateway.connect() as wire:
        wire.send(get(route.path, "Content-Length: 100", method="POST") + b"half")
        serving.accept().read_head()
        wire.reset()
    eventually(lambda: route.count_mirrored() == (1, 0, 0, 1))
    shadow.hold.clear()
    with gateway.connect() as wire:
        wire.send(get(f"{route.path}/whole"))
        serving.accept().read_head()
        eventually(lambda: shadow.asked and shadow.asked[-1].target == f"{route.path}/whole")
        wire.reset()
    eventually(lambda: gateway.metrics()["client_aborts_total"] == aborts + 2)
    shadow.hold.set()
    eventually(lambda: route.count_mirrored() == (2, 1, 0, 1))


def test_a_share_of_them(start_gateway: Callable[..., Gateway], serving: Recorder, shadow: Recorder) -> None:
    gateway = start_gateway(settings(serving.address, shadow.address, "{upstream: shadow, percent: 20}"))
    with gateway.connect() as wire:
        for _ in range(1000):
            wire.send(get())
            wire.read_response()
            wire.discard_read()
    assert 130 < counts(gateway)[0] < 270  # 200, give or take five and a half deviations


def test_what_has_no_copies(start_gateway: Callable[..., Gateway], serving: Recorder, shadow: Recorder) -> None:
    """What a limit refuses, what the cache answers; and a retry makes no second one."""
    more = "cache: {memory: 16MB}\nrate_limits: {few: {rate: 1, period: 1h, burst: 2}}\n"
    route = ", cache: {default_ttl: 1m}, rate_limits: [few]"
    gateway = start_gateway(settings(serving.address, shadow.address, more=more, route=route))
    statuses = [gateway.request(get("/same")).status for _ in range(4)]
    assert statuses == [200, 200, 429, 429]
    eventually(lambda: counts(gateway) == (1, 1, 0, 0))


def test_over_http2(start_gateway: Callable[..., Gateway], serving: Recorder) -> None:
    shadow = Http2Target(lambda asked: asked.respond())
    text = settings(serving.address, shadow.address).replace(
        f"shadow: {{targets: ['{shadow.address}']", f"shadow: {{targets: ['{shadow.address}'], http2: true"
    )
    gateway = start_gateway(text)
    with Client(gateway.connect()) as client:
        for number in range(5):
            stream = client.send_request(request(f"/{number}", method="POST"), ends=False)
            client.body(stream, b"x" * 50_000)
            assert client.read_response(stream).body == b"served"
        eventually(lambda: counts(gateway) == (5, 5, 0, 0))
        assert [asked.body for asked in shadow.seen] == [b"x" * 50_000] * 5
        stream = client.send_request(request("/half", method="POST"), ends=False)
        client.send(RST_STREAM, 0, stream, struct.pack(">L", CANCEL))
        eventually(lambda: counts(gateway)[3] == 1)
    shadow.close()


def test_shares_have_copies(start_gateway: Callable[..., Gateway], make_upstream: Any, shadow: Recorder) -> None:
    serving = make_upstream().serve(respond_ok_forever)
    gateway = start_gateway(
        f"upstreams: {{u: {{targets: ['{serving.address}']}}, s: {{targets: ['{shadow.address}']}}}}\n"
        "routes: [{path: /, split: [u], mirror: s, rewrite: {host: upstream, add_prefix: /v2}}]\n"
    )
    assert gateway.request(get("/a")).status == 200
    eventually(lambda: counts(gateway) == (1, 1, 0, 0))
    assert (shadow.asked[0].target, shadow.asked[0]["host"]) == ("/v2/a", shadow.address)


def test_stopping_with_copies_under_way(
    start_gateway: Callable[..., Gateway], serving: Recorder, shadow: Recorder
) -> None:
    shadow.hold.clear()
    gateway = start_gateway(settings(serving.address, shadow.address))
    for _ in range(3):
        assert gateway.request(get()).body == b"served"
    eventually(lambda: len(shadow.asked) == 3)
    gateway.stop()  # at once: nobody waits for them
    shadow.hold.set()


@pytest.mark.parametrize(
    ("route", "said"),
    [
        ("upstream: u, mirror: nobody", "unknown upstream 'nobody'"),
        ("upstream: u, mirror: {upstream: u, percent: 101}", "percent"),
        ("respond: hello, mirror: u", "mirror has no effect without an upstream"),
    ],
)
def test_settings_that_are_refused(route: str, said: str) -> None:
    text = f"upstreams: {{u: {{targets: ['127.0.0.1:1']}}}}\nroutes: [{{path: /, {route}}}]\n"
    problems = [str(problem) for problem in load_settings("x.yaml", text=text, environ={}).problems]
    assert len(problems) == 1 and said in problems[0], problems
