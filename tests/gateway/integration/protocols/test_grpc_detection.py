"""Only the configuration or the upstream exempts gRPC calls from buffering and timeouts, never the client."""

import contextlib
import threading
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support import http2_frames as h2
from tests.gateway.support.http2_target import Http2Target, ReceivedRequest
from tests.gateway.support.process import Gateway
from tests.support.waiting import eventually

GRPC = ("content-type", "application/grpc")
PROBE = "/grpc.health.v1.Health/FastcoreProbe"
HEALTH_CHECK = "/grpc.health.v1.Health/Check"
PAGE = bytes(4 << 20)
INTERNAL_ERROR = 2
REFUSED_STREAM = 7

Handler = Callable[[ReceivedRequest], None]
Start = Callable[..., tuple[Gateway, Http2Target]]


def web(request: ReceivedRequest) -> None:
    if request[":path"] == "/echo":
        request.respond(request.body, ("content-type", str(request["content-type"])))
    elif request[":path"] == "/page":
        request.respond(PAGE)
    elif request[":path"] != "/hang":
        request.respond(status=404)


def unimplemented(request: ReceivedRequest) -> None:
    request.head(GRPC, ("grpc-status", "12"), ends=True)


@pytest.fixture
def start(start_gateway: Callable[..., Gateway]) -> Iterator[Start]:
    def start(handler: Handler, upstream: str = "", timeouts: str = "", route: str = "") -> tuple[Gateway, Http2Target]:
        target = stack.enter_context(contextlib.closing(Http2Target(handler)))
        settings = f"""
access_log: '-'
timeouts: {{{timeouts}}}
upstreams: {{u: {{targets: ['{target.address}'], http2: true, {upstream}}}}}
routes: [{{path: /, upstream: u, {route}}}]
"""
        return start_gateway(settings), target

    with contextlib.ExitStack() as stack:
        yield start


def call(client: h2.Client, path: str, *, ends: bool = True) -> int:
    stream = client.new_stream()
    head = client.head(stream, h2.request(path, GRPC, method="POST"), ends=False)
    client.wire.send(head + client.bytes_of(h2.DATA, h2.END_STREAM if ends else 0, stream, b"x"))
    return stream


def paths(target: Http2Target) -> list[str | None]:
    """Return the paths of all requests whose headers have reached `target`."""
    return [request[":path"] for session in target.sessions for request in list(session.requests.values())]


def test_claimed_call_to_a_web_server_is_buffered_and_times_out(start: Start) -> None:
    gateway, target = start(web, timeouts="body: 300ms, first_byte: 300ms")
    with h2.Client(gateway.connect()) as client:
        call(client, "/first", ends=False)
        assert gateway.access_of("/first")["error"] == "body_timeout"
        client.read_response(call(client, "/echo"))  # A reflected content type must prove nothing.
        call(client, "/second", ends=False)
        assert gateway.access_of("/second")["error"] == "body_timeout"
        call(client, "/hang")
        assert gateway.access_of("/hang")["error"] == "first_byte_timeout"
    eventually(lambda: set(paths(target)) == {PROBE, HEALTH_CHECK, "/echo", "/hang"})


@pytest.mark.parametrize("upstream", ["", "grpc: true"])
def test_ordinary_response_to_a_claimed_call_is_buffered(start: Start, upstream: str) -> None:
    def handler(request: ReceivedRequest) -> None:
        web(request)
        if request[":path"] == "/page":
            sent.set()

    sent = threading.Event()
    gateway, _ = start(handler, upstream)
    with h2.Client(gateway.connect(), settings={h2.INITIAL_WINDOW_SIZE: 0}) as client:
        call(client, "/page")
        eventually(lambda: gateway.metrics()["spool_files"] == 1)
        eventually(sent.is_set)


@pytest.mark.parametrize(("upstream", "probes"), [("", [PROBE]), ("grpc: true", [])])
def test_first_call_to_a_grpc_server_is_streamed(start: Start, upstream: str, probes: list[str]) -> None:
    gateway, target = start(unimplemented, upstream)
    with h2.Client(gateway.connect()) as client:
        call(client, "/first", ends=False)
        eventually(lambda: "/first" in paths(target))
        call(client, "/second", ends=False)
        eventually(lambda: paths(target) == [*probes, "/first", "/second"])


def test_server_whose_health_check_hangs_is_detected(start: Start) -> None:
    gateway, target = start(lambda request: None if request[":path"] == HEALTH_CHECK else unimplemented(request))
    with h2.Client(gateway.connect()) as client:
        call(client, "/first", ends=False)
        eventually(lambda: "/first" in paths(target))


