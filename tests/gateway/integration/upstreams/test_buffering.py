"""Request and response buffering, with upstreams that the tests control byte by byte."""

import contextlib
import gzip
import os
import random
import socket
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.gateway.support.http2_frames import Client, request
from tests.gateway.support.http2_target import Http2Target
from tests.gateway.support.process import HOOKS_DIRECTORY, Gateway
from tests.support.fragmenting import Pki
from tests.support.http1 import Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.upstream import OK_RESPONSE, RawUpstream
from tests.support.waiting import eventually

MB = 1 << 20
BODY = os.urandom(8 * MB)  # More than the kernel's socket buffers hold.
CHUNKED = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nTransfer-Encoding: chunked\r\n"
SETTINGS = """
buffering: {directory: %(directory)s, total_disk_bytes: 40MB}
tls: {listen: ['127.0.0.1:%(port)d'], certificate: %(pem)s, key: %(pem)s}
hooks: {directory: %(hooks)s}
cache: {memory: 256MB}
upstreams:
  manual: {targets: ['%(manual)s'], keepalive: 0}
  pooled: {targets: ['%(manual)s']}
  adaptive: {targets: ['%(manual)s'], keepalive: 0, adaptive: {maximum: 3}}
  echo: {targets: ['%(echo)s']}
  h2: {targets: ['%(h2)s'], http2: true}
  flaky: {targets: ['%(failing)s', '%(echo)s'], retries: {on: [503]}}
routes:
  - {path: /, upstream: manual, compress: {gzip: 1}}
  - {path: /stream, upstream: manual, buffering: false}
  - {path: /cache, upstream: manual, cache: {default_ttl: 1h, max_body: 9MB}}
  - {path: /no, upstream: manual, hooks: {on_request: 'hook_functions:refuse'}}
  - {path: /limited, upstream: manual, limits: {body_bytes: 10}}
  - {path: /pooled, upstream: pooled}
  - {path: /pooled/stream, upstream: pooled, buffering: false}
  - {path: /adaptive, upstream: adaptive}
  - {path: /adaptive/stream, upstream: adaptive, buffering: false}
  - {path: /flaky, upstream: flaky, rewrite: {host: upstream}}
  - {path: /flaky/stream, upstream: flaky, buffering: {requests: false}}
  - {path: /mirror, upstream: echo, mirror: manual}
  - {path: /echo, upstream: echo, hooks: {on_request: 'hook_functions:mark', on_response: 'hook_functions:sign'}}
  - {path: /h2, upstream: h2, mirror: echo}
"""


@dataclass
class Site:
    gateway: Gateway
    manual: RawUpstream
    directory: Path
    tls_port: int
    pki: Pki

    def connect(self, tls: str = "") -> Wire:
        """Connect in cleartext, or over TLS with the ALPN protocol `tls`."""
        if not tls:
            return self.gateway.connect(receive_buffer=65536)
        context = ssl.create_default_context(cafile=self.pki.ca_file)
        context.set_alpn_protocols([tls])
        return Wire(
            context.wrap_socket(socket.create_connection(("127.0.0.1", self.tls_port)), server_hostname="127.0.0.1")
        )

    def respond(self, response: bytes) -> None:
        """Send a response, and verify that the gateway releases the upstream while part of it is still on disk."""
        with self.manual.accept() as target:
            target.read_request()
            target.send(response)
            assert target.ended()
        assert self.gateway.metrics()["spool_disk_bytes"] > 0


def echo(wire: Wire) -> None:
    while True:
        wire.send(build_response(wire.read_request().body))
        wire.discard_read()


def unavailable(wire: Wire) -> None:
    head = wire.read_head()
    if not head["x-early"]:
        wire.read_body(head, False)
    wire.send(build_response(b"", "Connection: close", status="503 Service Unavailable"))
    wire.read_rest()


def upload(path: str, body: bytes, *lines: str, method: str = "PUT") -> bytes:
    return get(path, f"Content-Length: {len(body)}", *lines, method=method) + body


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)


