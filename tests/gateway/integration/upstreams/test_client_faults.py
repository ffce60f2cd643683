"""Delays and errors that a client causes do not count against the upstream, so they cannot harm other clients."""

import contextlib
import socket
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.gateway.support import http2_frames as h2
from tests.gateway.support.http2_target import Http2Target, ReceivedRequest
from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, build_response, get
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

CANCEL = 8
GRPC = ("content-type", "application/grpc")
TIMES = 12  # The adaptive limit changes only after ten samples.


def serve(wire: Wire) -> None:
    """Respond with the behaviour that the last path segment names."""
    while True:
        request = wire.read_head()
        action = request.target.rpartition("/")[2]
        if action == "close":  # Simulate an upstream whose own upload timeout expires.
            return
        if action.isdigit():
            wire.send(build_response(b"", "Connection: close", status=f"{action} Error"))
        elif action == "echo":  # Simulate a redirect that encodes the URL twice.
            wire.send(build_response(b"", "Location: /" + "%257C" * len(request.target), status="302 Found"))
        elif action == "large":
            wire.send(build_response(b"x" * (8 << 20)))
        elif action != "hang":
            if request["expect"]:
                wire.send(b"HTTP/1.1 100 Continue\r\n\r\n")
            wire.read_body(request, False)
            wire.send(build_response())
            continue
        wire.read_rest()
        return


def upload(path: str, method: str = "PUT") -> bytes:
    """Return the head of a request whose body of two bytes is still to come."""
    return get(path, "Content-Length: 2", method=method)


def begin_upload(client: Wire, path: str) -> None:
    """Send a request head, and return once the upstream is waiting for the body."""
    client.send(get(path, "Content-Length: 2", "Expect: 100-continue", method="PUT"))
    assert client.read_head().status == 100


def repeat_http1(gateway: Gateway, request: bytes, status: int) -> None:
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(gateway.connect()) for _ in range(TIMES)]
        for client in clients:
            client.send(request)
        assert [client.read_response().status for client in clients] == [status] * TIMES


def grpc_deadline(gateway: Gateway, route: str) -> None:
    with h2.Client(gateway.connect()) as client:
        for _ in range(TIMES):
            stream = client.send_request(h2.request(f"{route}/hang", GRPC, ("grpc-timeout", "20m"), method="POST"))
            assert client.read_response(stream)["grpc-status"] == "4"


def forwarded_deadline(gateway: Gateway, route: str) -> None:
    repeat_http1(gateway, get(f"{route}/504", "grpc-timeout: 1n"), 504)


def stalled_upload(gateway: Gateway, route: str) -> None:
    repeat_http1(gateway, upload(f"{route}/ok") + b"x", 504)


def stalled_http2_upload(gateway: Gateway, route: str) -> None:
    with h2.Client(gateway.connect()) as client:
        for stream in [client.send_request(h2.request(f"{route}/ok", method="POST"), ends=False) for _ in range(TIMES)]:
            assert client.read_response(stream).status == 504


def upload_that_ends_just_before_the_deadline(gateway: Gateway, route: str) -> None:
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(gateway.connect()) for _ in range(TIMES)]
        for client in clients:
            client.send(upload(f"{route}/hang"))
        eventually(lambda: gateway.metrics()["active_requests"] == TIMES or clients[0].pending(), "the uploads began")
        time.sleep(0.3)  # This is the client's misbehaviour, not a wait for an event.
        for client in clients:
            with contextlib.suppress(OSError):
                client.send(b"xx")


def upstream_closes_stalled_upload(gateway: Gateway, route: str) -> None:
    assert gateway.request(get(f"{route}/ok")).status == 200  # One upload finds a pooled connection.
    repeat_http1(gateway, upload(f"{route}/close"), 502)


def upstream_rejects_stalled_upload(gateway: Gateway, route: str) -> None:
    repeat_http1(gateway, upload(f"{route}/503"), 503)


