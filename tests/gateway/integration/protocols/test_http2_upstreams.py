"""HTTP/2 to upstream targets, which use an independent implementation (the h2 package)."""

import contextlib
import json
import os
import ssl
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import hpack
import pytest
import trustme
from grpc_health.v1 import health_pb2

from fastcore_services.gateway.upstreams.probe_http2 import _grpc_request
from tests.gateway.support.http2_frames import (
    CANCEL,
    END_STREAM,
    HEADERS,
    INTERNAL_ERROR,
    MAX_CONCURRENT_STREAMS,
    NO_ERROR,
    REFUSED_STREAM,
    Client,
    request,
)
from tests.gateway.support.http2_target import Http2Target, ReceivedRequest
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.upstream import respond_ok_forever
from tests.support.waiting import SECONDS, eventually


@pytest.fixture
def make_target() -> Iterator[Callable[..., Http2Target]]:
    targets: list[Http2Target] = []

    def make(*arguments: Any, **options: Any) -> Http2Target:
        targets.append(Http2Target(*arguments, **options))
        return targets[-1]

    yield make
    for target in targets:
        target.close()


def settings(*addresses: str, more: str = "", upstream: str = "", route: str = "") -> str:
    targets = ", ".join(f"'{address}'" for address in addresses)
    return (
        f"{more}access_log: '-'\nupstreams: {{u: {{targets: [{targets}], http2: true{upstream}}}}}\n"
        f"routes: [{{path: /, upstream: u{route}}}]\n"
    )


class Route:
    """A route of the shared gateway, selected by `host`. Its target passes each request to `handler`."""

    handler: Callable[[ReceivedRequest], None]

    def __init__(self, host: str):
        self.host = host
        self.target = Http2Target(lambda request: self.handler(request))

    def build_request(self, path: str = "/", *headers: str, method: str = "GET") -> bytes:
        """Build the head of an HTTP/1.1 request that matches this route."""
        return get(path, f"Host: {self.host}", *headers, method=method)


@pytest.fixture(scope="module")
def unused_routes() -> Iterator[list[Route]]:
    """Create a pool of routes for the `route` fixture."""
    routes = [Route(f"r{number}.test") for number in range(16)]
    yield routes
    for route in routes:
        route.target.close()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], unused_routes: list[Route]) -> Gateway:
    upstreams = ", ".join(f"{r.host}: {{targets: ['{r.target.address}'], http2: true}}" for r in unused_routes)
    routes = ", ".join(
        f"{{host: {r.host}, path: /, upstream: {r.host}, buffering: {{requests: false}}}}" for r in unused_routes
    )
    return start_shared_gateway(f"access_log: '-'\nupstreams: {{{upstreams}}}\nroutes: [{routes}]\n")


@pytest.fixture
def route(gateway: Gateway, unused_routes: list[Route]) -> Iterator[Route]:
    """Reserve a route whose upstream and connection pool no other test uses."""
    route = unused_routes.pop()
    yield route
    route.target.close()


def echo(request: ReceivedRequest) -> None:
    request.head(("x-head", json.dumps(request.fields).encode().hex()))
    request.data(request.body, ends=not request.trailers)
    if request.trailers:
        request.session.h2.send_headers(request.stream, request.trailers, end_stream=True)
        request.session.flush()


def decode_headers(text: str | None) -> list[tuple[str, str]]:
    assert text is not None
    return [(name, value) for name, value in json.loads(bytes.fromhex(text))]


def test_http1_request_is_translated_to_http2(gateway: Gateway, route: Route) -> None:
    route.handler = echo
    with gateway.connect() as wire:
        wire.send(route.build_request("/a?b=c", "Cookie: a=b", "X-One: 1", "Connection: X-Two", "X-Two: 2"))
        response = wire.read_response()
        assert (response.status, response["via"], response["transfer-encoding"]) == (200, "2.0 fastcore", "chunked")
        fields = decode_headers(response["x-head"])
        names = [name for name, _ in fields]
        assert fields[:4] == [(":method", "GET"), (":scheme", "http"), (":authority", route.host), (":path", "/a?b=c")]
        assert ("cookie", "a=b") in fields and ("x-one", "1") in fields and ("via", "1.1 fastcore") in fields
        assert not {"connection", "x-two", "host", "transfer-encoding", "te"} & set(names)
        for size in (1, 100_000, 3_000_000):
            body = os.urandom(size)
            wire.send(route.build_request("/", f"Content-Length: {size}", method="POST"))
            sender = threading.Thread(target=wire.send, args=(body,))
            sender.start()
            assert wire.read_response().body == body
            sender.join(SECONDS)


