"""Decompression of upstream responses for clients that do not accept their content coding."""

import functools
import gzip
import itertools
import os
import threading
import zlib
from collections.abc import Callable, Iterator
from typing import Any

import brotli
import pytest

from tests.gateway.support.http2_frames import Client
from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

TEXT = (b"All work and no play makes Jack a dull boy. " * 400)[:16_000]
COMPRESSED = {"gzip": gzip.compress(TEXT), "br": brotli.compress(TEXT)}
HTML_HEADERS = ["Content-Type: text/html; charset=utf-8"]

SETTINGS = """\
compress: true
access_log: {{path: "-"}}
cache: {{memory: 16MB}}
upstreams: {{u: {{targets: ['{address}']}}}}
routes:
  - {{path: /off, upstream: u, compress: false}}
  - {{path: /packs, upstream: u, compress: {{decompress_responses: false}}}}
  - {{path: /only, upstream: u, compress: {{gzip: 0, br: -1}}}}
  - {{path: /cached, upstream: u, cache: {{default_ttl: 1m}}}}
  - {{path: /, upstream: u}}
"""


class Origin:
    """An upstream that sends `response` to every request and counts the requests.

    If `range_response` is set, it answers the requests that have a Range header. The request with the number
    `dropped_request` gets no response, and its connection is closed.
    """

    def __init__(self) -> None:
        self.response = self.range_response = b""
        self.request_count = self.dropped_request = 0
        self.raw = RawUpstream().serve(self._serve)

    def _serve(self, wire: Wire) -> None:
        while True:
            forwarded = wire.read_request()
            self.request_count += 1
            if self.request_count == self.dropped_request:
                self.dropped_request = 0
                return
            response = (forwarded["range"] and self.range_response) or self.response
            head = response.partition(b"\r\n\r\n")[0] + b"\r\n\r\n"
            wire.send(head if forwarded.start.startswith("HEAD") else response)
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


def compressed_response(coding: str, *lines: str) -> bytes:
    return build_response(COMPRESSED[coding], *HTML_HEADERS, f"Content-Encoding: {coding}", *lines)


def fetch(gateway: Gateway, accept: str | None, path: str = "/", *lines: str, method: str = "GET") -> Message:
    accepts = [f"Accept-Encoding: {accept}"] if accept is not None else []
    return gateway.request(get(path, *accepts, *lines, method=method), method)


@pytest.mark.parametrize("coding", ["gzip", "br"])
@pytest.mark.parametrize(
    ("accept", "accepted"),
    [
        ("gzip, br", True),
        ("*", True),
        ("identity;q=0.1, *;q=0.5", True),
        (None, False),
        ("", False),
        ("identity", False),
        ("zstd", False),
        ("gzip;q=0, br;q=0", False),
        ("*;q=0", False),
    ],
)
def test_response_is_decompressed_only_if_client_does_not_accept_its_coding(
    gateway: Gateway, origin: Origin, coding: str, accept: str | None, accepted: bool
) -> None:
    origin.response = compressed_response(coding)
    response = fetch(gateway, accept)
    assert (response["content-encoding"], response.body) == ((coding, COMPRESSED[coding]) if accepted else (None, TEXT))
    assert response["vary"] == "Accept-Encoding"
    assert response["content-length"] == (str(len(COMPRESSED[coding])) if accepted else None)


