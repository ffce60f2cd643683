"""Seeds for what the HTTP/1.1 listeners of all services have in common (RFC 9112)."""

from collections.abc import Iterator

from tests.support.fuzz.conversation import FIN, REPEAT, RESET, SPLIT, STALL, steps
from tests.support.fuzz.encodings import CHUNKED, JSON, message, request
from tests.support.fuzz.target import Seed

CONTINUE = "Expect: 100-continue"
MALFORMED_FIELDS = (
    "Content-Length: 1\r\nContent-Length: 2",
    "Content-Length: 1, 2",
    "Content-Length: -1",
    f"Content-Length: {'9' * 30}",
    f"Content-Length: 1\r\n{CHUNKED}",
    f"{CHUNKED}\r\n{CHUNKED}",
    "Transfer-Encoding: chunked, gzip",
    "Host: another",
    "Folded: a\r\n b",
    "Spaced : a",
    "Control: \x01",
    "Bare: a\nb: c",
)
MALFORMED_LINES = (
    "GET /a\x7f HTTP/1.1",
    "GET a HTTP/1.1",
    "GET * HTTP/1.1",
    "G\x00T / HTTP/1.1",
    "GET / HTTX/1.1",
)
MALFORMED_CHUNKS = ("no size\r\n", "1\r\nab\r\n", "1;\x00\r\na\r\n", f"{'f' * 17}\r\n", "0\r\nno field\r\n\r\n")


def http_seeds(letter: str, path: str, body: str, *fields: str) -> Iterator[Seed]:
    """Return seeds for the endpoint `letter`, which answers a POST of the JSON `body` to `path` with 2xx."""
    fields = (JSON, *fields)
    yield from _bodies(letter, path, body, fields)
    yield from _connections(letter, path, body, fields)
    yield from _refusals(letter, path, fields)


def _bodies(letter: str, path: str, body: str, fields: tuple[str, ...]) -> Iterator[Seed]:
    chunked = request(path, *fields, CHUNKED)
    chunks = f'1;a="b\\"";c=d\r\n{body[0]}\r\n{len(body) - 1:X}\r\n{body[1:]}\r\n0\r\nX-Sum: 1\r\n\r\n'
    yield steps(letter, chunked + chunks), b"1.1 20"
    yield steps(letter, chunked + chunks, action=SPLIT), b"1.1 20"
    yield steps(letter, request(path, *fields, CHUNKED, CONTINUE), chunks), b"100 Continue"
    announced = request(path, *fields, CONTINUE, f"Content-Length: {len(body)}", method="POST")
    yield steps(letter, announced, body), b"100 Continue"
    large_chunk = "4E20\r\n$FILL\r\n"
    yield steps(letter, chunked + large_chunk * 8 + "0\r\n\r\n", action=SPLIT), b"HTTP/1.1 "
    yield steps(letter, request(path, *fields, body="$FILL" * 8), action=SPLIT), b"HTTP/1.1 "
    unread = request("/missing", CHUNKED), large_chunk + chunks, request("/missing", body="$FILL" * 8)
    yield steps(letter, *unread, action=SPLIT), b"1.1 4"
    for ending in (FIN, RESET):
        abandoned = steps(letter, chunked + chunks[:20]) + steps(letter, action=ending)
        yield abandoned + steps(letter.upper(), chunked + chunks), b"1.1 20"


def _connections(letter: str, path: str, body: str, fields: tuple[str, ...]) -> Iterator[Seed]:
    posted = request(path, *fields, body=body)
    yield steps(letter, posted, action=REPEAT), b"1.1 20"
    yield steps(letter, posted, action=FIN) + steps(letter.upper(), posted), b"1.1 20"
    yield steps(letter, "\r\n" + request(path, *fields, "Connection: close", body=body) + "\r\n"), b"1.1 20"
    yield steps(letter, request(f"http://[::1]:80{path}?", *fields, body=body)), b"1.1 20"
    for connection in ("keep-alive", "close, TE"):
        yield steps(letter, message(f"POST {path} HTTP/1.0", *fields, f"Connection: {connection}", body=body)), b" 20"
    others = request(path, method="HEAD"), request("*", method="OPTIONS"), request("a:1", method="CONNECT")
    yield steps(letter, *others), b"1.1 4"
    yield steps(letter, request("/missing") * 2000, action=STALL) + steps(letter), b"1.1 4"


def _refusals(letter: str, path: str, fields: tuple[str, ...]) -> Iterator[Seed]:
    for field in MALFORMED_FIELDS:
        yield steps(letter, request(path, *fields, field, method="POST")), b" 400 "
    for line in MALFORMED_LINES:
        yield steps(letter, message(line, "Host: localhost")), b" 400 "
    for chunks in MALFORMED_CHUNKS:
        yield steps(letter, request(path, *fields, CHUNKED), chunks), b" 400 "
    yield steps(letter, message("GET / HTTP/1.1")), b" 400 "
    yield steps(letter, message("GET / HTTP/2.0", "Host: localhost")), b" 505 "
    yield steps(letter, request(path, "Transfer-Encoding: gzip, chunked", method="POST")), b" 501 "
    yield steps(letter, request(path, "Expect: more")), b" 417 "
    yield steps(letter, request(path, *fields, f"Content-Length: {2**40}", method="POST")), b" 413 "
    yield steps(letter, request("/" + "$FILL" * 4)), b"1.1 4"
    yield steps(letter, request(path, "Cookie: " + "$FILL" * 4)), b" 431 "
    yield steps(letter, request(path, *["A: b"] * 300)), b" 431 "