def test_empty_grpc_response_stays_one_frame_without_content_length(gateway: Gateway, route: Route) -> None:
    route.handler = lambda call: call.head(("content-type", "application/grpc"), ("grpc-status", "5"), ends=True)
    with Client(gateway.connect()) as client:
        headers = request("/", ("content-type", "application/grpc"), method="POST", authority=route.host)
        stream = client.send_request(headers)
        frame = client.until(lambda frame: frame.stream == stream and frame.type == HEADERS)
    assert frame.flags & END_STREAM and ("grpc-status", "5") in frame.fields
    assert "content-length" not in dict(frame.fields)


def test_header_values_are_trimmed_and_request_ids_are_not_indexed(
    start_gateway: Callable[..., Gateway], make_target: Callable[..., Http2Target]
) -> None:
    received: list[ReceivedRequest] = []
    target = make_target(lambda call: (received.append(call), call.respond()))
    edits = "{set: {X-Name: '{query.first} b {query.last}'}}"
    gateway = start_gateway(settings(target.address, route=f", request_headers: {edits}, response_headers: {edits}"))
    with Client(gateway.connect()) as client:
        stream = client.send_request(request("/"))
        frame = client.until(lambda frame: frame.stream == stream and frame.type == HEADERS)
    assert dict(frame.fields)["x-name"] == received[0]["x-name"] == "b"
    assert [field[0] for field in hpack.Decoder().decode(frame.payload) if not field.indexable] == ["x-request-id"]


def test_bodies_and_trailers_round_trip_from_http2_client_to_http2_target(gateway: Gateway, route: Route) -> None:
    route.handler = echo
    with Client(gateway.connect()) as client:
        for size in (0, 1, 70_000, 2_000_000):
            body = os.urandom(size)
            stream = client.send_request(request("/", method="POST", authority=route.host), ends=False)
            client.body(stream, body)
            assert client.read_response(stream).body == body
        stream = client.send_request(request("/", ("te", "trailers"), method="POST", authority=route.host), ends=False)
        client.data(stream, b"abc")
        client.wire.send(client.head(stream, [("x-sum", "6")]))
        response = client.read_response(stream)
        assert (response.body, response.trailers) == (b"abc", {"x-sum": "6"})
        assert ("te", "trailers") in decode_headers(response["x-head"])
        assert len(route.target.sessions) == 1  # All requests used one connection.


def test_requests_share_connection_up_to_max_concurrent_streams(
    start_gateway: Callable[..., Gateway], make_target: Any
) -> None:
    held: list[ReceivedRequest] = []
    target = make_target(held.append, settings={MAX_CONCURRENT_STREAMS: 3})
    gateway = start_gateway(settings(target.address))
    with Client(gateway.connect()) as client:
        client.send_request(request("/first"))
        eventually(lambda: len(held) == 1)  # The gateway has received the target's SETTINGS by now.
        for number in range(5):
            client.send_request(request(f"/{number}"))
        eventually(lambda: len(held) == 6)
        assert [len(session.requests) for session in target.sessions] == [3, 3]
        eventually(lambda: gateway.metrics()["endpoint_connects_total"] == 2)


def test_headers_only_responses_are_forwarded(gateway: Gateway, route: Route) -> None:
    def serve(request: ReceivedRequest) -> None:
        status = int(str(request[":path"]).strip("/"))
        request.head(("x-a", "b"), status=status, ends=True)

    route.handler = serve
    with gateway.connect() as wire:
        for status in (200, 204, 302, 304, 404):
            wire.send(route.build_request(f"/{status}"))
            response = wire.read_response()
            assert (response.status, response.body, response["x-a"]) == (status, b"", "b")
        wire.send(route.build_request("/200", method="HEAD"))
        assert wire.read_response("HEAD").status == 200


def test_interim_response_from_http2_target_is_forwarded(gateway: Gateway, route: Route) -> None:
    def serve(request: ReceivedRequest) -> None:
        request.session.h2.send_headers(request.stream, [(":status", "103"), ("link", "</a>")])
        request.respond(b"done")

    route.handler = serve
    response = gateway.request(route.build_request())
    assert [message.status for message in response.interim] == [103]
    assert response.interim[0]["link"] == "</a>"
    assert response.body == b"done"


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_refused_stream_is_retried_for_any_method(gateway: Gateway, route: Route, method: str) -> None:
    """REFUSED_STREAM guarantees that the request was not processed (RFC 9113, section 8.7)."""
    tries = iter(range(100))

    def serve(request: ReceivedRequest) -> None:
        if next(tries) == 0:
            request.reset(REFUSED_STREAM)
        else:
            request.respond()

    route.handler = serve
    assert gateway.request(route.build_request(method=method)).body == b"ok"


