"""Response compression: eligibility, content negotiation, streaming and limits."""

import contextlib
import gzip
import os
import threading
import zlib
from collections.abc import Callable, Iterator
from typing import Any

import brotli
import pytest

from fastcore_services.gateway.config import load_settings
from tests.gateway.support.http2_frames import Client, request
from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

TEXT = (b"All work and no play makes Jack a dull boy. " * 400)[:16_000]
HTML_HEADERS = ["Content-Type: text/html; charset=utf-8"]

SETTINGS = """\
defaults: {{compress: true}}
cache: {{memory: 16MB}}
upstreams: {{u: {{targets: ['{address}']}}}}
routes:
  - {{path: /off, upstream: u, compress: false}}
  - {{path: /gzip, upstream: u, compress: {{br: -1}}}}
  - {{path: /json, upstream: u, compress: {{types: [application/json], min_bytes: 10}}}}
  - {{path: /bare, upstream: u, response_headers: {{remove: [ETag]}}}}
  - {{path: /cached, upstream: u, cache: {{default_ttl: 1m}}}}
  - {{path: /, upstream: u}}
"""


class Origin:
    """An upstream that sends `response` to every request and counts the requests."""

    def __init__(self) -> None:
        self.response = build_response(TEXT, *HTML_HEADERS)
        self.request_count = 0
        self.raw = RawUpstream().serve(self._serve)

    def _serve(self, wire: Wire) -> None:
        while True:
            forwarded = wire.read_request()
            self.request_count += 1
            head = self.response.partition(b"\r\n\r\n")[0] + b"\r\n\r\n"
            wire.send(head if forwarded.start.startswith("HEAD") else self.response)
            if b"Connection: close" in head:
                return


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    origin = Origin()
    yield origin
    origin.raw.close()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], origin: Origin) -> Gateway:
    return start_shared_gateway(SETTINGS.format(address=origin.raw.address))


@pytest.fixture(autouse=True)
def reset_origin(origin: Origin) -> None:
    origin.response = build_response(TEXT, *HTML_HEADERS)


def decoded(response: Message) -> bytes:
    match response["content-encoding"]:
        case None:
            return response.body
        case "gzip":
            return gzip.decompress(response.body)
        case "br":
            return bytes(brotli.decompress(response.body))
    raise AssertionError(response["content-encoding"])


def fetch(
    gateway: Gateway, accept: str = "gzip, deflate, br", path: str = "/", *lines: str, method: str = "GET"
) -> Message:
    accepts = [f"Accept-Encoding: {accept}"] if accept else []
    return gateway.request(get(path, *accepts, *lines, method=method), method)


@pytest.mark.parametrize(
    ("accept", "coding"),
    [
        ("gzip, deflate, br", "br"),
        ("gzip", "gzip"),
        ("gzip;q=1, br;q=0.5", "gzip"),
        ("*", "br"),
        ("", None),
        ("identity", None),
        ("br;q=0, gzip;q=0", None),
        ("zstd, deflate", None),
    ],
)
def test_accept_encoding_selects_content_coding(gateway: Gateway, accept: str, coding: str | None) -> None:
    response = fetch(gateway, accept)
    assert response["content-encoding"] == coding
    assert decoded(response) == TEXT
    assert response["vary"] == "Accept-Encoding"
    if coding:
        assert len(response.body) < len(TEXT) // 20
        assert (response["transfer-encoding"], response["content-length"]) == ("chunked", None)
    else:
        assert response["content-length"] == str(len(TEXT))


