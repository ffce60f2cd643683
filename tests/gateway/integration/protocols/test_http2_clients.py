"""HTTP/2 clients, served by a gateway with one worker and HTTP/1.1 targets."""

import contextlib
import hashlib
import os
import re
import shutil
import struct
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.gateway.support.http2_frames import (
    CANCEL,
    DATA,
    HEADERS,
    INITIAL_WINDOW_SIZE,
    MAX_CONCURRENT_STREAMS,
    NO_ERROR,
    PREFACE,
    PROTOCOL_ERROR,
    REFUSED_STREAM,
    RST_STREAM,
    WINDOW_UPDATE,
    Client,
    request,
)
from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, build_response, get
from tests.support.processes import stopped_children
from tests.support.sanitizers.environment import ASAN
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

LENGTHS = [0, 1, 100, 4095, 16_384, 65_536, 1_000_000]


def echo(wire: Wire) -> None:
    """Echo the request body with the same framing and trailers. X-Head carries the request head in hex."""
    while True:
        request = wire.read_request()
        lines = [f"{name}: {value}" for name, value in request.fields]
        head_hex = "\n".join([request.start, *lines]).encode().hex()
        if request["transfer-encoding"]:
            wire.send(f"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nX-Head: {head_hex}\r\n\r\n".encode())
            for at in range(0, len(request.body), 10_000):
                piece = request.body[at : at + 10_000]
                wire.send(b"%x\r\n%s\r\n" % (len(piece), piece))
            trailers = "".join(f"{name}: {value}\r\n" for name, value in request.trailers)
            wire.send(f"0\r\n{trailers}\r\n".encode())
        else:
            wire.send(build_response(request.body, f"X-Head: {head_hex}"))
        wire.discard_read()


def head_of(response: Any) -> list[str]:
    """Return the lines of the request head that the target received."""
    return bytes.fromhex(response["x-head"]).decode().split("\n")


ROUTES = "upstreams: {u: {targets: ['%s']}}\nroutes: [{path: /, upstream: u, buffering: {requests: false}}]\n"


@pytest.fixture(scope="module")
def upstreams() -> Iterator[dict[str, RawUpstream]]:
    """Create the shared gateway's upstreams, keyed by route path. "/" echoes; each of the others belongs to one test."""
    by_path = {path: RawUpstream() for path in ("/", "/concurrent", "/bodiless", "/continue", "/slow", "/truncated")}
    by_path["/"].serve(echo)
    yield by_path
    for upstream in by_path.values():
        upstream.close()


@pytest.fixture(scope="module")
def shared(start_shared_gateway: Callable[..., Gateway], upstreams: dict[str, RawUpstream]) -> Gateway:
    targets = ", ".join(f"u{raw.port}: {{targets: ['{raw.address}']}}" for raw in upstreams.values())
    routes = ", ".join(f"{{path: {path}, upstream: u{raw.port}}}" for path, raw in reversed(upstreams.items()))
    return start_shared_gateway(
        f'access_log: "-"\ndefaults: {{buffering: {{requests: false}}}}\nupstreams: {{{targets}}}\nroutes: [{routes}]\n'
    )


@pytest.fixture
def client(shared: Gateway) -> Iterator[Client]:
    with Client(shared.connect()) as client:
        yield client


# --- Requests and responses -------------------------------------------------------------------------------------------


def test_http2_request_is_translated_to_http11(shared: Gateway, client: Client) -> None:
    response = client.get("/a?b=c", ("x-one", "1"), ("cookie", "a=b"), ("x-two", "2"), ("cookie", "c=d"))
    assert response.status == 200
    start, *lines = head_of(response)
    assert start == "GET /a?b=c HTTP/1.1"
    assert "Host: a.test" in lines
    assert "Cookie: a=b; c=d" in lines  # Cookie headers are joined for HTTP/1.1 (RFC 9113, section 8.2.3).
    assert "x-one: 1" in lines and "x-two: 2" in lines
    assert "Via: 2.0 fastcore" in lines
    assert "X-Forwarded-Proto: http" in lines and "X-Forwarded-Host: a.test" in lines
    assert response["via"] == "1.1 fastcore"
    assert not {"connection", "transfer-encoding", "keep-alive"} & response.heads[0].keys()
    line = shared.access_of("/a")
    assert (line["protocol"], line["status"]) == ("HTTP/2.0", 200)