def test_request_after_goaway_uses_new_connection(gateway: Gateway, route: Route) -> None:
    sent_goaway = threading.Event()

    def serve(request: ReceivedRequest) -> None:
        if request[":path"] == "/first":
            request.session.h2.close_connection(NO_ERROR, last_stream_id=request.stream)
            request.session.wire.send(request.session.h2.data_to_send())
            sent_goaway.set()
            request.session.wire.read_rest()  # After its GOAWAY, h2 would reject the reset for the departed client.
            return
        request.respond(b"second")

    route.handler = serve
    with gateway.connect() as wire:
        wire.send(route.build_request("/first"))
        assert sent_goaway.wait(SECONDS)
        assert gateway.request(route.build_request("/second")).body == b"second"
        assert len(route.target.sessions) == 2


def test_upstream_stream_reset_gives_502_or_aborts_started_response(gateway: Gateway, route: Route) -> None:
    def serve(request: ReceivedRequest) -> None:
        if request[":path"] == "/half":
            request.head(("content-length", "100"))
            request.data(b"half")
        request.reset(INTERNAL_ERROR)

    route.handler = serve
    assert gateway.request(route.build_request("/", method="POST")).status == 502
    with gateway.connect() as wire:
        wire.send(route.build_request("/half"))
        assert wire.read_head().status == 200
        assert wire.read(4) == b"half"
        assert wire.was_reset()


def test_client_disconnect_cancels_stream_but_keeps_upstream_connection(gateway: Gateway, route: Route) -> None:
    route.handler = lambda request: request.respond() if request[":path"] != "/slow" else None
    with gateway.connect() as wire:
        wire.send(route.build_request("/slow"))
        eventually(lambda: len(route.target.seen) == 1)
        wire.reset()
    eventually(lambda: route.target.sessions[0].resets == {1: CANCEL})
    assert gateway.request(route.build_request("/next")).body == b"ok"
    assert len(route.target.sessions) == 1


def test_slow_client_applies_backpressure_to_its_upstream_stream(
    start_gateway: Callable[..., Gateway], make_target: Any
) -> None:
    size = 20_000_000
    started = threading.Event()

    def serve(request: ReceivedRequest) -> None:
        if request[":path"] == "/large":
            session = request.session
            request.head(("content-length", str(size)))
            started.set()

            def rest() -> None:
                request.data(bytes(size), ends=True)

            session.large = rest  # type: ignore[attr-defined]
            rest()
        else:
            request.respond()

    # There is only one target, so that both requests use the same connection.
    target = make_target(serve)
    gateway = start_gateway(settings(target.address))
    before = gateway.resident(gateway.worker)
    with gateway.connect(receive_buffer=4096) as slow:
        slow.send(get("/large"))
        assert started.wait(SECONDS)
        assert slow.read_head().status == 200
        assert gateway.resident(gateway.worker) - before < 8 << 20
        left = size
        while left:
            left -= len(slow.read(min(left, 1 << 20)))
            slow.discard_read()
    assert gateway.request(get("/other")).body == b"ok"


def test_target_without_http2_support_gives_502(start_gateway: Callable[..., Gateway], make_upstream: Any) -> None:
    gateway = start_gateway(settings(make_upstream().serve(respond_ok_forever).address))
    for _ in range(2):
        assert gateway.request(get()).status == 502


# --- Health checks ----------------------------------------------------------------------------------------------------

FAST_CHECKS = "interval: 100ms, timeout: 100ms, unhealthy: 1, healthy: 1"


def healthy(gateway: Gateway) -> int:
    """Return the number of targets that are up."""
    return sum(target["health"] == "up" for target in gateway.get("/upstreams")[1][0]["targets"])


def test_health_checks_use_http2(start_gateway: Callable[..., Gateway], make_target: Any) -> None:
    status = [200]
    probes: list[ReceivedRequest] = []

    def serve(request: ReceivedRequest) -> None:
        if request[":path"] == "/well":
            probes.append(request)
            request.respond(status=status[0])
        else:
            request.respond()

    target = make_target(serve)
    gateway = start_gateway(settings(target.address, upstream=f", health_check: {{path: /well, {FAST_CHECKS}}}"))
    eventually(lambda: healthy(gateway) == 1)
    status[0] = 500
    eventually(lambda: healthy(gateway) == 0)
    status[0] = 204
    eventually(lambda: healthy(gateway) == 1)
    assert (probes[0]["user-agent"], probes[0][":authority"]) == ("fastcore-health-check", target.address)


