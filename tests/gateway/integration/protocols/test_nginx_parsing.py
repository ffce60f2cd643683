"""G29: the gateway accepts the messages that nginx accepts, except for those that PROTOCOL.md lists as ambiguous."""

import contextlib
import re
import socket
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, unquote

import pytest

from tests.gateway.support import http2_frames as h2
from tests.gateway.support.http2_target import Http2Target
from tests.gateway.support.nginx import running_nginx
from tests.gateway.support.process import HOOKS_DIRECTORY, Gateway
from tests.support.http1 import EndOfStreamError, Wire, build_response, get
from tests.support.http_cases import REQUESTS, RESPONSES, TOLERATED_REQUESTS, TOLERATED_RESPONSES
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream

CONTROLS = {*range(32), 127} - {9}
RAW_URL = '/привет"<>\\^`{}?q=привет&a=in.("a")&select=j->a'
ENCODED_URL = quote(RAW_URL, safe="/?=&()")
CHUNKED = get("/", "Transfer-Encoding: chunked", method="POST")
METHODS = ["PROPFIND", "PROPPATCH", "MKCOL", "COPY", "MOVE", "LOCK", "REPORT", "PURGE", "VERSION-CONTROL", "POST"]
HOSTS = ["A.Test", "a.test.", "a.test:", "a.test.:0080", "my_app:80", "-a", "127.0.0.1", "[::1]:80", "xn--e1a.test"]
TARGETS = [
    "/?%",
    "/?a=100%&b=%zz%u00e9%00",
    "/?",
    "/??",
    "/a;b",
    "//a//b",
    "/%ff",
    "http://b.test",
    "HTTPS://b:1/a?\xe9",
]
HEADERS = [
    "X-Value:",
    "X-Value:a",
    "X-Value:  a  b ",
    'Cookie: ;;a; =b; c="',
    "Content-Length: 00",
    "Connection: ,a",
    "TE: gzip",
    "Upgrade: h2c",
    "Expect:",
    "Range: x",
    "X.Y: z",
]
ACCEPTED = [
    *(case.data for case in REQUESTS if case.name in TOLERATED_REQUESTS),
    *(get(method=method) for method in METHODS),
    *(get("/", f"Host: {host}") for host in HOSTS),
    *map(get, TARGETS),
    *(get("/", line) for line in HEADERS),
    b"GET / HTTP/1.0\r\n\r\n",
    b"\n\nPOST   /\xff   HTTP/1.0  \nContent-Length: 2\n\nok",
    get("/", "Content-Length: 2") + b"ok",
    CHUNKED + b'002;a=b;c="d e"\r\nok\r\nA ;x\r\n0123456789\r\n0;y\r\nX-Sum: 1\r\n\r\n',
]
REPLIES = {case.name: case.data for case in RESPONSES if case.name in TOLERATED_RESPONSES} | {
    "HTTP/1.0 until close": b"HTTP/1.0 200 OK\r\n\r\nok",
    "UTF-8": build_response(b"ok", "X-File: \xc3\xa9", "X-Empty:", status="200 \xc3\xa9"),
    "body longer than declared": build_response(b"ok") + b"\r\n",
}


def describe(wire: Wire) -> None:
    """Respond with the meaning of the request, or with the entry of REPLIES that it names."""
    request = wire.read_request()
    meaning = unquote(request.start, "latin-1"), request["x-value"], request["cookie"], request.body
    response = build_response(repr(meaning).encode(), "Connection: close", f"X-Target: {request.target!a}")
    wire.send(REPLIES.get(request["x-reply"] or "", response))


@dataclass
class Proxy:
    """Each method returns the status and body of the response, or None if the proxy rejected the message."""

    http1_port: int
    http2_port: int

    def raw(self, request: bytes) -> tuple[int, bytes] | None:
        with Wire(socket.create_connection(("127.0.0.1", self.http1_port))) as wire:
            wire.send(request)
            with contextlib.suppress(EndOfStreamError, ConnectionError):
                if re.match(rb"HTTP/1.1 +[^45]", wire.sock.recv(20, socket.MSG_PEEK)):
                    status = int((head := wire.read_head()).start.split()[1])
                    return status, b"" if status == 204 else wire.read_body(head, to_close=True).body
        return None

    def http1(self, target: str, name: str, value: str) -> tuple[int, bytes] | None:
        return self.raw(get(target, f"{name}: {value}"))

    def http2(self, target: str, name: str, value: str) -> tuple[int, bytes] | None:
        fields: Any = [(key, text.encode("latin-1")) for key, text in h2.request(target, (name, value))]
        with (
            h2.Client(Wire(socket.create_connection(("127.0.0.1", self.http2_port)))) as client,
            contextlib.suppress(EndOfStreamError, ConnectionError),
        ):
            response = client.read_response(client.send_request(fields))
            if response.heads and not 400 <= response.status < 600:
                return response.status, response.body
        return None


@pytest.fixture(scope="module")
def application() -> Iterator[RawUpstream]:
    with contextlib.closing(RawUpstream().serve(describe)) as upstream:
        yield upstream