def test_concurrent_streams_can_finish_in_any_order(shared: Gateway, upstreams: dict[str, RawUpstream]) -> None:
    upstream = upstreams["/concurrent"]
    with Client(shared.connect()) as client:
        streams = [client.send_request(request(f"/concurrent/{number}")) for number in range(5)]
        targets = {}
        for _ in streams:
            wire = upstream.accept()
            targets[wire.read_request().target] = wire
        for number in (3, 0, 4, 1, 2):
            targets[f"/concurrent/{number}"].send(build_response(b"%d" % number))
            assert client.read_response(streams[number]).body == b"%d" % number


@pytest.mark.parametrize("length", LENGTHS)
@pytest.mark.parametrize("declared", [True, False])
def test_body_of_any_size_round_trips_with_or_without_content_length(
    client: Client, length: int, declared: bool
) -> None:
    body = os.urandom(length)
    headers = [("content-length", str(length))] if declared else []
    stream = client.send_request(request("/", *headers, method="POST"), ends=False)
    client.body(stream, body)
    response = client.read_response(stream)
    assert response.status == 200
    assert hashlib.sha256(response.body).digest() == hashlib.sha256(body).digest()
    lines = head_of(response)
    assert (f"Content-Length: {length}" in lines) == declared
    assert ("Transfer-Encoding: chunked" in lines) != declared


def test_trailers_are_forwarded_both_ways(client: Client) -> None:
    stream = client.send_request(request("/", ("te", "trailers"), method="POST"), ends=False)
    client.data(stream, b"abc")
    client.wire.send(client.head(stream, [("x-sum", "6"), ("authorization", "x")]))
    response = client.read_response(stream)
    assert response.body == b"abc"
    assert response.trailers == {"x-sum": "6"}  # Authorization is not allowed in trailers (RFC 9110, section 6.5.1).


def test_bodiless_1xx_and_close_delimited_http1_responses_are_translated_to_http2(
    shared: Gateway, upstreams: dict[str, RawUpstream]
) -> None:
    responses = iter(
        [
            b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n",
            b"HTTP/1.1 204 No Content\r\n\r\n",
            b'HTTP/1.1 304 Not Modified\r\nETag: "x"\r\nContent-Length: 5\r\n\r\n',
            b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n",
            b"HTTP/1.1 200 OK\r\n\r\nto the end",
        ]
    )

    def serve(wire: Wire) -> None:
        while wire.read_request():
            reply = next(responses)
            wire.send(reply)
            if reply.endswith(b"end"):
                return

    upstreams["/bodiless"].serve(serve)
    with Client(shared.connect()) as client:
        response = client.read_response(client.send_request(request("/bodiless", method="HEAD")))
        assert (response.status, response["content-length"], response.body) == (200, "5", b"")
        assert client.get("/bodiless").status == 204
        response = client.get("/bodiless")
        assert (response.status, response["etag"], response.body) == (304, '"x"', b"")
        response = client.get("/bodiless")
        assert [head[":status"] for head in response.heads] == ["103", "200"]
        assert response.heads[0]["link"] == "</a>"
        assert client.get("/bodiless").body == b"to the end"


def test_100_continue_is_relayed_to_http2_client(shared: Gateway, upstreams: dict[str, RawUpstream]) -> None:
    upstream = upstreams["/continue"]
    with Client(shared.connect()) as client:
        stream = client.send_request(request("/continue", ("expect", "100-continue"), method="POST"), ends=False)
        target = upstream.accept()
        assert target.read_head()["expect"] == "100-continue"
        target.send(b"HTTP/1.1 100 Continue\r\n\r\n")
        assert client.until(lambda f: f.type == HEADERS).fields == [(":status", "100")]
        client.data(stream, b"body", ends=True)
        assert target.read(len(b"4\r\nbody\r\n0\r\n\r\n")) == b"4\r\nbody\r\n0\r\n\r\n"
        target.send(build_response())
        assert client.read_response(stream).body == b"ok"


