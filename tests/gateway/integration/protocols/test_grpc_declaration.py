"""Only the configuration exempts gRPC calls from buffering and timeouts, never the client."""

import contextlib
import threading
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support import http2_frames as h2
from tests.gateway.support.http2_target import Http2Target, ReceivedRequest
from tests.gateway.support.process import Gateway
from tests.support.waiting import eventually

GRPC = ("content-type", "application/grpc")
PAGE = bytes(4 << 20)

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
    def start(handler: Handler, upstream: str = "", timeouts: str = "") -> tuple[Gateway, Http2Target]:
        target = stack.enter_context(contextlib.closing(Http2Target(handler)))
        settings = f"""
access_log: '-'
{timeouts}
upstreams: {{u: {{targets: ['{target.address}'], http2: true, {upstream}}}}}
routes: [{{path: /, upstream: u}}]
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
    gateway, target = start(web, timeouts="timeouts: {body: 300ms}\ndefaults: {timeouts: {first_byte: 300ms}}")
    with h2.Client(gateway.connect()) as client:
        call(client, "/first", ends=False)
        assert gateway.access_of("/first")["error"] == "body_timeout"
        client.read_response(call(client, "/echo"))  # A reflected content type must prove nothing.
        call(client, "/second", ends=False)
        assert gateway.access_of("/second")["error"] == "body_timeout"
        call(client, "/hang")
        assert gateway.access_of("/hang")["error"] == "first_byte_timeout"
    eventually(lambda: set(paths(target)) == {"/echo", "/hang"})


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


def test_call_to_a_declared_grpc_upstream_is_streamed(start: Start) -> None:
    gateway, target = start(unimplemented, "grpc: true")
    with h2.Client(gateway.connect()) as client:
        call(client, "/first", ends=False)
        eventually(lambda: "/first" in paths(target))
        call(client, "/second", ends=False)
        eventually(lambda: paths(target) == ["/first", "/second"])
