"""JSON transforms change only the configured members, and cannot be bypassed with unusual headers or documents."""

import gzip
import random
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.process import HOOKS_DIRECTORY, Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.upstream import RawUpstream

JSON = "Content-Type: application/json"
TEXT = "Content-Type: text/plain"
DOCUMENT = b'{"secret":"hunter2","n":1e400}'
TRANSFORMED = b'{"n":1e400}'
SETTINGS = """
hooks: {directory: %s}
upstreams: {u: {targets: ['%s']}}
routes:
  - {path: /request, upstream: u, request_json: {remove: /secret}}
  - {path: /lenient, upstream: u, request_json: {remove: /secret, other_types: pass}}
  - {path: /response, upstream: u, response_json: {remove: /secret}}
  - {path: /compressed, upstream: u, response_json: {remove: /secret}, compress: {min_bytes: 1}}
  - {path: /projected, upstream: u, response_json: {project: /n}}
  - path: /hooked
    upstream: u
    request_json: {remove: /secret}
    response_json: {remove: /secret}
    hooks: {on_request: 'hook_functions:fail', on_response: 'hook_functions:fail', on_failure: pass}
"""
UNPARSABLE = {
    "duplicate": b'{"secret":"hunter2","s\\u0065cret":"hunter2"}',
    "NaN": b'{"secret":"hunter2","n":NaN}',
    "UTF-16": DOCUMENT.decode().encode("utf-16"),
    "UTF-32 without BOM": DOCUMENT.decode().encode("utf-32-be"),
    "NDJSON": DOCUMENT + b"\n" + DOCUMENT,
    "deep": b"[" * 100_000 + DOCUMENT + b"]" * 100_000,
    "bad escape": b'{"s\\x65cret":"hunter2"}',
    "JSONP": b"callback(%b)" % DOCUMENT,
    "HTML view": b"<pre>%b</pre>" % DOCUMENT.replace(b'"', b"&quot;"),
}


class Origin:
    """Sends `response`, and keeps the last request."""

    def __init__(self) -> None:
        self.response = build_response()
        self.request: Message | None = None
        self.server = RawUpstream().serve(self._serve)

    def _serve(self, wire: Wire) -> None:
        while True:
            self.request = wire.read_request()
            wire.send(self.response)


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    started = Origin()
    yield started
    started.server.close()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], origin: Origin) -> Gateway:
    return start_shared_gateway(SETTINGS % (HOOKS_DIRECTORY, origin.server.address))


def forwarded(gateway: Gateway, origin: Origin, body: bytes, *headers: str, path: str = "/request") -> bytes | int:
    """Return the body that the upstream received, or the gateway's status if it refused the request."""
    origin.request = None
    origin.response = build_response()
    response = gateway.request(get(path, f"Content-Length: {len(body)}", *headers, method="POST") + body)
    return response.status if origin.request is None else origin.request.body


def returned(gateway: Gateway, origin: Origin, response: bytes, path: str = "/response") -> bytes | int:
    """Return the body that the client received, or 500 if the gateway refused the response."""
    origin.response = response
    reply = gateway.request(get(path))
    assert b"hunter2" not in reply.body
    return 500 if reply["content-type"] == "application/problem+json" else reply.body


@pytest.mark.parametrize(
    ("body", "headers", "expected"),
    [
        (DOCUMENT, [JSON], TRANSFORMED),
        (b"[%b]" % DOCUMENT, ['Content-Type: application/vnd.api+JSON; charset="UTF-8"'], b"[%b]" % TRANSFORMED),
        (b"\xef\xbb\xbf" + DOCUMENT, [JSON], TRANSFORMED),
        (b"", [], b""),
        (b'{"Secret":1}', [JSON], 400),
        (DOCUMENT, [], 415),
        (DOCUMENT, [TEXT], 415),
        (b"secret=1", ["Content-Type: application/x-www-form-urlencoded"], 415),
        (b'["&secret=1&"]', [f"{JSON}; a=b, application/x-www-form-urlencoded"], 415),
        (b'{"+AHM-ecret":1}', [f"{JSON}; charset=utf-7"], 415),
        (b'{"+AHM-ecret":1}', [f"{JSON}; charset=utf-8; charset*=''utf-7"], 415),
        (gzip.compress(b"", mtime=0) * 1000, [JSON, "Content-Encoding: gzip"], 400),
        *[(body, [JSON], 400) for body in UNPARSABLE.values()],
    ],
    ids=lambda value: str(value)[:40],
)
def test_json_transform_edits_valid_json_requests_and_rejects_unsupported_bodies_and_content_types(
    gateway: Gateway, origin: Origin, body: bytes, headers: list[str], expected: bytes | int
) -> None:
    assert forwarded(gateway, origin, body, *headers) == expected


def test_non_json_request_body_is_forwarded_unchanged_if_the_route_allows_it(gateway: Gateway, origin: Origin) -> None:
    assert forwarded(gateway, origin, b"secret=1", TEXT, path="/lenient") == b"secret=1"
    assert forwarded(gateway, origin, DOCUMENT, JSON, path="/lenient") == TRANSFORMED