def upstream_closes_on_a_complete_request(gateway: Gateway, route: str) -> None:
    repeat_http1(gateway, upload(f"{route}/close", "POST") + b"xx", 502)


def unknown_method(gateway: Gateway, route: str) -> None:
    repeat_http1(gateway, get(f"{route}/501", method="QUERY"), 501)


def inflated_response_head(gateway: Gateway, route: str) -> None:
    repeat_http1(gateway, get(f"{route}/{'x' * 7000}/echo"), 502)


def malformed_body(gateway: Gateway, route: str) -> None:
    repeat_http1(gateway, get(f"{route}/ok", "Transfer-Encoding: chunked", method="POST") + b"1\r\nx\r\nzz\r\n", 400)


def slow_reader(gateway: Gateway, route: str) -> None:
    with contextlib.ExitStack() as stack:
        for client in [stack.enter_context(gateway.connect(receive_buffer=4096)) for _ in range(2)]:
            client.send(get(f"{route}/large"))
            assert client.read_head().status == 200
        gateway.wait_idle()


def resets(gateway: Gateway, route: str) -> None:
    with h2.Client(gateway.connect()) as client:
        for _ in range(TIMES):
            stream = client.send_request(h2.request(f"{route}/ok", method="POST"), ends=False)
            client.send(h2.RST_STREAM, 0, stream, CANCEL.to_bytes(4, "big"))
            with gateway.connect() as other:
                begin_upload(other, f"{route}/ok")
                other.reset()


def wait_for_upstream_that_closes(gateway: Gateway, route: str) -> None:
    assert gateway.request(get(f"{route}/ok")).status in (502, 503)


def wait_for_hanging_upstream(gateway: Gateway, route: str) -> None:
    assert gateway.request(get(f"{route}/hang")).status == 504


def post_to_hanging_upstream(gateway: Gateway, route: str) -> None:
    assert gateway.request(upload(f"{route}/hang", "POST") + b"xx").status == 504


def grpc_call_with_a_long_deadline(gateway: Gateway, route: str) -> None:
    with h2.Client(gateway.connect()) as client:
        client.read_response(
            client.send_request(h2.request(f"{route}/hang", GRPC, ("grpc-timeout", "1H"), method="POST"))
        )


def upload_that_the_upstream_does_not_read(gateway: Gateway, route: str) -> None:
    with contextlib.suppress(OSError), gateway.connect() as client:
        client.send(get(f"{route}/", f"Content-Length: {64 << 20}", method="POST") + bytes(64 << 20))