@pytest.fixture(scope="module")
def nginx(application: RawUpstream, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Proxy]:
    [port] = free_ports(1)
    location = f"location / {{ proxy_http_version 1.1; proxy_pass http://{application.address}; }}"
    with running_nginx(tmp_path_factory.mktemp("nginx"), f"listen 127.0.0.1:{port} http2; {location}") as server:
        yield Proxy(server.port, port)


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], application: RawUpstream) -> Iterator[Gateway]:
    with contextlib.closing(Http2Target(lambda r: r.respond(b"", ("x-target", repr(r[":path"]))))) as http2:
        yield start_shared_gateway(f"""
access_log: '-'
hooks: {{directory: '{HOOKS_DIRECTORY}'}}
upstreams: {{u: {{targets: ['{application.address}'], keepalive: 0}}, h2: {{targets: ['{http2.address}'], http2: true}}}}
routes:
  - {{path: /hooked, upstream: u, hooks: {{on_request: 'hook_functions:mark', on_response: 'hook_functions:sign'}}}}
  - {{path: /cached, upstream: u, cache: {{default_ttl: 1h}}}}
  - {{path: /http2, upstream: h2}}
  - {{path: /тайна, respond: {{status: 403}}}}
  - {{template: '/moved/{{rest*}}', redirect: '/{{param.rest}}'}}
  - {{path: /, upstream: u}}
""")


@pytest.fixture
def ours(gateway: Gateway) -> Proxy:
    return Proxy(gateway.port, gateway.port)


def get_raw(url: str, method: str = "GET") -> bytes:
    return get(url.encode().decode("latin-1"), method=method)


@pytest.mark.parametrize("send", [Proxy.http1, pytest.param(Proxy.http2, marks=pytest.mark.full)])
@pytest.mark.parametrize(
    ("parts", "rejected"),
    [
        (("/a{}z", "x-value", "a"), {ord("#")}),
        (("/?a{}z", "x-value", "a"), {ord("#")}),
        (("/", "x-value", "a{}z"), CONTROLS),
        (("/", "cookie", "a=b{}z"), CONTROLS),
    ],
    ids=["path", "query", "header", "cookie"],
)
def test_every_byte_is_handled_as_by_nginx(
    ours: Proxy, nginx: Proxy, send: Callable[..., Any], parts: tuple[str, ...], rejected: set[int]
) -> None:
    for byte in range(256):
        request = [part.format(chr(byte)) for part in parts]
        assert send(ours, *request) == (None if byte in rejected else send(nginx, *request)), request


@pytest.mark.parametrize("message", ACCEPTED)
def test_unusual_request_reaches_the_upstream_as_through_nginx(ours: Proxy, nginx: Proxy, message: bytes) -> None:
    assert ours.raw(message) == nginx.raw(message) is not None


def test_whitespace_is_trimmed_from_http2_values_but_rejected_in_the_path(ours: Proxy, nginx: Proxy) -> None:
    assert ours.http2("/", "x-value", " a ") == nginx.http2("/", "x-value", " a ") is not None
    assert ours.http2("/a ", "x-value", "a") is None


@pytest.mark.parametrize("name", REPLIES)
def test_sloppy_response_reaches_the_client_as_through_nginx(ours: Proxy, nginx: Proxy, name: str) -> None:
    # RFC 9110 8.6 allows a recipient to merge equal lengths. Whether nginx does depends on its version.
    expected = (200, b"hello") if "lengths" in name else nginx.http2("/", "x-reply", name)
    for path in ("/", "/hooked", f"/cached/{quote(name)}"):
        assert ours.http1(path, "x-reply", name) == ours.http2(path, "x-reply", name) == expected is not None, path


@pytest.mark.parametrize("prefix", ["/plain", "/hooked", "/http2"])
def test_raw_url_is_forwarded_and_logged_in_encoded_form(gateway: Gateway, prefix: str) -> None:
    assert gateway.request(get_raw(prefix + RAW_URL))["x-target"] == repr(prefix + ENCODED_URL)
    path, query = ENCODED_URL.split("?")
    assert gateway.access_of(prefix + path)["query"] == query


def test_raw_and_encoded_url_share_their_cache_entry(gateway: Gateway, application: RawUpstream) -> None:
    before = len(application.wires)
    for url, method, total in [
        (RAW_URL, "GET", 1),
        (ENCODED_URL, "GET", 1),
        (ENCODED_URL, "PUT", 2),
        (RAW_URL, "GET", 3),
    ]:
        gateway.request(get_raw("/cached" + url, method))
        assert len(application.wires) - before == total


def test_raw_bytes_cannot_bypass_a_route_or_a_limit_or_redirect_to_another_host(gateway: Gateway) -> None:
    assert gateway.request(get_raw("/тайна/a")).status == 403
    assert gateway.request(get_raw("/a\\..\\тайна")).status == 400
    assert gateway.request(get_raw("/?" + "я" * 2000)).status == 414
    assert gateway.request(get_raw("/moved/\\evil.test"))["location"] == "/%5Cevil.test"


def test_empty_lines_before_request_are_limited(gateway: Gateway) -> None:
    assert [gateway.request(b"\r\n" * count + get()).status for count in (32, 33)] == [200, 400]