def test_early_response_is_followed_by_rst_stream_no_error(
    start_gateway: Callable[..., Gateway], make_upstream: Any
) -> None:
    """See RFC 9113, section 8.1. Other streams must be unaffected."""
    upstream = make_upstream()
    gateway = start_gateway(f"defaults: {{limits: {{body_bytes: 1KB}}}}\n{ROUTES % upstream.address}")
    with Client(gateway.connect()) as client:
        stream = client.send_request(request("/", ("content-length", "9999"), method="POST"), ends=False)
        response = client.read_response(stream)
        assert response.status == 413
        assert client.until(lambda f: f.type == RST_STREAM and f.stream == stream).code == NO_ERROR
        other = client.send_request(request("/other"))
        target = upstream.accept()
        target.read_request()
        target.send(build_response())
        assert client.read_response(other).body == b"ok"


def test_cancelled_stream_closes_upstream_connection_and_logs_499(
    shared: Gateway, upstreams: dict[str, RawUpstream]
) -> None:
    upstream = upstreams["/slow"]
    with Client(shared.connect()) as client:
        stream = client.send_request(request("/slow"))
        target = upstream.accept()
        target.read_request()
        client.send(RST_STREAM, 0, stream, struct.pack(">L", CANCEL))
        assert target.ended()
        assert shared.access_of("/slow")["status"] == 499