@pytest.mark.parametrize("size", [1, 1024, 16_383, 65_536, 3_000_000])
@pytest.mark.parametrize("framing", ["length", "chunked", "close"])
@pytest.mark.parametrize("coding", ["gzip", "br"])
def test_response_is_decompressed_with_any_size_and_framing(
    gateway: Gateway, origin: Origin, size: int, framing: str, coding: str
) -> None:
    text = (os.urandom(1000).hex().encode() * (size // 2000 + 1))[:size]
    body = gzip.compress(text) if coding == "gzip" else brotli.compress(text)
    fields = [*HTML_HEADERS, f"Content-Encoding: {coding}"]
    if framing == "length":
        origin.response = build_response(body, *fields)
    elif framing == "chunked":
        pieces = b"".join(b"%x\r\n%s\r\n" % (len(piece), piece) for piece in (body[:1], body[1:7], body[7:]) if piece)
        head = "\r\n".join(["HTTP/1.1 200 OK", *fields, "Transfer-Encoding: chunked", "", ""]).encode()
        origin.response = head + pieces + b"0\r\nDigest: 1\r\n\r\n"
    else:
        origin.response = "\r\n".join(["HTTP/1.1 200 OK", *fields, "Connection: close", "", ""]).encode() + body
    response = fetch(gateway, None, "/", "TE: trailers", "Connection: TE")
    assert (response["content-encoding"], response.body) == (None, text)
    assert not response.trailers  # The trailers described the compressed bytes.
    with gateway.connect() as old:  # An HTTP/1.0 client gets a close-delimited body.
        old.send(get("/", "Connection: keep-alive", version="1.0"))
        head = old.read_head()
        assert (head["transfer-encoding"], head["content-length"], head["connection"]) == (None, None, "close")
        assert old.read_rest() == text


def test_decompression_is_negotiated_per_request_on_http1_and_http2(gateway: Gateway, origin: Origin) -> None:
    origin.response = compressed_response("gzip")
    with gateway.connect() as wire:
        for number in range(4):
            wire.send(get("/", *(["Accept-Encoding: gzip"] if number % 2 else [])))
            assert wire.read_response().body == (COMPRESSED["gzip"] if number % 2 else TEXT)
    with Client(gateway.connect()) as client:
        response = client.get("/")
        assert (
            response.body == TEXT
            and "content-encoding" not in response.heads[0]
            and "content-length" not in response.heads[0]
        )


def test_concatenated_gzip_members_are_all_decompressed(gateway: Gateway, origin: Origin) -> None:
    """RFC 1952 2.2: a gzip file is a series of members."""
    origin.response = build_response(
        COMPRESSED["gzip"] + gzip.compress(b"more"), *HTML_HEADERS, "Content-Encoding: x-gzip"
    )
    assert fetch(gateway, None).body == TEXT + b"more"


@pytest.mark.parametrize(
    "reply",
    [
        build_response(COMPRESSED["gzip"], *HTML_HEADERS, "Content-Encoding: zstd"),
        build_response(COMPRESSED["gzip"], *HTML_HEADERS, "Content-Encoding: gzip, br"),
        build_response(COMPRESSED["gzip"], *HTML_HEADERS, "Content-Encoding: gzip", "Content-Encoding: br"),
        compressed_response("gzip", "Cache-Control: no-transform"),
        build_response(
            COMPRESSED["gzip"],
            *HTML_HEADERS,
            "Content-Encoding: gzip",
            "Content-Range: bytes 0-99/20000",
            status="206 Partial Content",
        ),
    ],
)
def test_response_is_not_decompressed_if_its_encoding_is_unsupported_or_its_body_must_not_be_changed(
    gateway: Gateway, origin: Origin, reply: bytes
) -> None:
    origin.response = reply
    response = fetch(gateway, None)
    assert response.fields.all("content-encoding") and not response["vary"]
    assert response.body == reply.partition(b"\r\n\r\n")[2]


def test_decompression_weakens_etag_and_removes_range_and_digest_headers(gateway: Gateway, origin: Origin) -> None:
    origin.response = compressed_response("br", 'ETag: "v1"', "Accept-Ranges: bytes", "Content-Digest: sha-256=:x:")
    response = fetch(gateway, "gzip")
    assert (response["etag"], response["accept-ranges"], response["content-digest"]) == ('W/"v1"', None, None)
    assert fetch(gateway, "br")["etag"] == '"v1"'
    response = fetch(gateway, None, method="HEAD")
    assert (response["content-encoding"], response["vary"]) == ("br", "Accept-Encoding")


@pytest.mark.parametrize("start", [10, 10_000])
def test_range_of_a_cached_response_is_ignored_if_the_client_needs_it_decompressed(
    gateway: Gateway, origin: Origin, start: int
) -> None:
    """`curl -C -` would append compressed bytes to the decompressed ones that it already has."""
    origin.response = compressed_response("gzip")
    fetch(gateway, None, "/cached/resumed")
    response = fetch(gateway, None, "/cached/resumed", f"Range: bytes={start}-")
    assert (response.status, response.body) == (200, TEXT)


class TestRangeFromTheUpstream:
    PART = COMPRESSED["gzip"][10:]
    CONTENT_RANGE = f"Content-Range: bytes 10-{len(PART) + 9}/{len(PART) + 10}"
    UNSATISFIABLE = build_response(b"too far", "Content-Range: bytes */100", status="416 Range Not Satisfiable")

    @pytest.fixture(autouse=True)
    def _serve_ranges(self, origin: Origin) -> Iterator[None]:
        origin.response = compressed_response("gzip")
        origin.range_response = self.part("Content-Encoding: gzip")
        yield
        origin.range_response = b""

    def part(self, *lines: str) -> bytes:
        return build_response(self.PART, *HTML_HEADERS, self.CONTENT_RANGE, *lines, status="206 Partial Content")

    @pytest.mark.parametrize("path", ["/", "/cached/missed"])
    def test_client_that_needs_decompression_gets_the_whole_response(self, gateway: Gateway, path: str) -> None:
        response = fetch(gateway, None, path, "range: bytes=10-")
        assert (response.status, response.body) == (200, TEXT)

    def test_416_for_the_compressed_bytes_is_replaced_too(self, gateway: Gateway, origin: Origin) -> None:
        origin.range_response = build_response(b"", "Content-Encoding: gzip", status="416 Range Not Satisfiable")
        response = fetch(gateway, None, "/", "Range: bytes=10000-")
        assert (response.status, response.body) == (200, TEXT)

    @pytest.mark.parametrize(
        ("accept", "coding", "path"), [(None, "gzip", "/"), ("gzip", "br", "/"), (None, "gzip", "/cached/416")]
    )
    def test_416_that_names_no_coding_is_replaced_if_the_whole_response_is_decompressed(
        self, gateway: Gateway, origin: Origin, accept: str | None, coding: str, path: str
    ) -> None:
        origin.response, origin.range_response = compressed_response(coding), self.UNSATISFIABLE
        response = fetch(gateway, accept, path, "Range: bytes=10000-")
        assert (response.status, response.body) == (200, TEXT)

    @pytest.mark.parametrize(
        ("accept", "path", "lines", "requests"),
        [
            (None, "/", [], 3),
            (None, "/cached/plain", [], 3),
            (None, "/", ["Content-Encoding: gzip", "Cache-Control: no-transform"], 3),
            ("gzip", "/", ["Content-Encoding: gzip"], 3),
            ("gzip, br", "/", ["Content-Encoding: gzip"], 1),
            (None, "/packs", ["Content-Encoding: gzip"], 1),
        ],
    )
    def test_416_passes_if_the_whole_response_would_not_be_decompressed(
        self, gateway: Gateway, origin: Origin, accept: str | None, path: str, lines: list[str], requests: int
    ) -> None:
        origin.response = build_response(COMPRESSED["gzip"], *lines)
        origin.range_response, origin.request_count = self.UNSATISFIABLE, 0
        response = fetch(gateway, accept, path, "Range: bytes=10000-")
        assert (response.status, response["content-range"], response.body) == (416, "bytes */100", b"too far")
        assert origin.request_count == requests

    @pytest.mark.parametrize("dropped", [2, 3])
    def test_repeated_request_is_retried_if_its_pooled_connection_closes(
        self, gateway: Gateway, origin: Origin, dropped: int
    ) -> None:
        origin.response, origin.range_response = build_response(b"plain"), self.UNSATISFIABLE
        origin.request_count, origin.dropped_request = 0, dropped
        assert fetch(gateway, None, "/", "Range: bytes=10000-").status == 416
        assert origin.request_count == 4

    @pytest.mark.parametrize(("method", "requests"), [("GET", 2), ("POST", 1)])
    def test_416_that_does_not_depend_on_the_range_passes(
        self, gateway: Gateway, origin: Origin, method: str, requests: int
    ) -> None:
        origin.response = origin.range_response = self.UNSATISFIABLE
        origin.request_count = 0
        assert fetch(gateway, None, "/", "Range: bytes=10000-", method=method).status == 416
        assert origin.request_count == requests

    @pytest.mark.parametrize(
        ("accept", "path", "lines"),
        [
            ("gzip", "/", ["Content-Encoding: gzip"]),
            (None, "/", []),
            (None, "/", ["Content-Encoding: zstd"]),
            (None, "/", ["Content-Encoding: gzip", "Cache-Control: no-transform"]),
            (None, "/packs", ["Content-Encoding: gzip"]),
            (None, "/off", ["Content-Encoding: gzip"]),
        ],
    )
    def test_range_passes_if_the_whole_response_would_not_be_decompressed(
        self, gateway: Gateway, origin: Origin, accept: str | None, path: str, lines: list[str]
    ) -> None:
        origin.range_response = self.part(*lines)
        response = fetch(gateway, accept, path, "Range: bytes=10-")
        assert (response.status, response.body) == (206, self.PART)

    @pytest.mark.parametrize(("method", "requests"), [("GET", 2), ("POST", 1)])
    def test_client_gets_502_if_the_whole_response_is_unavailable(
        self, gateway: Gateway, origin: Origin, method: str, requests: int
    ) -> None:
        origin.response, origin.request_count = origin.range_response, 0
        assert fetch(gateway, None, "/", "Range: bytes=10-", method=method).status == 502
        assert origin.request_count == requests


def test_206_and_304_from_the_cache_vary_like_the_200(gateway: Gateway, origin: Origin) -> None:
    """RFC 9110, sections 15.3.7 and 15.4.5."""
    origin.response = compressed_response("gzip", 'ETag: "v1"')
    fetch(gateway, "gzip", "/cached/varied")
    part = fetch(gateway, "gzip", "/cached/varied", "Range: bytes=10-")
    assert (part.status, part.body, part["vary"]) == (206, COMPRESSED["gzip"][10:], "Accept-Encoding")
    unchanged = fetch(gateway, "gzip", "/cached/varied", 'If-None-Match: "v1"')
    assert (unchanged.status, unchanged["vary"]) == (304, "Accept-Encoding")


def test_route_overrides_global_decompression_settings(gateway: Gateway, origin: Origin) -> None:
    origin.response = compressed_response("gzip")
    for path in ("/off", "/packs"):
        response = fetch(gateway, None, path)
        assert (response["content-encoding"], response["vary"]) == ("gzip", None)
    assert fetch(gateway, None, "/only").body == TEXT
    origin.response = build_response(TEXT, *HTML_HEADERS)
    assert fetch(gateway, "gzip", "/only")["content-encoding"] is None
    assert fetch(gateway, "gzip", "/only")["vary"] is None
    assert fetch(gateway, "gzip", "/packs")["content-encoding"] == "gzip"


@pytest.mark.parametrize("size", [20_000, 3_000_000])
def test_cached_response_is_stored_once_and_decompressed_per_client(
    gateway: Gateway, origin: Origin, size: int
) -> None:
    text = os.urandom(1000).hex().encode() * (size // 2000)
    body = gzip.compress(text)
    origin.response = build_response(body, *HTML_HEADERS, "Content-Encoding: gzip", "Cache-Control: max-age=60")
    before = origin.request_count
    for number, accept in enumerate([None, "gzip", "", "br", "gzip"]):
        response = fetch(gateway, accept, f"/cached/{size}")
        assert response.body == (body if accept == "gzip" else text)
        assert ("hit" in (response["cache-status"] or "")) == (number > 0)
    with gateway.connect() as old:
        old.send(get(f"/cached/{size}", version="1.0"))
        assert old.read_head()["content-encoding"] is None
        assert old.read_rest() == text
    assert origin.request_count == before + 1


@pytest.mark.parametrize("framing", ["length", "close"])
@pytest.mark.parametrize(
    "body",
    [COMPRESSED["gzip"][:-5], b"plain " * 1000, COMPRESSED["gzip"] + b"what is this?"],
    ids=["truncated", "uncompressed", "trailing data"],
)
def test_corrupt_compressed_response_resets_client_and_is_logged(
    gateway: Gateway, origin: Origin, framing: str, body: bytes
) -> None:
    """The reset prevents the client from mistaking a partial body for a complete one."""
    origin.response = build_response(body, *HTML_HEADERS, "Content-Encoding: gzip")
    if framing == "close":
        head = "\r\n".join(["HTTP/1.1 200 OK", *HTML_HEADERS, "Content-Encoding: gzip", "Connection: close", "", ""])
        origin.response = head.encode() + body
    with gateway.connect() as wire:
        wire.send(get(f"/wrong/{framing}{len(body)}"))
        assert wire.was_reset()
        assert not wire.received.endswith(b"0\r\n\r\n")
    assert gateway.access_of(f"/wrong/{framing}{len(body)}")["error"] == "bad_coding"
    gateway.wait_idle()
    assert fetch(gateway, "gzip")["content-encoding"] == "gzip"


@functools.cache
def compressed_zeros(size: int, coding: str) -> bytes:
    """Compress `size` zero bytes, a multiple of a million, without holding them all in memory."""
    blocks = itertools.repeat(bytes(1_000_000), size // 1_000_000)
    if coding == "gzip":
        deflate = zlib.compressobj(1, wbits=31)
        return b"".join(map(deflate.compress, blocks)) + deflate.flush()
    compressor = brotli.Compressor(quality=5)
    return b"".join(map(compressor.process, blocks)) + compressor.finish()


@pytest.mark.full
@pytest.mark.parametrize("path", ["/", pytest.param("/cached/zeros", marks=pytest.mark.full)])
@pytest.mark.parametrize("coding", ["gzip", pytest.param("br", marks=pytest.mark.full)])
def test_slow_client_applies_backpressure_to_decompression(
    start_gateway: Callable[..., Gateway], make_upstream: Any, path: str, coding: str
) -> None:
    """A decompression bomb expands only as fast as the client reads, and other clients are served meanwhile."""
    size = 300_000_000
    body = compressed_zeros(size, coding)
    origin = make_upstream()

    def serve(wire: Wire) -> None:
        while received := wire.read_request():
            wire.send(
                build_response(b"small")
                if received.start.startswith("GET /small")
                else build_response(body, f"Content-Encoding: {coding}", "Cache-Control: max-age=60")
            )

    origin.serve(serve)
    gateway = start_gateway(
        f"compress: true\ncache: {{memory: 16MB}}\nupstreams: {{u: {{targets: ['{origin.address}']}}}}\n"
        "routes: [{path: /cached, upstream: u, cache: {default_ttl: 1m}}, {path: /, upstream: u}]\n"
    )
    if path != "/":
        assert len(gateway.request(get(path, f"Accept-Encoding: {coding}")).body) == len(body)
    gateway.request(get("/small"))
    before = gateway.resident(gateway.worker)
    stop = threading.Event()
    with gateway.connect(receive_buffer=4096) as wire, gateway.connect() as other:
        wire.send(get(path))
        assert wire.read_head()["content-encoding"] is None
        other.send(get("/small"))
        assert other.read_response().body == b"small"
        assert gateway.resident(gateway.worker) - before < 24 << 20
        served = 0

        def send_other_requests() -> None:
            nonlocal served
            while not stop.is_set():
                other.send(get("/small"))
                other.read_response()
                other.discard_read()
                served += 1

        thread = threading.Thread(target=send_other_requests)
        thread.start()
        received = 0
        while piece := int(wire.read_until(b"\r\n"), 16):
            assert wire.read(piece) == bytes(piece)
            received += piece
            wire.read(2)
            wire.discard_read()
        stop.set()
        thread.join()
        assert received == size and served > 10
        assert gateway.resident(gateway.worker) - before < 24 << 20
    gateway.wait_idle()
    assert gateway.metrics()["decompressed_responses_total"] == 1


def test_decompressed_event_stream_is_flushed_after_each_event(
    start_gateway: Callable[..., Gateway], make_upstream: Any
) -> None:
    upstream = make_upstream()
    gateway = start_gateway(
        f"compress: true\nupstreams: {{u: {{targets: ['{upstream.address}']}}}}\nroutes: [{{path: /, upstream: u}}]\n"
    )
    compressor = brotli.Compressor(quality=4)
    with gateway.connect() as wire:
        wire.send(get("/"))
        target = upstream.accept()
        target.read_request()
        target.send(
            b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nContent-Encoding: br\r\nTransfer-Encoding: chunked\r\n\r\n"
        )
        assert wire.read_head()["content-encoding"] is None
        for number in range(5):
            event = b"data: %d\n\n" % number
            piece = compressor.process(event) + compressor.flush()
            target.send(b"%x\r\n%s\r\n" % (len(piece), piece))
            assert int(wire.read_until(b"\r\n"), 16) == len(event)
            assert wire.read(len(event) + 2) == event + b"\r\n"
        piece = compressor.finish()
        target.send(b"%x\r\n%s\r\n0\r\n\r\n" % (len(piece), piece))
        assert wire.read(5) == b"0\r\n\r\n"


def test_response_stays_compressed_at_compression_concurrency_limit(
    start_gateway: Callable[..., Gateway], make_upstream: Any
) -> None:
    upstream = make_upstream()
    gateway = start_gateway(
        f"compress: true\nbuffering: {{total_memory_bytes: 72MB}}\nupstreams: {{u: {{targets: ['{upstream.address}']}}}}\n"
        "routes: [{path: /, upstream: u}]\n"
    )
    head = "\r\n".join(
        ["HTTP/1.1 200 OK", *HTML_HEADERS, "Content-Encoding: br", "Content-Length: 5000", "", ""]
    ).encode()
    with gateway.connect() as first, gateway.connect() as second:
        for wire, coding in ((first, None), (second, "br")):
            wire.send(get("/"))
            target = upstream.accept()
            target.read_request()
            target.send(head + COMPRESSED["br"][:10])
            assert wire.read_head()["content-encoding"] == coding
        first.reset()
        second.reset()
    gateway.wait_idle()
    with gateway.connect() as third:  # The memory is free again.
        third.send(get("/"))
        target = upstream.accept()
        target.read_request()
        target.send(compressed_response("br"))
        assert third.read_response().body == TEXT
    eventually(lambda: gateway.metrics()["decompressed_responses_total"] == 2)