@pytest.fixture(scope="module")
def shared(start_shared_gateway: Callable[..., Gateway], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    manual = RawUpstream()
    directory = tmp_path_factory.mktemp("spool")
    pki = Pki(tmp_path_factory.mktemp("pki"))
    targets: dict[str, RawUpstream | Http2Target] = {
        "manual": manual,
        "echo": RawUpstream().serve(echo),
        "failing": RawUpstream().serve(unavailable),
        "h2": Http2Target(lambda received: received.respond(bytes(received.body))),
    }
    (port,) = free_ports(1)
    values = {"directory": directory, "port": port, "pem": pki.pem, "hooks": HOOKS_DIRECTORY}
    gateway = start_shared_gateway(SETTINGS % (values | {name: each.address for name, each in targets.items()}))
    yield Site(gateway, manual, directory, port, pki)
    for target in targets.values():
        target.close()


@pytest.fixture
def site(shared: Site) -> Iterator[Site]:
    """Yield the shared site, and verify afterwards that the gateway has released all storage."""
    yield shared
    gauges = ("active_requests", "spool_memory_bytes", "spool_disk_bytes", "spool_files")
    eventually(lambda: not any(map(shared.gateway.metrics().get, gauges)), "an empty spool")


# --- Requests ---


def test_upload_waits_in_a_private_unlinked_file(site: Site) -> None:
    with site.connect("http/1.1") as client:
        client.send(get("/", "Transfer-Encoding: chunked", "Expect: 100-continue", "Trailer: X-Sum", method="POST"))
        assert client.read_head().status == 100
        client.send(chunk(BODY))
        eventually(lambda: site.gateway.metrics()["spool_disk_bytes"] > 7 * MB)
        descriptors = Path(f"/proc/{site.gateway.worker}/fd").iterdir()
        (file,) = (path.stat() for path in descriptors if path.is_file() and path.readlink().parent == site.directory)
        assert (file.st_mode & 0o777, file.st_nlink) == (0o600, 0)
        assert site.manual.no_pending_connection()
        client.send(b"0\r\nX-Sum: 1\r\n\r\n")
        with site.manual.accept() as target:
            received = target.read_request()
            target.send(OK_RESPONSE)
        assert client.read_response().status == 200
    assert received.body == BODY and received["content-length"] == str(len(BODY))
    assert not (received["expect"] or received["transfer-encoding"] or received["trailer"])


def test_access_is_checked_before_the_body_is_requested(site: Site) -> None:
    response = site.gateway.request(get("/no", "Content-Length: 9", "Expect: 100-continue", method="POST"))
    assert (response.status, response.interim) == (403, [])


def test_rejected_body_never_reaches_the_upstream(site: Site) -> None:
    head = get("/limited", "Transfer-Encoding: chunked", method="POST") + chunk(b"12345")
    assert site.gateway.request(head + chunk(b"678901")).status == 413
    assert site.gateway.request(head + b"invalid\r\n").status == 400
    assert site.gateway.request(upload("/", BODY * 6)).problem["type"].endswith("buffering-failed")
    site.gateway.wait_log("buffering.total_disk_bytes")
    assert site.manual.no_pending_connection()


@pytest.mark.parametrize(("path", "size"), [("/pooled", 1), ("/pooled", MB), ("/pooled/stream", 1)])
def test_body_is_resent_when_a_pooled_connection_closes(site: Site, path: str, size: int) -> None:
    """G26."""
    with site.connect() as client:
        client.send(get(path))
        with site.manual.accept() as target:
            target.read_request()
            target.send(OK_RESPONSE)
            client.read_response()
            client.send(upload(path, BODY[:size]))
            target.read_request()
        with site.manual.accept() as target:
            assert target.read_request().body == BODY[:size]
            target.send(build_response(b"ok", "Connection: close"))
        assert client.read_response().status == 200


@pytest.mark.parametrize(
    ("path", "size", "early"),
    [("/flaky", 1, ""), ("/flaky", MB, ""), ("/flaky", 8 * MB, "1"), ("/flaky/stream", 99_999, "")],
)
def test_body_is_resent_after_a_retryable_status(site: Site, path: str, size: int, early: str) -> None:
    """G26."""
    for _ in range(2):
        assert site.gateway.request(upload(path, BODY[:size], f"X-Early: {early}")).body == BODY[:size]


@pytest.mark.parametrize(("path", "method"), [("/flaky", "POST"), ("/flaky/stream", "PUT")])
def test_unsafe_or_large_streamed_request_is_not_resent(site: Site, path: str, method: str) -> None:
    assert {site.gateway.request(upload(path, BODY[:MB], method=method)).status for _ in range(3)} == {200, 503}


def test_http2_upstream_receives_a_body_from_disk(site: Site) -> None:
    assert site.gateway.request(upload("/h2", BODY[:MB])).body == BODY[:MB]


def test_slow_mirror_receives_the_whole_body_after_the_response(site: Site) -> None:
    assert site.gateway.request(upload("/mirror", BODY)).body == BODY
    with site.manual.accept() as mirror:
        assert mirror.read_request().body == BODY
        mirror.send(OK_RESPONSE)


def test_upload_survives_a_reload_that_removes_its_upstream(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream]
) -> None:
    address = make_upstream().serve(echo).address
    gateway = start_gateway(f"upstreams: {{u: {{targets: ['{address}']}}}}\nroutes: [{{path: /, upstream: u}}]")
    with gateway.connect() as client:
        client.send(upload("/", BODY)[:-1])
        gateway.write("routes: [{path: /, respond: new}]")
        eventually(lambda: gateway.request(get()).body == b"new")
        client.send(BODY[-1:])
        assert client.read_response().body == BODY


