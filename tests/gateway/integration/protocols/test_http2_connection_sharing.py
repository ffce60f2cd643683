"""Requests on a shared HTTP/2 upstream connection are unaffected by other clients and by the upstream's GOAWAY."""

import contextlib
import os
import socket
import subprocess
from collections.abc import Callable, Iterator
from unittest import mock

import pytest

from tests.gateway.support import http2_frames as h2
from tests.gateway.support.http2_target import Http2Target, ReceivedRequest
from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.sanitizers.environment import ASAN
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

SETTINGS_MAX_HEADER_LIST_SIZE_2000 = bytes.fromhex("000006 04 00 00000000 0006 000007d0")
NGINX = """\
daemon off; master_process off; pid nginx.pid; events {{}}
http {{
  access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
  server {{
    listen 127.0.0.1:{port} http2;
    location /large {{ root .; }}
    location /held {{ proxy_pass http://{held}; }}
    location /echo {{ proxy_pass http://{echo}; }}
    location / {{ return 200 ok; }}
  }}
}}
"""


def echo(wire: Wire) -> None:
    wire.send(build_response(wire.read_request().body))


def post(path: str, body: bytes, chunked: bool = False) -> bytes:
    if chunked:
        return get(path, "Transfer-Encoding: chunked", method="POST") + b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body)
    return get(path, f"Content-Length: {len(body)}", method="POST") + body


@pytest.fixture(scope="module")
def held() -> Iterator[RawUpstream]:
    """Yield the application behind nginx's /held. Tests accept its connections themselves."""
    with contextlib.closing(RawUpstream()) as upstream:
        yield upstream


@pytest.fixture(scope="module")
def nginx(held: RawUpstream, tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    directory = tmp_path_factory.mktemp("nginx")
    [port] = free_ports(1)
    with (directory / "large").open("wb") as large:
        large.truncate(100_000_000)
    with contextlib.closing(RawUpstream().serve(echo)) as application:
        user = "user root;" if os.getuid() == 0 else ""
        config = NGINX.format(port=port, held=held.address, echo=application.address)
        (directory / "nginx.conf").write_text(user + config)
        with subprocess.Popen(["nginx", "-p", directory, "-c", "nginx.conf", "-e", "stderr"]) as process:
            try:
                eventually(lambda: (directory / "nginx.pid").exists())
                yield port
            finally:
                process.kill()


class Script:
    """A target whose handler each test replaces."""

    handler: Callable[[ReceivedRequest], None]

    def __init__(self) -> None:
        self.target = Http2Target(lambda request: self.handler(request))


@pytest.fixture(scope="module")
def script() -> Iterator[Script]:
    script = Script()
    yield script
    script.target.close()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], nginx: int, script: Script) -> Gateway:
    return start_shared_gateway(
        f"upstreams:\n  nginx: {{targets: ['127.0.0.1:{nginx}'], http2: true}}\n"
        f"  script: {{targets: ['{script.target.address}'], http2: true}}\n"
        "routes: [{path: /script, upstream: script}, {path: /, upstream: nginx}]\naccess_log: 'off'\n"
        "defaults: {buffering: false}\n"
    )


@pytest.mark.parametrize(
    "attack",
    [
        get("/", "X-Large: " + "~" * 9000),
        get("/echo", "Transfer-Encoding: chunked", method="POST") + b"1\r\na\r\n0\r\nX-Sum: 1\r\n\r\n",
    ],
    ids=["large_header", "trailers"],
)
def test_request_that_would_cause_an_upstream_connection_error_does_not_fail_other_requests(
    gateway: Gateway, held: RawUpstream, attack: bytes
) -> None:
    with gateway.connect() as victim:
        victim.send(post("/held", b"payment"))
        with held.accept() as application:
            application.read_request()
            gateway.request(attack)
            application.send(build_response(b"paid"))
            assert victim.read_response().body == b"paid"


def test_grpc_request_trailers_do_not_fail_other_requests_on_the_upstream_connection(
    gateway: Gateway, held: RawUpstream
) -> None:
    with gateway.connect() as victim, h2.Client(gateway.connect()) as attacker:
        victim.send(post("/held", b"payment"))
        with held.accept() as application:
            application.read_request()
            stream = attacker.send_request(
                h2.request("/echo", ("content-type", "application/grpc"), method="POST"), ends=False
            )
            attacker.data(stream, b"abc")
            attacker.wire.send(attacker.head(stream, [("x-sum", "6")]))
            assert attacker.read_response(stream).body == b"abc"
            application.send(build_response(b"paid"))
            assert victim.read_response().body == b"paid"


