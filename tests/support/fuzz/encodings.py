"""Encodings that compute the lengths in a message, so that a mutation of its content leaves it well-formed."""

import re
import zlib

import hpack
import jwt

from tests.gateway.support import http2_frames as h2
from tests.support.fuzz.target import SECRET

UPGRADE = "Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", f"Sec-WebSocket-Key: {'A' * 22}=="
CHUNKED = "Transfer-Encoding: chunked"
CHUNKS = '3;a="b"\r\none\r\nA\r\n\ntwo\nthree\r\n0\r\nX-Sum: 1\r\n\r\n'
JSON = "Content-Type: application/json"
GRPC = "content-type: application/grpc"
SETTINGS_FRAME = h2.Client.bytes_of(h2.SETTINGS, 0, 0)
PROXY_HEADERS = [
    b"PROXY TCP4 192.0.2.1 192.0.2.2 1000 80\r\n",
    b"PROXY TCP6 2001:db8::1 ::1 1000 80\r\n",
    b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x11\xc0\0\2\1\xc0\0\2\2\1\1\0\x50\1\0\2h2",
]


def message(first_line: str, *fields: str, body: str | None = None) -> str:
    length = [] if body is None else ["Content-Length: ?"]
    return "\r\n".join([first_line, *fields, *length, "", body or ""])


def request(path: str, *fields: str, body: str | None = None, method: str = "") -> str:
    method = method or ("GET" if body is None and CHUNKED not in fields else "POST")
    return message(f"{method} {path} HTTP/1.1", "Host: localhost", *fields, body=body)


def response(*fields: str, status: int = 200, body: str | None = "hello") -> str:
    return message(f"HTTP/1.1 {status} OK", *fields, body=body)


def encode_http1(payload: bytes) -> bytes:
    """Replace the question mark in Content-Length."""
    return payload.replace(b"Length: ?", b"Length: %d" % len(payload.partition(b"\r\n\r\n")[2]), 1)


def frame(kind: int, content: str = "", flags: int = 0, stream: int = 1) -> str:
    return f"{kind:c}{flags:c}{stream:c}{content}"


def encode_http2(payload: bytes) -> bytes:
    """Encode the result of `frame`. The content of a header frame has a "name: value" on each line."""
    (kind, flags, stream) = payload[:3].ljust(3, b"\0")
    content = payload[3:]
    if kind in (h2.HEADERS, h2.CONTINUATION):
        fields = [(*line.partition(b": ")[::2], True) for line in content.splitlines()]
        content = hpack.Encoder().encode(fields, huffman=False)
    return h2.Client.bytes_of(kind, flags, stream, content)


def headers(*fields: str, ends: bool = False, stream: int = 1) -> str:
    return frame(h2.HEADERS, "\n".join(fields), h2.END_HEADERS | ends, stream)


def request2(path: str, *fields: str, method: str = "GET", stream: int = 1) -> str:
    pseudo = f":method: {method}", ":scheme: http", ":authority: localhost", f":path: {path}"
    return headers(*pseudo, *fields, ends=method == "GET", stream=stream)


def encode_grpc(payload: bytes) -> bytes:
    """Encode the result of `frame`. The content of a DATA frame is one gRPC message."""
    if payload[0] == h2.DATA:
        payload = payload[:3] + len(payload[3:]).to_bytes(5) + payload[3:]
    return encode_http2(payload)


def encode_websocket(payload: bytes) -> bytes:
    """Encode a frame's first byte and its content, which is compressed if RSV1 is set (RFC 7692)."""
    content = zlib.compress(payload[1:], wbits=-15) + b"\0" if payload[0] & 0x40 else payload[1:]
    size = len(content)
    length = (
        bytes([0x80 | size])
        if size < 126
        else b"\xfe" + size.to_bytes(2)
        if size < 65536
        else b"\xff" + size.to_bytes(8)
    )
    return payload[:1] + length + bytes(4) + content


def sign_tokens(payload: bytes) -> bytes:
    """Replace each <<claims>> with a JWT. The claims may use single quotes, which need no escape inside JSON."""
    return re.sub(
        rb"<<(.*?)>>",
        lambda claims: jwt.api_jws.encode(claims[1].replace(b"'", b'"'), jwt.Key.load(SECRET, "HS256")).encode(),
        payload,
    )