@pytest.mark.parametrize("path", ["/adaptive", "/adaptive/stream"])
def test_stalled_uploads_and_open_responses_hold_no_adaptive_permit(site: Site, path: str) -> None:
    """G14. Each event also arrives while its response is still open."""
    with contextlib.ExitStack() as stack:
        for _ in range(20):
            stack.enter_context(site.connect()).send(upload(path, b"12")[:-1])
            if path.endswith("stream"):
                stack.enter_context(site.manual.accept()).read_head()
            client = stack.enter_context(site.connect())
            client.send(get(path))
            stack.enter_context(site.manual.accept()).send(CHUNKED + b"\r\n" + chunk(b"event"))
            assert client.read_head().status == 200
            client.read_until(b"event")


# --- Responses ---


@pytest.mark.parametrize("tls", ["", "http/1.1"])
@pytest.mark.parametrize("coding", ["identity", "gzip"])
def test_slow_client_receives_body_trailers_and_next_response(site: Site, tls: str, coding: str) -> None:
    with site.connect(tls) as client:
        client.send(get("/", "TE: trailers", f"Accept-Encoding: {coding}") + upload("/echo", b"next"))
        site.respond(CHUNKED + b"\r\n" + chunk(BODY) + b"0\r\nX-Sum: 1\r\n\r\n")
        response = client.read_response()
        assert (gzip.decompress(response.body) if coding == "gzip" else response.body) == BODY
        assert response.trailers.get("x-sum") == "1"
        assert client.read_response().body == b"next"


@pytest.mark.parametrize("tls", ["", "h2"])
def test_slow_http2_client_receives_body_and_trailers(site: Site, tls: str) -> None:
    with Client(site.connect(tls)) as client:
        stream = client.send_request(request("/", ("te", "trailers")))
        site.respond(CHUNKED + b"\r\n" + chunk(BODY[: 2 * MB]) + b"0\r\nX-Sum: 1\r\n\r\n")
        response = client.read_response(stream)
    assert response.body == BODY[: 2 * MB] and dict(response.trailers) == {"x-sum": "1"}


def test_slow_client_does_not_delay_the_cache_fill(site: Site) -> None:
    with site.connect() as client:
        client.send(get("/cache"))
        site.respond(build_response(BODY))
        assert site.gateway.request(get("/cache")).body == BODY
        assert client.read_response().body == BODY


def test_stalled_clients_time_out_and_release_their_files(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream]
) -> None:
    def download(wire: Wire) -> None:
        wire.read_request()
        wire.send(build_response(BODY))

    gateway = start_gateway(
        "access_log: '-'\ntimeouts: {body: 1s, write: 1s}\nroutes: [{path: /, upstream: u}]\n"
        f"upstreams: {{u: {{targets: ['{make_upstream().serve(download).address}']}}}}"
    )
    with gateway.connect(receive_buffer=4096) as reader, Client(gateway.connect()) as uploader:
        reader.send(get())
        stream = uploader.send_request(request("/", ("content-type", "application/grpc"), method="POST"), ends=False)
        uploader.data(stream, b"x")
        assert {gateway.next_access()["error"] for _ in range(2)} == {"body_timeout", "write_timeout"}
        eventually(lambda: gateway.metrics()["spool_files"] == 0)


def test_upstream_continues_as_the_client_reads_a_full_file(site: Site) -> None:
    with ThreadPoolExecutor() as threads, site.connect() as client:
        client.send(get())
        with site.manual.accept() as target:
            target.read_request()
            threads.submit(target.send, build_response(BODY * 2))
            eventually(lambda: site.gateway.metrics()["spool_disk_bytes"] == 10 * MB)
            client.read_head()
            assert client.read(7 * MB) == BODY[: 7 * MB]
            assert target.ended()
            assert client.read(9 * MB) == BODY[7 * MB :] + BODY


@pytest.mark.parametrize(("path", "line"), [("/stream", "X-Other: no"), ("/", "X-Accel-Buffering: no")])
def test_streamed_response_is_not_spooled(site: Site, path: str, line: str) -> None:
    with site.connect() as client:
        client.send(get(path))
        with site.manual.accept() as target:
            target.send(CHUNKED + f"{line}\r\n\r\n".encode())
            target.sock.settimeout(0.3)
            with pytest.raises(TimeoutError):
                target.send(chunk(BODY * 8))
            assert site.gateway.metrics()["spool_files"] == 0


def test_concurrent_transfers_stay_intact_while_other_clients_reset(site: Site) -> None:
    def transfer(seed: int) -> None:
        rng = random.Random(seed)
        path = rng.choice(["/echo", "/flaky"])
        body = BODY[seed : seed + rng.randrange(6 * MB)]
        message = upload(path, body)
        with site.connect(rng.choice(["", "http/1.1"])) as client:
            client.send(message[: rng.randrange(len(message))] if seed % 4 == 0 else message)
            if seed % 4 == 1:
                client.read_head()
            elif seed % 4 == 2:
                assert client.read_response().body == body
            client.reset()

    with ThreadPoolExecutor(2) as threads:
        list(threads.map(transfer, range(40)))