def test_request_with_headers_above_the_upstream_limit_gets_its_own_connection(
    gateway: Gateway, script: Script
) -> None:
    seen: list[ReceivedRequest] = []

    def advertise(request: ReceivedRequest) -> None:
        script.handler = seen.append
        request.session.wire.send(SETTINGS_MAX_HEADER_LIST_SIZE_2000)
        request.respond()

    script.handler = advertise
    assert gateway.request(get("/script")).status == 200
    with gateway.connect() as one, gateway.connect() as two:
        one.send(get("/script/held"))
        eventually(lambda: len(seen) == 1)
        two.send(get("/script/held", "X-Large: " + "a" * 3000))
        eventually(lambda: len(seen) == 2)
        assert seen[0].session is not seen[1].session
        one.reset()
        two.reset()


def test_post_requests_succeed_when_nginx_closes_upstream_connections_with_goaway(gateway: Gateway) -> None:
    """nginx sends GOAWAY after 1,000 requests."""
    command = ["h2load", "-n2500", "-c5", "-m10", "-d", __file__, f"http://127.0.0.1:{gateway.port}/"]
    assert "status codes: 2500 2xx" in subprocess.check_output(command, text=True, timeout=SECONDS)


@pytest.mark.parametrize("chunked", [False, True])
@pytest.mark.parametrize("refusal", ["reset", "goaway", "goaway_and_close"])
def test_post_that_the_upstream_did_not_process_is_retried(
    gateway: Gateway, script: Script, refusal: str, chunked: bool
) -> None:
    def refuse(request: ReceivedRequest) -> None:
        script.handler = lambda again: again.respond(again.body)
        if refusal == "reset":
            request.reset(h2.REFUSED_STREAM)
            return
        sock = request.session.wire.sock
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, refusal == "goaway_and_close")
        request.session.h2.close_connection(last_stream_id=max(0, request.stream - 2))
        request.session.flush()
        if refusal == "goaway_and_close":
            sock.shutdown(socket.SHUT_WR)
        while sock.recv(65536):
            pass

    script.handler = refuse
    body = os.urandom(50_000)
    assert gateway.request(post("/script", body, chunked)).body == body


@pytest.mark.parametrize(("code", "size"), [(h2.INTERNAL_ERROR, 1), (h2.REFUSED_STREAM, 300_000)])
def test_post_is_not_retried_after_stream_reset_if_possibly_processed_or_its_body_is_large(
    gateway: Gateway, script: Script, code: int, size: int
) -> None:
    def reset(request: ReceivedRequest) -> None:
        script.handler = ReceivedRequest.respond
        request.reset(code)

    script.handler = reset
    assert gateway.request(post("/script", bytes(size))).status == 502


def test_clients_that_stop_reading_do_not_block_others(gateway: Gateway) -> None:
    with contextlib.ExitStack() as stack:
        for _ in range(12):
            stalled = stack.enter_context(gateway.connect(receive_buffer=4096))
            stalled.send(get("/large"))
            assert stalled.read_head().status == 200
        with gateway.connect() as reader:
            reader.sock.settimeout(min(SECONDS, 20))  # Less than timeouts.write, which would free the window.
            reader.send(get("/large", "Range: bytes=1-20000000"))
            assert len(reader.read_response().body) == 20_000_000


@pytest.mark.full
def test_complete_but_unread_responses_do_not_block_others(gateway: Gateway) -> None:
    """G14. These responses fit in the stream window, so they stop counting towards the connection's stream limit."""
    worker = gateway.worker
    before = gateway.resident(worker)
    with contextlib.ExitStack() as stack:
        for _ in range(5):
            client = stack.enter_context(h2.Client(gateway.connect(), settings={h2.INITIAL_WINDOW_SIZE: 0}))
            for _ in range(120):
                client.send_request(h2.request("/large", ("range", "bytes=1-385000")))
                client.until(lambda frame: frame.type == h2.HEADERS)
                assert gateway.request(get("/")).body == b"ok"
        assert ASAN or gateway.resident(worker) - before < 600 * 1_000_000


def test_upload_that_the_target_does_not_read_does_not_block_others(gateway: Gateway, script: Script) -> None:
    """G14. Like Go's server, the target returns connection window only for the data that its handlers read."""
    script.handler = lambda request: request.respond(request.body)
    gateway.request(get("/script"))
    session = script.target.seen[-1].session
    with gateway.connect() as stalled, mock.patch.object(session.h2, "acknowledge_received_data"):
        stalled.send(post("/script", bytes(100_000)))
        eventually(lambda: session.h2.inbound_flow_control_window == 0)
        assert gateway.request(post("/script", b"small")).body == b"small"


def test_upstream_ping_after_each_response_is_not_treated_as_a_flood(
    start_gateway: Callable[..., Gateway], nginx: int
) -> None:
    """grpc-go sends these to estimate the bandwidth-delay product."""
    gateway = start_gateway(
        f"upstreams: {{u: {{targets: ['127.0.0.1:{nginx}'], http2: true}}}}\nroutes: [{{path: /, upstream: u}}]\n"
    )
    with h2.Client(gateway.connect()) as client:
        for _ in range(1500):  # The burst of control frames is 1,000.
            assert client.get("/").body == b"ok"
            client.send(h2.PING, payload=bytes(8))