def test_grpc_health_check_follows_serving_status(start_gateway: Callable[..., Gateway], make_target: Any) -> None:
    reply = [b"\x08\x01", "0"]
    probes: list[ReceivedRequest] = []

    def serve(request: ReceivedRequest) -> None:
        probes.append(request)
        request.head(("content-type", "application/grpc"))
        request.data(b"\0\0\0\0" + bytes((len(reply[0]),)) + reply[0])  # type: ignore[operator, arg-type]
        request.session.h2.send_headers(request.stream, [("grpc-status", str(reply[1]))], end_stream=True)
        request.session.flush()

    check = f", health_check: {{type: grpc, service: shop.Cart, {FAST_CHECKS}}}"
    gateway = start_gateway(settings(make_target(serve).address, upstream=check))
    eventually(lambda: healthy(gateway) == 1)
    assert probes[0][":path"] == "/grpc.health.v1.Health/Check"
    assert probes[0].body == b"\0\0\0\0\x0b\x0a\x09shop.Cart"
    reply[0] = b"\x08\x02"  # NOT_SERVING
    eventually(lambda: healthy(gateway) == 0)
    reply[0] = b"\x08\x01"
    eventually(lambda: healthy(gateway) == 1)
    reply[1] = "12"
    eventually(lambda: healthy(gateway) == 0)


@pytest.mark.parametrize("service", ["é" * 63 + "a", "é" * 64, "€" * 100], ids=["127 bytes", "128 bytes", "300 bytes"])
def test_grpc_health_request_encodes_long_service_name(service: str) -> None:
    assert _grpc_request(service)[5:] == health_pb2.HealthCheckRequest(service=service).SerializeToString()


# --- Over TLS ---------------------------------------------------------------------------------------------------------


def make_tls_context(directory: Path, *protocols: str) -> tuple[ssl.SSLContext, str]:
    """Return a TLS context for a target, and upstream settings that trust its certificate."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(directory / "authority.pem")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    if protocols:
        context.set_alpn_protocols(list(protocols))
    return context, f", tls: {{ca_file: {directory / 'authority.pem'}}}"


def test_http2_over_tls_uses_https_scheme_and_one_connection(
    start_gateway: Callable[..., Gateway], make_target: Any, tmp_path: Path
) -> None:
    tls, trust = make_tls_context(tmp_path, "h2")
    target = make_target(echo, tls=tls)
    gateway = start_gateway(settings(target.address, upstream=trust))
    for _ in range(3):
        response = gateway.request(get())
        assert (":scheme", "https") in decode_headers(response["x-head"])
    assert len(target.sessions) == 1


@pytest.mark.parametrize("protocols", [(), ("http/1.1",)])
def test_tls_target_that_does_not_negotiate_h2_gives_502(
    start_gateway: Callable[..., Gateway], make_upstream: Any, tmp_path: Path, protocols: tuple[str, ...]
) -> None:
    tls, trust = make_tls_context(tmp_path, *protocols)
    with contextlib.closing(make_upstream(tls=tls).serve(respond_ok_forever)) as upstream:
        gateway = start_gateway(settings(upstream.address, upstream=trust))
        response = gateway.request(get())
        assert response.status == 502
        assert "handshake failed" in response.problem["detail"]


def test_connect_failure_fails_over_or_gives_502_if_no_target_is_left(
    start_gateway: Callable[..., Gateway], make_target: Any, make_upstream: Any
) -> None:
    down = make_upstream()
    down.close()
    target = make_target(lambda request: request.respond())
    gateway = start_gateway(settings(down.address, target.address))
    for _ in range(4):
        assert gateway.request(get()).body == b"ok"
    other = start_gateway(settings(down.address))
    assert other.request(get()).status == 502


def test_idle_upstream_connection_is_closed(start_gateway: Callable[..., Gateway], make_target: Any) -> None:
    target = make_target(lambda request: request.respond())
    gateway = start_gateway(settings(target.address, more="timeouts: {upstream_idle: 200ms}\n"))
    assert gateway.request(get()).body == b"ok"
    session = target.sessions[0]
    eventually(lambda: session.wire.sock.fileno() < 0, "the upstream connection is closed")
    assert gateway.request(get()).body == b"ok"
    assert len(target.sessions) == 2