@pytest.mark.parametrize("size", [1024, 16_383, 65_536, 3_000_000])
@pytest.mark.parametrize("framing", ["length", "chunked", "close"])
@pytest.mark.parametrize("coding", ["gzip", "br"])
def test_response_is_compressed_with_any_size_and_framing(
    gateway: Gateway, origin: Origin, size: int, framing: str, coding: str
) -> None:
    body = (os.urandom(1000).hex().encode() * (size // 2000 + 1))[:size]
    if framing == "length":
        origin.response = build_response(body, *HTML_HEADERS)
    elif framing == "chunked":
        pieces = b"".join(b"%x\r\n%s\r\n" % (len(piece), piece) for piece in (body[:700], body[700:]))
        head = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nTransfer-Encoding: chunked\r\n\r\n"
        origin.response = head + pieces + b"0\r\nX-Sum: 1\r\n\r\n"
    else:
        origin.response = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n" + body
    response = fetch(gateway, coding, "/", "TE: trailers", "Connection: TE")
    assert response["content-encoding"] == coding
    assert decoded(response) == body
    if framing == "chunked":
        assert response.trailers.get("x-sum") == "1"


def test_response_that_the_upstream_has_compressed_is_never_decompressed(gateway: Gateway, origin: Origin) -> None:
    body = gzip.compress(TEXT)
    origin.response = build_response(body, *HTML_HEADERS, "Content-Encoding: gzip")
    response = fetch(gateway, "")
    assert (response["content-encoding"], response.body) == ("gzip", body)


@pytest.mark.parametrize(
    ("codings", "accept", "is_served"),
    [
        (["gzip"], "br, GZIP;q=0.1", True),
        (["x-gzip"], "gzip", True),
        (["zstd"], "gzip, zstd", True),
        (["zstd"], "*", True),
        (["gzip, br"], "br, gzip", True),
        (["identity"], "", True),
        (["gzip"], "", False),
        (["gzip"], "br", False),
        (["gzip"], "gzip;q=0, *", False),
        (["zstd"], "gzip, br, *;q=0", False),
        (["gzip, br"], "gzip", False),
        (["gzip", "br"], "br", False),
    ],
)
def test_cached_response_without_vary_is_served_only_if_the_client_accepts_its_coding(
    gateway: Gateway, origin: Origin, codings: list[str], accept: str, is_served: bool
) -> None:
    path = f"/cached/{os.urandom(8).hex()}"
    origin.response = build_response(b"coded", *(f"Content-Encoding: {coding}" for coding in codings))
    fetch(gateway, "*", path)
    origin.response = build_response(b"plain")
    assert fetch(gateway, accept, path).body == (b"coded" if is_served else b"plain")


@pytest.mark.parametrize("status", ["304 Not Modified", "503 Service Unavailable"])
def test_stale_response_is_not_served_to_a_client_that_does_not_accept_its_coding(
    gateway: Gateway, origin: Origin, status: str
) -> None:
    path = f"/cached/stale-{status[:3]}"
    stale = ("Cache-Control: max-age=1, stale-if-error=600", "Age: 5", 'ETag: "1"')
    origin.response = build_response(b"coded", "Content-Encoding: gzip", *stale)
    fetch(gateway, "gzip", path)
    origin.response = build_response(b"", *stale, status=status)
    assert fetch(gateway, "gzip", path).body == b"coded"
    assert fetch(gateway, "", path).body != b"coded"


def test_compression_is_negotiated_per_request_on_http1_and_http2(gateway: Gateway) -> None:
    with Client(gateway.connect()) as client:
        response = client.get("/", ("accept-encoding", "gzip"))
        assert response["content-encoding"] == "gzip" and "content-length" not in response.heads[0]
        assert gzip.decompress(response.body) == TEXT
        assert client.read_response(client.send_request(request("/"))).body == TEXT
    with gateway.connect() as wire:
        for number in range(4):
            accept = ["Accept-Encoding: br"] if number % 2 else []
            wire.send(get("/", *accept))
            assert decoded(wire.read_response()) == TEXT


@pytest.mark.parametrize(
    "reply",
    [
        build_response(TEXT, "Content-Type: image/png"),
        build_response(TEXT),
        build_response(TEXT[:1023], *HTML_HEADERS),
        build_response(TEXT, *HTML_HEADERS, "Content-Encoding: zstd"),
        build_response(TEXT, *HTML_HEADERS, "Cache-Control: public, no-transform"),
        build_response(TEXT, *HTML_HEADERS, "Content-Range: bytes 0-15999/20000", status="206 Partial Content"),
        b"HTTP/1.1 204 No Content\r\nContent-Type: text/html\r\n\r\n",
        b"HTTP/1.1 304 Not Modified\r\nContent-Type: text/html\r\n\r\n",
    ],
)
def test_response_is_not_compressed_if_it_is_too_small_or_its_status_or_headers_rule_out_compression(
    gateway: Gateway, origin: Origin, reply: bytes
) -> None:
    origin.response = reply
    response = fetch(gateway)
    assert response["content-encoding"] in (None, "zstd")
    assert response["vary"] is None
    assert response.body == reply.partition(b"\r\n\r\n")[2]


def test_compression_weakens_etag_and_removes_range_and_digest_headers(gateway: Gateway, origin: Origin) -> None:
    """These headers describe the uncompressed bytes (RFC 9110, section 8.8.3.3)."""
    fields = ['ETag: "v1"', "Accept-Ranges: bytes", "Content-MD5: x", "Content-Digest: sha-256=:x:", "Vary: Accept"]
    origin.response = build_response(TEXT, *HTML_HEADERS, *fields)
    response = fetch(gateway)
    assert response["etag"] == 'W/"v1"'
    assert response["accept-ranges"] is response["content-md5"] is response["content-digest"] is None
    assert response.fields.all("vary") == ["Accept", "Accept-Encoding"]
    response = fetch(gateway, "")
    assert (response["etag"], response["accept-ranges"]) == ('"v1"', "bytes")
    assert fetch(gateway, path="/bare")["etag"] is None  # The route's header transform still applies.
    origin.response = build_response(TEXT, *HTML_HEADERS, 'ETag: W/"v1"')
    assert fetch(gateway)["etag"] == 'W/"v1"'


def test_404_response_is_compressed_but_responses_to_head_and_http10_requests_are_not(
    gateway: Gateway, origin: Origin
) -> None:
    origin.response = build_response(TEXT, *HTML_HEADERS, status="404 Not Found")
    assert fetch(gateway)["content-encoding"] == "br"
    origin.response = build_response(TEXT, *HTML_HEADERS)
    response = fetch(gateway, method="HEAD")
    assert (response["content-encoding"], response["content-length"], response["vary"]) == (
        None,
        str(len(TEXT)),
        "Accept-Encoding",
    )
    with gateway.connect() as wire:  # HTTP/1.0 has no chunked encoding for a body of unknown length.
        wire.send(get("/", "Accept-Encoding: gzip", version="1.0"))
        response = wire.read_response()
        assert (response["content-encoding"], response.body) == (None, TEXT)


def test_route_overrides_global_compression_settings(gateway: Gateway, origin: Origin) -> None:
    assert fetch(gateway, path="/off")["content-encoding"] is None
    assert fetch(gateway, path="/off")["vary"] is None
    assert fetch(gateway, path="/gzip")["content-encoding"] == "gzip"
    assert fetch(gateway, path="/json")["content-encoding"] is None
    origin.response = build_response(b'{"a": "aaaaaaaaaaaaaaaaa"}', "Content-Type: application/json;charset=utf-8")
    assert fetch(gateway, path="/json")["content-encoding"] == "br"


def test_cached_response_is_stored_once_and_compressed_per_client(gateway: Gateway, origin: Origin) -> None:
    origin.response = build_response(TEXT, *HTML_HEADERS, 'ETag: "c"', "Cache-Control: max-age=60")
    before = origin.request_count
    for number, (accept, coding) in enumerate([("gzip", "gzip"), ("br", "br"), ("", None), ("gzip", "gzip")]):
        response = fetch(gateway, accept, "/cached/a")
        assert response["content-encoding"] == coding
        assert decoded(response) == TEXT
        assert response["etag"] == ('W/"c"' if coding else '"c"')
        assert ("hit" in (response["cache-status"] or "")) == (number > 0)
    assert fetch(gateway, "br", "/cached/a", 'If-None-Match: W/"c"').status == 304
    part = fetch(gateway, "br", "/cached/a", "Range: bytes=0-9")
    assert (part.status, part.body, part["content-encoding"]) == (206, TEXT[:10], None)
    assert origin.request_count == before + 1


def test_large_cached_response_is_compressed_intact(gateway: Gateway, origin: Origin) -> None:
    body = os.urandom(300).hex().encode() * 1500  # 900 KB
    origin.response = build_response(body, *HTML_HEADERS, "Cache-Control: max-age=60")
    for _ in range(2):
        assert decoded(fetch(gateway, "gzip", "/cached/large")) == body


def test_compressed_event_stream_is_flushed_after_each_event(
    start_gateway: Callable[..., Gateway], make_upstream: Any
) -> None:
    upstream = make_upstream()
    gateway = start_gateway(
        f"defaults: {{compress: true}}\nupstreams: {{u: {{targets: ['{upstream.address}']}}}}\nroutes: [{{path: /, upstream: u}}]\n"
    )
    with gateway.connect() as wire:
        wire.send(get("/", "Accept-Encoding: gzip"))
        target = upstream.accept()
        target.read_request()
        target.send(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n")
        assert wire.read_head()["content-encoding"] == "gzip"
        inflater = zlib.decompressobj(31)
        for number in range(5):
            event = b"data: %d\n\n" % number
            target.send(b"%x\r\n%s\r\n" % (len(event), event))
            received = b""
            while received != event:
                size = int(wire.read_until(b"\r\n"), 16)
                received += inflater.decompress(wire.read(size))
                assert wire.read(2) == b"\r\n"
        target.send(b"0\r\n\r\n")
        rest = b""
        while size := int(wire.read_until(b"\r\n"), 16):
            rest += inflater.decompress(wire.read(size))
            wire.read(2)
        assert rest == b"" and inflater.eof


@pytest.mark.full
def test_slow_client_applies_backpressure_to_compression(
    start_gateway: Callable[..., Gateway], make_upstream: Any
) -> None:
    size = 60_000_000
    sent = []

    def serve(wire: Wire) -> None:
        wire.read_request()
        wire.send(f"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: {size}\r\n\r\n".encode())
        block = os.urandom(1_000_000)  # Incompressible data.
        for _ in range(size // len(block)):
            wire.send(block)
            sent.append(len(block))

    upstream = make_upstream().serve(serve)
    gateway = start_gateway(
        f"defaults: {{compress: {{gzip: 1, br: -1}}}}\nupstreams: {{u: {{targets: ['{upstream.address}']}}}}\nroutes: [{{path: /, upstream: u}}]\n"
    )
    before = gateway.resident(gateway.worker)
    with gateway.connect(receive_buffer=4096) as wire:
        wire.send(get("/", "Accept-Encoding: gzip"))
        assert wire.read_head().status == 200
        threading.Event().wait(0.5)  # Without backpressure, the gateway would read the whole body in this time.
        assert sum(sent) < size
        assert gateway.resident(gateway.worker) - before < 16 << 20
        inflater = zlib.decompressobj(31)
        received = 0
        wire.sock.settimeout(SECONDS)
        while piece := int(wire.read_until(b"\r\n"), 16):
            received += len(inflater.decompress(wire.read(piece)))
            wire.read(2)
            wire.discard_read()
        assert received == size and inflater.eof


def test_response_is_sent_uncompressed_at_compression_concurrency_limit(
    start_gateway: Callable[..., Gateway], make_upstream: Any
) -> None:
    upstream = make_upstream()
    gateway = start_gateway(
        f"defaults: {{compress: true}}\nbuffering: {{total_memory_bytes: 10MB}}\nupstreams: {{u: {{targets: ['{upstream.address}']}}}}\n"
        "routes: [{path: /, upstream: u}]\n"
    )
    with contextlib.ExitStack() as stack:
        for coding in ["gzip"] * 2 + [None]:
            wire = stack.enter_context(gateway.connect())
            wire.send(get("/", "Accept-Encoding: gzip"))
            target = upstream.accept()
            target.read_request()
            target.send(b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 5000\r\n\r\nhalf")
            assert wire.read_head()["content-encoding"] == coding
    gateway.wait_idle()
    eventually(lambda: gateway.metrics()["compressed_responses_total"] == 2)
    with gateway.connect() as third:  # The memory is free again.
        third.send(get("/", "Accept-Encoding: gzip"))
        target = upstream.accept()
        target.read_request()
        target.send(build_response(TEXT, *HTML_HEADERS))
        assert decoded(third.read_response()) == TEXT


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("defaults: {compress: {gzip: 0, br: -1}}", "gzip and br are both disabled"),
        ("defaults: {compress: {decompress_requests: true}}", "decompress_requests: this setting has been removed"),
        ("defaults: {compress: {gzip: 10}}", "compress.gzip"),
        ("defaults: {compress: {types: [html]}}", "invalid media type"),
        ("defaults: {compress: {types: ['text/html; charset=utf-8']}}", "invalid media type"),
    ],
)
def test_invalid_compression_settings_are_rejected(text: str, message: str) -> None:
    problems = [str(problem) for problem in load_settings("x.yaml", text=f"{text}\n", environ={}).problems]
    assert len(problems) == 1 and message in problems[0], problems