def test_truncated_upstream_response_resets_stream(shared: Gateway, upstreams: dict[str, RawUpstream]) -> None:
    def serve(wire: Wire) -> None:
        wire.read_request()
        wire.send(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf")

    upstreams["/truncated"].serve(serve)
    with Client(shared.connect()) as client:
        response = client.get("/truncated")
        assert (response.status, response.body) == (200, b"half")
        assert response.reset is not None  # END_STREAM would make the response look complete.


# --- Malformed requests -----------------------------------------------------------------------------------------------

GOOD = list(request())
MALFORMED = {
    "a field in upper case": [*GOOD, ("X-Upper", "1")],
    "Connection": [*GOOD, ("connection", "close")],
    "Keep-Alive": [*GOOD, ("keep-alive", "5")],
    "Proxy-Connection": [*GOOD, ("proxy-connection", "close")],
    "Transfer-Encoding": [*GOOD, ("transfer-encoding", "chunked")],
    "Upgrade": [*GOOD, ("upgrade", "websocket")],
    "TE other than trailers": [*GOOD, ("te", "gzip")],
    "no method": GOOD[1:],
    "no path": GOOD[:3],
    "no scheme": [GOOD[0], *GOOD[2:]],
    "two methods": [GOOD[0], *GOOD],
    "a pseudo field after others": [*GOOD[:3], ("a", "b"), GOOD[3]],
    "an unknown pseudo field": [(":unknown", "1"), *GOOD],
    "a response pseudo field": [(":status", "200"), *GOOD],
    "an empty path": [*GOOD[:3], (":path", "")],
    "a path without a slash": [*GOOD[:3], (":path", "a")],
    "CR in a value": [*GOOD, ("a", "b\rc")],
    "LF in a value": [*GOOD, ("a", "b\nevil: 1")],
    "NUL in a value": [*GOOD, ("a", "b\0c")],
    "a colon in a name": [*GOOD, ("a:b", "c")],
    "a space in a name": [*GOOD, ("a b", "c")],
    "an empty name": [*GOOD, ("", "c")],
    "LF in the path": [*GOOD[:3], (":path", "/a\n")],
    "a space in the path": [*GOOD[:3], (":path", "/a HTTP/1.1")],
    "CR LF in the path": [*GOOD[:3], (":path", "/a HTTP/1.1\r\nevil: 1\r\nx: ")],
    "CR LF in the method": [(":method", "GET / HTTP/1.1\r\nevil: 1"), *GOOD[1:]],
    "CR LF in the authority": [*GOOD[:2], (":authority", "a\r\nevil: 1"), GOOD[3]],
    "another Host": [*GOOD, ("host", "b.test")],
    "no host at all": [*GOOD[:2], GOOD[3]],
    "user information in the authority": [*GOOD[:2], (":authority", "u@a.test"), GOOD[3]],
    "a non-numeric length": [*GOOD, ("content-length", "+5")],
    "two lengths": [*GOOD, ("content-length", "0"), ("content-length", "0")],
    "a length without a body": [*GOOD, ("content-length", "5")],
    "a fragment": [*GOOD[:3], (":path", "/a#b")],
}


@pytest.mark.parametrize("case", MALFORMED)
def test_malformed_request_is_rejected_without_closing_connection(shared: Gateway, client: Client, case: str) -> None:
    """RFC 9113, section 8.1.1 allows a stream reset or a 400 response."""
    response = client.read_response(client.send_request(MALFORMED[case]))
    assert response.reset == PROTOCOL_ERROR or response.status == 400, response
    assert client.get("/after").status == 200


@pytest.mark.parametrize("sent", [3, 7])
def test_content_length_mismatch_resets_stream(client: Client, sent: int) -> None:
    stream = client.send_request(request("/", ("content-length", "5"), method="POST"), ends=False)
    client.data(stream, b"x" * sent, ends=True)
    assert client.read_response(stream).reset == PROTOCOL_ERROR
    assert client.get("/after").status == 200


def test_oversized_headers_or_path_are_rejected_without_closing_connection(client: Client) -> None:
    for fields in ([("a", "x" * 40_000)], [(f"a{n}", "x" * 1000) for n in range(60)], [("cookie", "x" * 1000)] * 50):
        block = client.block([*request(), *fields])
        stream = client.new_stream()
        pieces = [block[at : at + 16_384] for at in range(0, len(block), 16_384)]
        for number, piece in enumerate(pieces):
            last = 0x4 if number == len(pieces) - 1 else 0
            client.send(HEADERS if number == 0 else 0x9, last | (0x1 if number == 0 else 0), stream, piece)
        assert client.read_response(stream).status == 431
    assert client.read_response(client.send_request(request("/" + "p" * 9000))).status == 414
    assert client.read_response(client.send_request([*request(), *[("a", "b")] * 200])).status == 431
    assert client.get("/after").status == 200


def test_connect_and_trace_get_405(client: Client) -> None:
    assert (
        client.read_response(client.send_request([(":method", "CONNECT"), (":authority", "a.test:443")])).status == 405
    )
    assert client.read_response(client.send_request(request(method="TRACE"))).status == 405


def test_http1_is_served_on_same_port_as_http2(shared: Gateway) -> None:
    """Includes requests that start like the HTTP/2 preface. `Upgrade: h2c` is ignored (RFC 9113, section 3.1)."""
    with shared.connect() as wire:
        for byte in get("/one"):
            wire.send(bytes((byte,)))
        assert wire.read_response().status == 200
    assert shared.request(b"PRIVATE / HTTP/1.1\r\nHost: a\r\n\r\n").status == 200
    assert shared.request(b"PRI * HTTP/1.1\r\nHost: a\r\n\r\n").status == 400
    upgrade = get(
        "/", "Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c", "HTTP2-Settings: AAMAAABkAAQCAAAAAAIAAAAA"
    )
    assert shared.request(upgrade).status == 200


def test_http2_preface_sent_byte_by_byte_is_recognized(shared: Gateway) -> None:
    with shared.connect() as wire:
        for byte in PREFACE[:-1]:
            wire.send(bytes((byte,)))
        wire.send(PREFACE[-1:] + Client.bytes_of(0x4, 0, 0))
        assert wire.read(9)[3] == 0x4  # SETTINGS


def test_http2_connection_preface_gets_505_when_http2_is_disabled(
    start_gateway: Callable[..., Gateway], make_upstream: Any
) -> None:
    gateway = start_gateway(f"http2: false\n{ROUTES % make_upstream().address}")
    with gateway.connect() as wire:
        wire.send(PREFACE)
        assert wire.read_response().status == 505


# --- Flow control -----------------------------------------------------------------------------------------------------


def test_stream_with_closed_window_does_not_block_other_streams(
    start_gateway: Callable[..., Gateway], make_upstream: Any
) -> None:
    """The gateway must read no more of the stalled response than the window and its buffers hold."""
    sent_sizes = []

    def serve(wire: Wire) -> None:
        forwarded = wire.read_request()
        if forwarded.target != "/large":
            wire.send(build_response(b"x" * 30_000))
            return
        # Without the last header, the gateway would spool the whole response to disk.
        wire.send(b"HTTP/1.1 200 OK\r\nContent-Length: 100000000\r\nX-Accel-Buffering: no\r\n\r\n")
        while True:
            wire.send(bytes(100_000))
            sent_sizes.append(100_000)

    upstream = make_upstream().serve(serve)
    gateway = start_gateway(ROUTES % upstream.address)
    before = gateway.resident(gateway.worker)
    with Client(gateway.connect(), auto_window=False, settings={INITIAL_WINDOW_SIZE: 20_000}) as client:
        large = client.send_request(request("/large"))
        received = 0
        while received < 20_000:
            received += len(client.until(lambda f: f.type == DATA and f.stream == large).payload)
        assert received == 20_000
        for number in range(20):  # The stalled stream's own window stays closed.
            client.auto_window = True
            other = client.send_request(request(f"/{number}"))
            assert client.read_response(other).body == b"x" * 30_000
        assert ASAN or gateway.resident(gateway.worker) - before < 8 << 20
        stuck = sum(sent_sizes)
        client.send(WINDOW_UPDATE, 0, large, struct.pack(">L", 10_000_000))
        received = 0
        while received < stuck + 1_000_000:
            received += len(client.until(lambda f: f.type == DATA and f.stream == large).payload)


def test_stalled_upstream_exhausts_the_flow_control_window_of_its_own_stream_only(
    start_gateway: Callable[..., Gateway], make_upstream: Any
) -> None:
    """The window must reopen when the target reads again."""
    upstream = make_upstream()
    gateway = start_gateway(ROUTES % upstream.address)
    with Client(gateway.connect()) as client:
        stream = client.send_request(request("/upload", ("content-length", "100000000"), method="POST"), ends=False)
        target = upstream.accept()
        target.read_head()
        client.until(lambda f: f.type == WINDOW_UPDATE)  # The gateway enlarges the connection window beyond 65,535.
        sent = 0
        client.wire.sock.settimeout(0.5)
        try:
            while True:  # Send until all buffers are full and window updates stop.
                while window := min(client.send_window(stream), 16_384):
                    client.data(stream, bytes(window))
                    sent += window
                client.until(lambda f: f.type == WINDOW_UPDATE and f.stream == stream)
        except TimeoutError:
            client.wire.sock.settimeout(SECONDS)
        assert client.send_window(stream) == 0 < client.send_window(0)
        other = client.send_request(request("/other"))
        second = upstream.accept()
        second.read_request()
        second.send(build_response())
        assert client.read_response(other).body == b"ok"
        target.read(sent)
        client.until(lambda f: f.type == WINDOW_UPDATE and f.stream == stream)


# --- Limits and deadlines ---------------------------------------------------------------------------------------------


def test_stream_above_concurrency_limit_is_refused(start_gateway: Callable[..., Gateway], make_upstream: Any) -> None:
    upstream = make_upstream()
    gateway = start_gateway(ROUTES % upstream.address)
    with Client(gateway.connect()) as client, contextlib.ExitStack() as stack:
        streams = []
        targets = []
        for number in range(128):
            streams.append(client.send_request(request(f"/{number}")))
            targets.append(stack.enter_context(upstream.accept()))
        extra = client.send_request(request("/extra"))
        assert client.read_response(extra).reset == REFUSED_STREAM  # The client may retry (RFC 9113, section 8.7).
        assert client.settings[MAX_CONCURRENT_STREAMS] == 128
        for target in targets:
            target.read_request()
            target.send(build_response())
        assert [client.read_response(stream).status for stream in streams] == [200] * 128


def test_header_idle_body_and_write_timeouts_apply_to_http2(
    start_gateway: Callable[..., Gateway], make_upstream: Any
) -> None:
    upstream = make_upstream()
    timeouts = "timeouts: {header: 200ms, idle: 300ms, body: 200ms, write: 300ms}\n"
    gateway = start_gateway(f'access_log: "-"\n{timeouts}{ROUTES % upstream.address}')

    # The worker is stopped while each client connects and sends, so that no other deadline can expire in between.
    with stopped_children(gateway.process.pid):  # Incomplete header block.
        client = Client(gateway.connect())
        client.send_request(request(method="TRACE"))
        client.send(HEADERS, 0x1, client.new_stream(), client.block(request()))
    with client:  # Read raw bytes, because a SETTINGS acknowledgement inside the head would be a protocol error.
        received = client.wire.read_rest()
        assert re.search(rb"\x07\0{5}\0{3}[\x01\x03]\0{3}\x0b", received), "GOAWAY with ENHANCE_YOUR_CALM"
    with gateway.connect() as wire:  # Incomplete preface.
        wire.send(PREFACE[:10])
        assert wire.ended()
    with stopped_children(gateway.process.pid):  # Idle connection. PING does not count as activity.
        client = Client(gateway.connect())
        stream = client.send_request(request(method="TRACE"))
    with client:
        client.read_response(stream)
        with contextlib.suppress(ConnectionError):
            client.send(0x6, 0, 0, bytes(8))
        assert client.read_goaway().code == NO_ERROR
        assert client.ended()
    with stopped_children(gateway.process.pid):  # Missing request body.
        client = Client(gateway.connect())
        stream = client.send_request(request("/body", method="POST"), ends=False)
    with client:
        assert client.read_response(stream).status == 408
        upstream.accept().read_head()
    with stopped_children(gateway.process.pid):  # Response blocked by flow control.
        client = Client(gateway.connect(), auto_window=False, settings={INITIAL_WINDOW_SIZE: 10})
        stream = client.send_request(request("/stuck"))
    with client:
        target = upstream.accept()
        target.read_request()
        target.send(build_response(b"x" * 1000))
        assert client.read_response(stream).reset == CANCEL


def test_graceful_shutdown_sends_two_goaways_and_finishes_open_streams(
    start_gateway: Callable[..., Gateway], make_upstream: Any
) -> None:
    """The first GOAWAY is a notice, and the second names the last stream (RFC 9113, section 6.8)."""
    upstream = make_upstream()
    gateway = start_gateway(ROUTES % upstream.address)
    with Client(gateway.connect()) as client:
        stream = client.send_request(request("/slow"))
        target = upstream.accept()
        target.read_request()
        gateway.process.terminate()
        assert client.read_goaway().last_stream == (1 << 31) - 1
        last = client.read_goaway()
        assert (last.last_stream, last.code) == (stream, NO_ERROR)
        target.send(build_response())
        assert client.read_response(stream).body == b"ok"
        assert client.ended()
    assert gateway.process.wait(SECONDS) == 0


def test_metrics_count_http2_sessions_and_failures(start_gateway: Callable[..., Gateway], make_upstream: Any) -> None:
    upstream = make_upstream().serve(echo)
    gateway = start_gateway(ROUTES % upstream.address)
    with Client(gateway.connect()) as client:
        assert client.get().status == 200
        metrics = eventually(lambda: found if (found := gateway.metrics())["http2_sessions_total"] else None)
        assert metrics["http2_sessions_total"] == 1
        assert metrics["connections"] == 1
        assert metrics["http2_streams"] == 0
        client.send(0x0, 0, 0, b"")  # DATA on stream 0
        assert client.read_goaway().code == PROTOCOL_ERROR
        assert client.ended()
    eventually(lambda: gateway.metrics()["http2_failures_total"] == 1)


# --- Third-party clients ----------------------------------------------------------------------------------------------


def run(*command: str) -> str:
    assert shutil.which(command[0]), f"{command[0]} is missing: make test installs it"
    done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS)
    assert done.returncode == 0, done
    return done.stdout


def test_curl_round_trips_large_body(shared: Gateway, tmp_path: Path) -> None:
    sent = tmp_path / "sent"
    back = tmp_path / "back"
    sent.write_bytes(os.urandom(3_000_000))
    url = f"http://127.0.0.1:{shared.port}/"
    output = run(
        "curl",
        "-sS",
        "--http2-prior-knowledge",
        "-T",
        str(sent),
        "-o",
        str(back),
        "-w",
        "%{http_version} %{http_code}",
        url,
    )
    assert output == "2 200"
    assert back.read_bytes() == sent.read_bytes()


def test_nghttp_concurrent_requests_succeed(shared: Gateway) -> None:
    url = f"http://127.0.0.1:{shared.port}"
    output = run("nghttp", "-nvs", "--no-dep", *[f"{url}/{number}" for number in range(20)])
    assert len(re.findall(r"recv .*:status: 200", output)) == 20
    assert "error_code=PROTOCOL_ERROR" not in output


def test_h2load_requests_all_succeed(shared: Gateway) -> None:
    output = run("h2load", "-n", "2000", "-c", "4", "-m", "25", f"http://127.0.0.1:{shared.port}/")
    assert "2000 done, 2000 succeeded, 0 failed, 0 errored, 0 timeout" in output