@pytest.mark.parametrize("headers", [[JSON], [TEXT], ["Content-Type: text/html"], []], ids=str)
def test_json_response_is_never_forwarded_untransformed_whatever_its_content_type(
    gateway: Gateway, origin: Origin, headers: list[str]
) -> None:
    for status in ("200 OK", "404 Not Found", "503 Unavailable"):
        assert returned(gateway, origin, build_response(DOCUMENT, *headers, status=status)) == TRANSFORMED
    compressed = build_response(gzip.compress(DOCUMENT, mtime=0), *headers, "Content-Encoding: gzip")
    assert returned(gateway, origin, compressed) == TRANSFORMED
    assert returned(gateway, origin, build_response(DOCUMENT, *headers, "Content-Encoding: br")) == 500
    assert returned(gateway, origin, build_response(DOCUMENT + b" " * (1 << 20), *headers)) == 500
    for name, body in UNPARSABLE.items():
        assert returned(gateway, origin, build_response(body, *headers)) == 500, name


@pytest.mark.parametrize("body", [b"<h1>Bad secret: 502</h1>", b"\x89PNG\r\n\x1a\n\0\0", b"[error] not found", b"1.10"])
def test_non_json_response_is_forwarded_unchanged(gateway: Gateway, origin: Origin, body: bytes) -> None:
    assert returned(gateway, origin, build_response(body, f"{TEXT}; charset=koi8-r")) == body


@pytest.mark.parametrize(
    ("media_type", "body"),
    [
        ("application/xml; charset=utf-8", b"<root><secret>hunter2</secret></root>"),
        ("application/hal+xml", '<user secret="hunter2"/>'.encode("utf-16")),
        ("application/x-yaml", b"secret: hunter2"),
        ("text/csv", b"n,secret\r\n1,hunter2"),
        ("application/msgpack", b"\x81\xa6secret\xa7hunter2"),
    ],
)
def test_non_json_response_gives_500_if_it_contains_a_field_that_the_route_must_remove(
    gateway: Gateway, origin: Origin, media_type: str, body: bytes
) -> None:
    """A client can choose such a format with the Accept header."""
    header = f"Content-Type: {media_type}"
    assert returned(gateway, origin, build_response(body, header)) == 500
    assert returned(gateway, origin, build_response(b"<ok/>", header)) == b"<ok/>"
    assert returned(gateway, origin, build_response(b"<ok/>", header), "/projected") == 500


def test_route_that_transforms_json_responses_strips_the_range_header_and_rejects_206_responses(
    gateway: Gateway, origin: Origin
) -> None:
    origin.response = build_response(DOCUMENT, JSON, "Accept-Ranges: bytes", "Content-Digest: sha-256=:AA==:")
    response = gateway.request(get("/response", "Range: bytes=0-0,1-", 'If-Range: "v1"'))
    assert origin.request is not None and (origin.request["range"], origin.request["if-range"]) == (None, None)
    assert (response.status, response.body, response["accept-ranges"], response["content-digest"]) == (
        200,
        TRANSFORMED,
        None,
        None,
    )
    assert returned(gateway, origin, build_response(b'"hunter2"', JSON, status="206 Partial Content")) == 500


def test_json_transform_still_applies_when_a_failed_hook_is_skipped(gateway: Gateway, origin: Origin) -> None:
    assert forwarded(gateway, origin, DOCUMENT, JSON, path="/hooked") == TRANSFORMED
    assert returned(gateway, origin, build_response(DOCUMENT, JSON), "/hooked") == TRANSFORMED
    assert returned(gateway, origin, build_response(UNPARSABLE["NaN"], JSON), "/hooked") == 500


def test_large_document_is_transformed(gateway: Gateway, origin: Origin) -> None:
    body = b"[%b]" % (b"{}," * 340_000 + DOCUMENT)
    assert forwarded(gateway, origin, body, JSON) == body.replace(DOCUMENT, TRANSFORMED)


def test_large_upload_of_another_type_is_forwarded(gateway: Gateway, origin: Origin) -> None:
    body = bytes(1_200_000)
    assert forwarded(gateway, origin, body, "Content-Type: image/png", path="/lenient") == body


@pytest.mark.parametrize("media_type", ["image/png", "application/octet-stream", "text/html"])
@pytest.mark.parametrize("size", [(1 << 20) + 1, 3_000_000])
def test_large_response_without_json_is_streamed(gateway: Gateway, origin: Origin, media_type: str, size: int) -> None:
    body = random.Random(1).randbytes(size)
    header = f"Content-Type: {media_type}"
    chunked = f"HTTP/1.1 200 OK\r\n{header}\r\nTransfer-Encoding: chunked\r\n\r\n{size:x}\r\n".encode()
    for response in build_response(body, header), chunked + body + b"\r\n0\r\n\r\n":
        assert returned(gateway, origin, response) == body


def test_large_page_that_embeds_a_removed_member_is_refused(gateway: Gateway, origin: Origin) -> None:
    page = UNPARSABLE["HTML view"] + bytes(1 << 20)
    assert returned(gateway, origin, build_response(page, "Content-Type: text/html")) == 500


def test_event_arrives_before_its_stream_ends(gateway: Gateway, origin: Origin) -> None:
    origin.response = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: first\n\n"
    with gateway.connect() as client:
        client.send(get("/response"))
        assert client.read_until(b"data: first\n\n")


def test_transformed_response_is_compressed(gateway: Gateway, origin: Origin) -> None:
    origin.response = build_response(DOCUMENT, JSON)
    assert gzip.decompress(gateway.request(get("/compressed", "Accept-Encoding: gzip")).body) == TRANSFORMED
