"""Routes by scheme and listener, the HTTPS redirect (G31), and the PROXY protocol (G32)."""

import contextlib
import os
import shutil
import socket
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import trustme

from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.logged_process import LoggedProcess
from tests.support.ports import free_ports
from tests.support.stock_gunicorn import StockGunicorn
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

BALANCER = "127.0.0.2"
V1 = b"PROXY TCP4 192.0.2.1 192.0.2.2 1000 80\r\n"
V2 = b"\r\n\r\n\0\r\nQUIT\n"


def echo_forwarding(wire: Wire) -> None:
    while True:
        request = wire.read_request()
        wire.send(build_response(f"{request['x-forwarded-proto']} {request['x-forwarded-for']}".encode()))


class Site:
    def __init__(self, start: Callable[..., Gateway], directory: Path, upstream: RawUpstream):
        self.upstream = upstream
        self.ports = dict(zip(("tls", "inner", "offloaded", "proxied", "proxied_tls"), free_ports(5), strict=True))
        at = {name: f"address: '127.0.0.1:{port}'" for name, port in self.ports.items()}
        authority = trustme.CA()
        pem = directory / "site.pem"
        authority.issue_cert("a.test").private_key_and_cert_chain_pem.write_to_path(pem)
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        authority.configure_trust(self.context)
        self.gateway = start(
            f"""
tls:
  listen: [{{{at["tls"]}}}, {{{at["proxied_tls"]}, name: lb, proxy_protocol: true}}]
  certificates: [{{file: {pem}, key: {pem}}}]
https_redirect: true
ip_filter: {{deny: [192.0.2.66]}}
trusted_proxies: [{BALANCER}]
access_log: "-"
rate_limits: {{once: {{rate: 1, period: 1h, by: [ip]}}}}
upstreams: {{u: {{targets: ["{upstream.address}"]}}}}
routes:
  - {{path: /scheme, scheme: http, respond: cleartext}}
  - {{path: /scheme, scheme: https, respond: secure}}
  - {{path: /only-https, scheme: https, respond: secure}}
  - {{path: /app/ops, listeners: [in.ner, lb], scheme: http, upstream: u}}
  - {{path: /app/ops, listeners: lb, upstream: u}}
  - {{path: /app/ops, respond: {{status: 404}}}}
  - {{path: /app, upstream: u}}
  - {{path: /both, listeners: [in.ner, offloaded], upstream: u}}
  - {{path: /limited, listeners: lb, scheme: http, rate_limits: once, upstream: u}}
  - {{path: /.well-known, respond: challenge}}
""",
            listeners=(
                f"{{{at['inner']}, name: in.ner}}",
                f"{{{at['offloaded']}, name: offloaded, behind_tls: true}}",
                f"{{{at['proxied']}, name: lb, proxy_protocol: true}}",
            ),
        )
        self.ports["public"] = self.gateway.port

    def connect(self, listener: str, source: str) -> Wire:
        return Wire(socket.create_connection(("127.0.0.1", self.ports[listener]), SECONDS, (source, 0)))

    def request(self, listener: str, request: bytes, source: str = "127.0.0.1", slow_prefix: bytes = b"") -> Message:
        with self.connect(listener, source) as client:
            for byte in slow_prefix:
                client.send(bytes([byte]))
                time.sleep(0.001)  # This only makes separate reads likely.
            if listener.endswith("tls"):
                client.sock = self.context.wrap_socket(client.sock, server_hostname="a.test")
            client.send(request)
            return client.read_response()