@pytest.mark.parametrize("status", [404, 503])
def test_server_behind_a_router_that_rejects_unknown_methods_is_detected(start: Start, status: int) -> None:
    gateway, target = start(lambda r: unimplemented(r) if r[":path"] == HEALTH_CHECK else r.respond(status=status))
    with h2.Client(gateway.connect()) as client:
        call(client, "/first", ends=False)
        eventually(lambda: "/first" in paths(target))


@pytest.mark.parametrize("status", [408, 429])
def test_transient_rejection_of_the_probe_is_not_remembered(start: Start, status: int) -> None:
    handlers: list[Handler] = [lambda request: request.respond(status=status)]
    gateway, target = start(lambda request: handlers[-1](request))
    with h2.Client(gateway.connect()) as client:
        client.read_response(call(client, "/first"))
        handlers.append(unimplemented)
        call(client, "/second", ends=False)
        eventually(lambda: "/second" in paths(target))


def test_transient_rejection_is_not_remembered_if_the_health_check_is_blocked(start: Start) -> None:
    handlers: list[Handler] = [lambda request: request.respond(status=503)]
    gateway, target = start(lambda request: (web if request[":path"] == HEALTH_CHECK else handlers[-1])(request))
    with h2.Client(gateway.connect()) as client:
        client.read_response(call(client, "/first"))
        handlers.append(unimplemented)
        client.read_response(call(client, "/second"))
    assert paths(target).count(PROBE) == 2


def test_probe_has_the_configured_host(start: Start) -> None:
    gateway, target = start(unimplemented, route="rewrite: {host: grpc.test}")
    with h2.Client(gateway.connect()) as client:
        client.read_response(call(client, "/first"))
    assert [request[":authority"] for request in target.seen] == ["grpc.test"] * 2


def test_call_is_buffered_if_the_probe_is_reset(start: Start) -> None:
    gateway, target = start(
        lambda request: request.reset(INTERNAL_ERROR) if request[":path"] == PROBE else web(request)
    )
    with h2.Client(gateway.connect()) as client:
        assert client.read_response(call(client, "/echo")).body == b"x"
    assert target.seen[-1]["content-length"] == "1"


@pytest.mark.full
@pytest.mark.parametrize(
    "fault", [lambda r: r.reset(REFUSED_STREAM), lambda r: r.respond(status=503)], ids=["reset", "503"]
)
def test_detection_is_repeated_after_an_outage(start: Start, fault: Handler) -> None:
    handlers = [fault]
    gateway, target = start(lambda request: handlers[-1](request))
    with h2.Client(gateway.connect()) as client:
        call(client, "/first")
        assert gateway.access_of("/first")["grpc_status"] == 14
        call(client, "/open", ends=False)
        assert gateway.access_of("/open")["grpc_status"] == 14
        handlers.append(unimplemented)
        call(client, "/second", ends=False)
        eventually(lambda: "/second" in paths(target))


@pytest.mark.full
def test_call_is_buffered_if_the_probe_gets_no_response(start: Start) -> None:
    gateway, target = start(lambda request: None if request[":path"] == PROBE else web(request))
    with h2.Client(gateway.connect()) as client:
        assert client.read_response(call(client, "/echo")).body == b"x"
    assert target.seen[-1]["content-length"] == "1"


def test_probe_of_a_frozen_target_does_not_outlast_the_per_try_timeout(start: Start) -> None:
    gateway, _ = start(lambda request: None, "retries: {on: [timeout], per_try_timeout: 50ms}", "total: 4900ms")
    with h2.Client(gateway.connect()) as client:
        call(client, "/first")
        assert gateway.access_of("/first")["error"] == "first_byte_timeout"


@pytest.mark.full
@pytest.mark.parametrize("fault", [lambda r: None, lambda r: r.respond(status=502)], ids=["frozen", "502"])
def test_probe_moves_from_a_faulty_target_to_another(start_gateway: Callable[..., Gateway], fault: Handler) -> None:
    def fail_first(request: ReceivedRequest) -> None:
        if len(a.seen + b.seen) > 1:
            unimplemented(request)
        else:
            fault(request)

    with contextlib.closing(Http2Target(fail_first)) as a, contextlib.closing(Http2Target(fail_first)) as b:
        gateway = start_gateway(
            f"upstreams: {{u: {{targets: {[a.address, b.address]}, http2: true}}}}\nroutes: [{{path: /, upstream: u}}]"
        )
        with h2.Client(gateway.connect()) as client:
            call(client, "/first", ends=False)
            eventually(lambda: "/first" in paths(a) + paths(b))