Behaviour = Callable[[Gateway, str], None]
CLIENT_FAULTS: list[Behaviour] = [
    grpc_deadline,
    forwarded_deadline,
    stalled_upload,
    stalled_http2_upload,
    upload_that_ends_just_before_the_deadline,
    upstream_closes_stalled_upload,
    upstream_rejects_stalled_upload,
    upstream_closes_on_a_complete_request,
    unknown_method,
    inflated_response_head,
    malformed_body,
    slow_reader,
    resets,
]
WAITING_FOR_THE_DEADLINE: list[Behaviour] = [
    stalled_upload,
    stalled_http2_upload,
    upload_that_ends_just_before_the_deadline,
    slow_reader,
]
UPSTREAM_FAULTS: list[Behaviour] = [
    wait_for_upstream_that_closes,
    wait_for_hanging_upstream,
    post_to_hanging_upstream,
    grpc_call_with_a_long_deadline,
    upload_that_the_upstream_does_not_read,
]
PROTECTIONS = """
    breaker: {failures: 1, open: 1h}
    outlier: {failures: 1}
    adaptive: true
# constant: health.Adaptive.WINDOW_SECONDS = 0.01
    retries: {attempts: 1, on: [reset, timeout, 5xx]}"""


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway]) -> Iterator[Gateway]:
    """Each behaviour has a route and an upstream of its own name."""
    first = RawUpstream().serve(serve)
    second = RawUpstream().serve(serve)
    stalled = RawUpstream()
    closing = RawUpstream().serve(lambda wire: None)  # Simulate a TCP proxy whose backend is down.
    upstreams = {
        **{each.__name__: f"[{first.address}, {second.address}]{PROTECTIONS}" for each in CLIENT_FAULTS},
        **{each.__name__: f"[{first.address}]{PROTECTIONS}" for each in UPSTREAM_FAULTS},
        upload_that_the_upstream_does_not_read.__name__: f"[{stalled.address}]{PROTECTIONS}",
        wait_for_upstream_that_closes.__name__: f"[{closing.address}]{PROTECTIONS}",
        "shadow": f"[{first.address}]{PROTECTIONS}",
        "plain": f"[{first.address}]",
        "trial": f"[{first.address}]\n    breaker: {{failures: 1, open: 100ms}}",
    }
    timed = [each.__name__ for each in (*WAITING_FOR_THE_DEADLINE, *UPSTREAM_FAULTS)]
    yield start_shared_gateway(
        "defaults: {buffering: false}\nupstreams:\n"
        + "".join(f"  {name}:\n    targets: {rest}\n" for name, rest in upstreams.items())
        + "routes:\n  - {path: /mirrored, upstream: plain, mirror: shadow}\n"
        + "".join(
            f"  - {{path: /untimed/{name}, upstream: {name}}}\n"
            f"  - {{path: /{name}, upstream: {name}, timeouts: {{total: {'600ms' if name in timed else 0}}}}}\n"
            for name in upstreams
        )
    )
    for upstream in (first, second, stalled, closing):
        upstream.close()


def state_of(gateway: Gateway, name: str) -> Any:
    return next(upstream for upstream in gateway.get("/upstreams")[1] if upstream["name"] == name)


@pytest.mark.parametrize("misbehave", CLIENT_FAULTS, ids=lambda behaviour: behaviour.__name__)
def test_failure_caused_by_the_client_is_not_counted_as_an_upstream_failure(
    gateway: Gateway, misbehave: Behaviour
) -> None:
    name = misbehave.__name__
    misbehave(gateway, f"/{name}")
    gateway.wait_idle()
    state = state_of(gateway, name)
    metrics = gateway.metrics()
    assert state["breaker"] == "closed" and state["adaptive"]["limit"] >= 20
    assert [target["health"] for target in state["targets"]] == ["up"] * 2
    assert (
        metrics[f'upstream_retry_budget_exhausted_total{{upstream="{name}"}}'] == metrics["upstream_retries_total"] == 0
    )
    assert gateway.request(get(f"/untimed/{name}/ok")).status == 200


@pytest.mark.parametrize("send", UPSTREAM_FAULTS, ids=lambda behaviour: behaviour.__name__)
def test_upstream_fault_opens_the_breaker(gateway: Gateway, send: Behaviour) -> None:
    def is_open() -> bool:  # On a busy machine, the gateway itself may use up too much of one request's time.
        send(gateway, f"/{send.__name__}")
        gateway.wait_idle()
        return bool(state_of(gateway, send.__name__)["breaker"] == "open")

    eventually(is_open, "the breaker is open")


def test_failure_caused_by_the_client_is_not_counted_as_a_mirror_failure(gateway: Gateway) -> None:
    upstream_closes_stalled_upload(gateway, "/mirrored")
    upstream_rejects_stalled_upload(gateway, "/mirrored")
    upstream_closes_on_a_complete_request(gateway, "/mirrored")
    inflated_response_head(gateway, "/mirrored")
    assert state_of(gateway, "shadow")["breaker"] == "closed"