@pytest.fixture(scope="module")
def site(start_shared_gateway: Callable[..., Gateway], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with contextlib.closing(RawUpstream().serve(echo_forwarding)) as upstream:
        yield Site(start_shared_gateway, tmp_path_factory.mktemp("site"), upstream)


@pytest.mark.parametrize(
    ("listener", "source", "proto", "expected"),
    [
        ("public", "127.0.0.1", "https", b"cleartext"),
        ("tls", "127.0.0.1", "http", b"secure"),
        ("offloaded", "127.0.0.1", "http", b"secure"),
        ("public", BALANCER, "HTTPS", b"secure"),
        ("public", BALANCER, "https, http", b"cleartext"),
        ("tls", BALANCER, "http", b"cleartext"),
    ],
)
def test_only_a_trusted_proxy_can_state_the_scheme(
    site: Site, listener: str, source: str, proto: str, expected: bytes
) -> None:
    for target in ("/scheme", "https://a.test/scheme"):
        assert site.request(listener, get(target, f"X-Forwarded-Proto: {proto}"), source).body == expected


@pytest.mark.parametrize(
    ("values", "expected"),
    [(["http, https"], b"https"), (["https, http"], b"http"), (["https", "http"], b"http"), (["wss"], b"https")],
)
def test_upstream_receives_the_scheme_that_was_routed(site: Site, values: list[str], expected: bytes) -> None:
    request = get("/both" if expected == b"https" else "/app/ops", *(f"X-Forwarded-Proto: {each}" for each in values))
    assert site.request("inner", request, BALANCER).body == b"%s %s" % (expected, BALANCER.encode())


def test_route_of_one_listener_cannot_be_reached_from_another(site: Site) -> None:
    assert site.request("inner", get("/app/ops")).status == 200
    for path in ("/app/ops", "/app%2Fops", "/app/OPS", "/app/ops;x", "/app/x/..%2Fops"):
        assert site.request("tls", get(path, f"Host: a.test:{site.ports['inner']}")).status in (400, 404)


def test_route_with_listeners_is_redirected_to_https(site: Site) -> None:
    assert site.request("inner", get("/both")).status == 308
    assert site.request("offloaded", get("/both")).status == 200


def test_schemes_do_not_share_cached_responses(start_gateway: Callable[..., Gateway], site: Site) -> None:
    (offloaded,) = free_ports(1)
    gateway = start_gateway(
        f"upstreams: {{u: {{targets: '{site.upstream.address}'}}}}\n"
        "routes: [{path: /, cache: {default_ttl: 1h}, upstream: u}]",
        listeners=(f"{{address: '127.0.0.1:{offloaded}', behind_tls: true}}",),
    )
    for source in ("127.0.0.3", "127.0.0.4"):
        for port, body in ((gateway.port, b"http 127.0.0.3"), (offloaded, b"https 127.0.0.3")):
            with Wire(socket.create_connection(("127.0.0.1", port), SECONDS, (source, 0))) as client:
                client.send(get())
                assert client.read_response().body == body


@pytest.mark.parametrize("host", ["a.test", "[::1]"])
@pytest.mark.parametrize(
    "target", ["/app/a%2Fb?x=%20&y", "/only-https", "//b.test/", "/.well-known/acme-challenge/../../app"]
)
def test_redirect_keeps_the_url_and_uses_the_tls_port(site: Site, host: str, target: str) -> None:
    for method in ("GET", "POST"):
        response = site.request("public", get(target, f"Host: {host}:81", method=method))
        assert (response.status, response["location"]) == (308, f"https://{host}:{site.ports['tls']}{target}")


def test_https_requests_and_acme_challenges_are_not_redirected(site: Site) -> None:
    assert site.request("tls", get("/app")).status == 200
    assert site.request("public", get("/app", "X-Forwarded-Proto: https"), BALANCER).status == 200
    assert site.request("public", get("/.well-known/acme-challenge/a-B_1")).body == b"challenge"
    assert site.request("public", b"GET /app HTTP/1.0\r\n\r\n").status == 400


@pytest.mark.parametrize(
    ("header", "client"),
    [
        (V1, "192.0.2.1"),
        (b"PROXY TCP6 2001:db8::1 ::1 1 2\r\n", "2001:db8::1"),
        (b"PROXY UNKNOWN\r\n", BALANCER),
        (V2 + b"\x20\0\0\0", BALANCER),
        (V2 + b"\x21\x11\0\x10\xc0\0\2\7" + bytes(8) + b"\4\0\1x", "192.0.2.7"),
        (V2 + b"\x21\x21\0\x24\xfd" + bytes(35), "fd00::"),
    ],
)
def test_proxy_header_sets_the_client_however_it_is_split(site: Site, header: bytes, client: str) -> None:
    for cut in (0, 5, len(header) - 1):
        response = site.request("proxied", header[cut:] + get("/app/ops"), BALANCER, header[:cut])
        assert response.body.decode() == f"http {client}"
    assert site.request("proxied_tls", get("/app/ops"), BALANCER, header).body.decode() == f"https {client}"


@pytest.mark.parametrize("header", [b"PROXY UNKNOWN\r\n", V2 + b"\x20\0\0\0", V2 + b"\x21\0\0\0"])
def test_client_without_an_address_cannot_forge_headers(site: Site, header: bytes) -> None:
    request = get("/app/ops", "X-Forwarded-For: 192.0.2.66", "X-Forwarded-Proto: https")
    assert site.request("proxied", header + request, BALANCER).body.decode() == f"http {BALANCER}"
    trusted = V1.replace(b"192.0.2.1", BALANCER.encode())
    assert site.request("proxied", trusted + request, BALANCER).status == 403


def test_proxied_client_is_logged_and_limited_and_cannot_forge_headers(site: Site) -> None:
    request = V1 + get("/limited", "X-Forwarded-For: 10.0.0.1", "X-Forwarded-Proto: https")
    assert site.request("proxied", request, BALANCER).body == b"http 192.0.2.1"
    assert "192.0.2.1" in site.gateway.access_of("/limited").values()
    assert site.request("proxied", request, BALANCER).status == 429
    assert site.request("proxied", request.replace(b"2.1 ", b"2.9 "), BALANCER).status == 200
    assert site.request("proxied", request.replace(b"2.1 ", b"2.66 "), BALANCER).status == 403


@pytest.mark.parametrize(
    ("source", "header"),
    [
        ("127.0.0.1", V1),
        (BALANCER, b""),
        (BALANCER, V1.replace(b"1000", b"65536")),
        (BALANCER, V1.replace(b"TCP4", b"TCP6")),
        (BALANCER, b"PROXY " + b"x" * 101),
        (BALANCER, V2 + b"\x21\x11\0\4abcd"),
        (BALANCER, V2 + b"\x21\x11\xff\xff"),
    ],
)
def test_untrusted_peer_or_invalid_proxy_header_is_disconnected(site: Site, source: str, header: bytes) -> None:
    before = site.gateway.metrics()["proxy_protocol_errors_total"]
    with site.connect("proxied", source) as client:
        client.send(header + get("/app/ops"))
        assert client.ended()
    assert site.gateway.metrics()["proxy_protocol_errors_total"] == before + 1
    site.gateway.wait_log(f"the last because {source}")


@pytest.mark.parametrize("option", ["send-proxy", "send-proxy-v2 proxy-v2-options crc32c"])
@pytest.mark.parametrize(("listener", "scheme"), [("proxied", "http"), ("proxied_tls", "https")])
def test_haproxy_passes_the_client_address(site: Site, tmp_path: Path, option: str, listener: str, scheme: str) -> None:
    haproxy = LoggedProcess()
    file = tmp_path / "haproxy.cfg"
    with socket.create_server(("127.0.0.1", 0)) as front:
        server = f"127.0.0.1:{site.ports[listener]} source {BALANCER} {option}"
        file.write_text(f"global\n maxconn 10\nlisten a\n bind fd@{front.fileno()}\n server a {server}\n")
        program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
        haproxy.spawn([str(program), "-f", str(file)], pass_fds=[front.fileno()])
        url = f"{scheme}://127.0.0.1:{front.getsockname()[1]}/app/ops"
    try:
        for version in ("--http1.1", "--http2-prior-knowledge"):
            output = subprocess.check_output(
                ["curl", "-sSk", version, "--interface", "127.0.0.9", url], timeout=SECONDS
            )
            assert output.decode() == f"{scheme} 127.0.0.9"
    finally:
        haproxy.kill()


@pytest.mark.full
def test_stock_gunicorn_reloads_listener_options_and_times_out_a_partial_header(tmp_path: Path) -> None:
    port, control = free_ports(2)
    (file := tmp_path / "gateway.yaml").write_text(
        f"listen: [{{address: '127.0.0.1:{port}', name: lb, proxy_protocol: true}}]\ncontrol: '127.0.0.1:{control}'\n"
        "trusted_proxies: 127.0.0.1\ntimeouts: {header: 200ms}\nroutes: [{path: /, listeners: lb, respond: ok}]"
    )
    server = StockGunicorn("gateway", file, control, ["--bind", f"127.0.0.1:{port}"])
    try:
        with Wire(socket.create_connection(("127.0.0.1", port))) as client:
            client.send(V1[:-1])
            assert client.ended()
        eventually(lambda: "did not send a PROXY header in time" in server.log_text(), "the log line")
        old_workers = server.workers()
        file.write_text(file.read_text().replace(", proxy_protocol: true", ""))
        eventually(lambda: not old_workers & server.workers(), "the edit has replaced the workers")
        with Wire(socket.create_connection(("127.0.0.1", port))) as client:
            client.send(get())
            assert client.read_response().body == b"ok"
    finally:
        server.stop()
