"""G25: the upstream request is cancelled when its client leaves."""

import contextlib
import socket
import ssl
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest

from tests.gateway.support import http2_frames as h2
from tests.gateway.support.exchange import exchange
from tests.gateway.support.process import Gateway
from tests.support.fragmenting import Pki
from tests.support.http1 import Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.upstream import OK_RESPONSE, RawUpstream
from tests.support.waiting import eventually

WAYS = ["close", "half_close", "reset", "tls_close", "close_notify", "http2_reset", "http2_no_error", "http2_close"]


@dataclass
class Site:
    gateway: Gateway
    upstream: RawUpstream
    tls_port: int
    tls: ssl.SSLContext

    @contextlib.contextmanager
    def request(self, way: str, path: str) -> Iterator[Callable[[], None]]:
        """Send a request, and yield a function that makes its client leave."""
        if way.startswith("http2"):
            with h2.Client(self.gateway.connect()) as client:
                code = h2.NO_ERROR if way == "http2_no_error" else h2.CANCEL
                cancel = (h2.RST_STREAM, 0, client.send_request(h2.request(path)), code.to_bytes(4, "big"))
                yield client.wire.close if way == "http2_close" else lambda: client.send(*cancel)
        elif way in ("tls_close", "close_notify"):
            plain = socket.create_connection(("127.0.0.1", self.tls_port))
            with self.tls.wrap_socket(plain, server_hostname="127.0.0.1") as sock:
                sock.sendall(get(path))
                yield sock.close if way == "tls_close" else lambda: send_close_notify(sock)
        else:
            with self.gateway.connect() as wire:
                wire.send(get(path))
                yield {"close": wire.close, "half_close": wire.finish, "reset": wire.reset}[way]

    def logged(self, path: str) -> tuple[int, str | None]:
        line = self.gateway.access_of(path)
        return line["status"], line.get("error")


def send_close_notify(sock: ssl.SSLSocket) -> None:
    sock.setblocking(False)
    with contextlib.suppress(OSError):
        sock.unwrap()


@pytest.fixture(scope="module")
def site(start_shared_gateway: Callable[..., Gateway], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Yield a gateway whose breaker would fail the remaining tests if a cancellation counted as a failure."""
    pki = Pki(tmp_path_factory.mktemp("pki"))
    [port] = free_ports(1)
    with contextlib.closing(RawUpstream()) as upstream:
        gateway = start_shared_gateway(f"""
access_log: '-'
tls: {pki.block(f"listen: 127.0.0.1:{port}")}
upstreams:
  u: {{targets: ['{upstream.address}'], keepalive: 0, max_connections: 1, connect_timeout: 1m, breaker: {{failures: 1}}}}
routes:
  - {{path: /patient, upstream: u, ignore_client_abort: true}}
  - {{path: /cached, upstream: u, cache: {{default_ttl: 1h}}}}
  - {{path: /ping, respond: pong}}
  - {{path: /, upstream: u}}
""")
        yield Site(gateway, upstream, port, ssl.create_default_context(cafile=pki.ca_file))


@pytest.mark.parametrize("way", WAYS)
def test_leaving_before_the_response_closes_the_upstream_connection(site: Site, way: str) -> None:
    with site.request(way, "/waiting") as leave, site.upstream.accept() as target:
        target.read_request()
        leave()
        assert target.ended()
    assert site.logged("/waiting") == (499, "client_closed")
    assert site.gateway.metrics()["upstream_failures_total"] == 0


@pytest.mark.parametrize("leave", [Wire.close, Wire.finish, Wire.reset])
def test_leaving_a_quiet_event_stream_closes_the_upstream_connection(site: Site, leave: Callable[[Wire], None]) -> None:
    with site.gateway.connect() as client:
        client.send(get("/events"))
        with site.upstream.accept() as target:
            target.read_request()
            target.send(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: 1\n\n")
            client.read_until(b"data: 1\n\n\r\n")
            leave(client)
            assert target.ended()
    assert site.logged("/events") == (200, "client_closed")


@pytest.mark.parametrize("body", [b"", b"unread"])
def test_leaving_removes_the_request_from_the_connection_queue(site: Site, body: bytes) -> None:
    with site.request("close", "/first"), site.upstream.accept() as target:
        target.read_request()
        with site.gateway.connect() as client:
            client.send(get("/queued", f"Content-Length: {len(body)}", method="POST") + body)
            eventually(lambda: site.gateway.metrics()["waiting_requests"] == 1)
        assert site.logged("/queued") == (499, "client_closed")
        target.send(OK_RESPONSE)
        assert site.logged("/first") == (200, None)
    assert site.upstream.no_pending_connection()


def test_requests_that_arrive_with_a_fin_get_only_local_responses(site: Site) -> None:
    with site.gateway.connect() as client:
        client.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        client.send(get("/ping") + get("/pipelined"))
        client.finish()
        assert client.read_response().body == b"pong"
        assert client.ended()
    assert site.logged("/pipelined") == (499, "client_closed")
    site.upstream.no_pending_connection()  # Discard the connection that exists if the FIN was delayed.


@pytest.mark.parametrize("way", WAYS)
def test_request_continues_with_ignore_client_abort(site: Site, way: str) -> None:
    with site.request(way, "/patient") as leave, site.upstream.accept() as target:
        target.read_request()
        leave()
        site.gateway.request(get("/ping"))  # The gateway has now seen the client leave.
        target.send(OK_RESPONSE)
        assert site.logged("/patient")[0] == 200
    eventually(lambda: (metrics := site.gateway.metrics())["connections"] + metrics["http2_streams"] == 0)


def test_cancelled_write_invalidates_the_cached_response(site: Site) -> None:
    with site.gateway.connect() as reader, site.gateway.connect() as writer:
        exchange(reader, site.upstream, get("/cached"), build_response(b"old"))
        assert site.gateway.request(get("/cached")).body == b"old"
        writer.send(get("/cached", method="DELETE"))
        with site.upstream.accept() as target:
            target.read_request()
            writer.close()
            assert target.ended()
        assert exchange(reader, site.upstream, get("/cached"), build_response(b"new"))[1].body == b"new"