def test_stalled_upload_does_not_occupy_the_trial_request_slot_of_a_half_open_breaker(gateway: Gateway) -> None:
    def view() -> Any:
        return state_of(gateway, "trial")["breaker"]

    def make_half_open() -> None:
        assert gateway.request(get("/trial/500")).status == 500
        eventually(lambda: view() == "half_open", "the breaker is half-open")

    make_half_open()
    with gateway.connect() as stalled:
        begin_upload(stalled, "/trial/ok")
        assert gateway.request(get("/trial/ok")).status == 200
        assert view() == "closed"

    make_half_open()
    assert gateway.request(upload("/trial/ok") + b"xx").status == 200
    assert view() == "closed", "a complete upload is a trial"


def serve_http2(request: ReceivedRequest) -> None:
    """Respond with the frame and error code that the path names, as in /reset/2."""
    _, action, code = str(request[":path"]).split("/")
    if action == "reset":
        request.reset(int(code))
    elif action == "goaway":
        request.session.h2.close_connection(int(code))
        request.session.flush()
        request.session.wire.sock.shutdown(socket.SHUT_WR)
    else:
        request.respond()


def test_rejection_by_an_http2_upstream_does_not_open_the_breaker(start_gateway: Callable[..., Gateway]) -> None:
    """gRPC servers reset any request that is not a gRPC call, and nginx sends GOAWAY for a header of more than 8 KB."""
    with contextlib.closing(Http2Target(serve_http2)) as target:
        gateway = start_gateway(
            f"upstreams: {{u: {{targets: ['{target.address}'], http2: true, breaker: {{failures: 1, open: 1h}}}}}}\n"
            "routes: [{path: /, upstream: u}]"
        )
        for path in (f"/reset/{h2.INTERNAL_ERROR}", f"/reset/{h2.PROTOCOL_ERROR}", f"/goaway/{h2.ENHANCE_YOUR_CALM}"):
            assert gateway.request(get(path, method="POST")).status == 502
            assert gateway.request(get("/ok/0")).status == 200, path
        for path in (f"/reset/{h2.REFUSED_STREAM}", f"/goaway/{h2.NO_ERROR}", f"/goaway/{h2.INTERNAL_ERROR}"):
            assert gateway.request(get(path, method="POST")).status == 502
            assert gateway.request(get("/ok/0")).status == 200, path
    gateway.request(get("/ok/0"))  # This one may still find the old connection.
    gateway.request(get("/ok/0"))
    assert state_of(gateway, "u")["breaker"] == "open"


@pytest.mark.full
def test_http2_upstream_connection_stays_open_when_the_upstream_resets_many_streams(
    start_gateway: Callable[..., Gateway],
) -> None:
    with contextlib.closing(Http2Target(serve_http2)) as target:
        gateway = start_gateway(
            f"upstreams: {{u: {{targets: ['{target.address}'], http2: true}}}}\nroutes: [{{path: /, upstream: u}}]"
        )
        with gateway.connect() as client:
            for _ in range(1500):  # A client that resets 1,000 streams is disconnected.
                client.send(get(f"/reset/{h2.INTERNAL_ERROR}", method="POST"))
                assert client.read_response().status == 502
        assert len(target.sessions) == 1


def test_client_that_repeatedly_cancels_the_half_open_trial_request_cannot_keep_breaker_open(gateway: Gateway) -> None:
    assert gateway.request(get("/trial/500")).status == 500
    eventually(lambda: "half_open" in str(state_of(gateway, "trial")), "the breaker is half-open")
    with h2.Client(gateway.connect()) as client:
        stream = client.send_request(h2.request("/trial/hang"))
        assert client.get("/trial/ok").status == 503, "the only trial is taken"
        client.send(h2.RST_STREAM, 0, stream, CANCEL.to_bytes(4, "big"))
        gateway.wait_idle()
        client.send_request(h2.request("/trial/hang"))
        eventually(lambda: gateway.metrics()["active_requests"] == 1, "the client has the trial again")
        assert gateway.request(get("/trial/ok")).status == 200
    assert "half_open" not in str(state_of(gateway, "trial"))
