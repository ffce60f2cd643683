"""WSGI applications for the worker tests. `app` dispatches by path, so that one server can serve all tests."""

import enum
import gzip
import hashlib
import io
import multiprocessing
import os
import socket
import ssl
import tempfile
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import IO, Any
from wsgiref.validate import validator

import falcon
import gevent
import gevent.local
import gevent.monkey
from gunicorn.workers.base_async import ALREADY_HANDLED

Start = Callable[..., Callable[[bytes], object]]
Environ = dict[str, Any]

PLAIN = [("Content-Type", "text/plain")]
FILE_BYTES = bytes(range(256)) * 4096
CLOSED: list[str] = []  # iterables whose close() was called, in this worker
LOCAL = gevent.local.local()


def hello(environ: Environ, start: Start) -> Iterable[bytes]:
    start("200 OK", [*PLAIN, ("Content-Length", "5")])
    return [b"hello"]


def pid(environ: Environ, start: Start) -> Iterable[bytes]:
    body = str(os.getpid()).encode()
    start("200 OK", [*PLAIN, ("Content-Length", str(len(body)))])
    return [body]


def environ_text(environ: Environ, start: Start) -> Iterable[bytes]:
    lines = [f"{key}={environ[key]!r}" for key in sorted(environ) if isinstance(environ[key], str | bool | tuple)]
    start("200 OK", PLAIN)
    return ["\n".join(lines).encode()]


def echo(environ: Environ, start: Start) -> Iterable[bytes]:
    body = environ["wsgi.input"].read()
    start("200 OK", [*PLAIN, ("Content-Length", str(len(body)))])
    return [body]


def digest(environ: Environ, start: Start) -> Iterable[bytes]:
    """Read the body in the block sizes from the query string, and respond with its length and SHA-256."""
    reads = [int(size) for size in environ["QUERY_STRING"].split(",")]
    stream = environ["wsgi.input"]
    hashed = hashlib.sha256()
    total = 0
    i = 0
    while block := stream.read(reads[i % len(reads)]):
        hashed.update(block)
        total += len(block)
        i += 1
    start("200 OK", PLAIN)
    return [f"{total} {hashed.hexdigest()}".encode()]


def lines(environ: Environ, start: Start) -> Iterable[bytes]:
    stream = environ["wsgi.input"]
    found = [stream.readline(), stream.readline(3), *stream.readlines(5), *stream]
    start("200 OK", PLAIN)
    return [repr(found).encode()]


def unread(environ: Environ, start: Start) -> Iterable[bytes]:
    start("200 OK", [*PLAIN, ("Content-Length", "6")])
    return [b"unread"]


def several(environ: Environ, start: Start) -> Iterable[bytes]:
    start("200 OK", PLAIN)
    return [b"one ", b"", b"two ", b"three"]


def generator(environ: Environ, start: Start) -> Iterator[bytes]:
    start("200 OK", PLAIN)
    for i in range(4):
        yield f"part {i}\n".encode()


def lazy(environ: Environ, start: Start) -> Iterator[bytes]:
    """Calls start_response only when iterated."""
    start("202 Accepted", [*PLAIN, ("Content-Length", "4")])
    yield b"lazy"


def writer(environ: Environ, start: Start) -> Iterable[bytes]:
    write = start("200 OK", PLAIN)
    write(b"written ")
    write(b"twice ")
    return [b"and returned"]


def empty(environ: Environ, start: Start) -> Iterable[bytes]:
    start("200 OK", [])
    return []


def no_content(environ: Environ, start: Start) -> Iterable[bytes]:
    start("204 No Content", [("Content-Length", "0")])
    return [b""]


def not_modified(environ: Environ, start: Start) -> Iterable[bytes]:
    start("304 Not Modified", [("ETag", '"x"'), ("Content-Length", "99")])
    return [b"dropped"]


def too_many(environ: Environ, start: Start) -> Iterable[bytes]:
    start("200 OK", [*PLAIN, ("Content-Length", "5")])
    return [b"hel", b"lo and more", b"still more"]


def too_few(environ: Environ, start: Start) -> Iterable[bytes]:
    start("200 OK", [*PLAIN, ("Content-Length", "50")])
    return [b"short"]


def hop_by_hop(environ: Environ, start: Start) -> Iterable[bytes]:
    fields = [
        "Connection",
        "Keep-Alive",
        "Transfer-Encoding",
        "TE",
        "Trailers",
        "Upgrade",
        "Proxy-Authenticate",
        "Server",
        "Date",
    ]
    start(
        "200 OK",
        [
            *((name, "chunked") for name in fields),
            ("X-Kept", "  spaced\t"),
            ("x-LoWeR", "as is"),
            ("Content-Length", "2"),
        ],
    )
    return [b"ok"]


def websocket_fields(environ: Environ, start: Start) -> Iterable[bytes]:
    start("200 OK", [("Connection", "Upgrade"), ("Upgrade", "websocket"), ("Content-Length", "0")])
    return []


def raises(environ: Environ, start: Start) -> Iterable[bytes]:
    raise RuntimeError("secret detail")


def raises_late(environ: Environ, start: Start) -> Iterator[bytes]:
    start("200 OK", PLAIN)
    yield b"begun"
    raise RuntimeError("secret detail")


def raises_after_start(environ: Environ, start: Start) -> Iterable[bytes]:
    start("200 OK", PLAIN)
    raise SystemExit("secret detail")


def replaced(environ: Environ, start: Start) -> Iterable[bytes]:
    import sys

    start("200 OK", [("X-First", "1")])
    try:
        raise ValueError("x")
    except ValueError:
        start("503 Service Unavailable", [("X-Second", "2"), ("Content-Length", "3")], sys.exc_info())
    return [b"two"]


def started_twice(environ: Environ, start: Start) -> Iterable[bytes]:
    start("200 OK", [])
    start("200 OK", [])
    return []


def never_started(environ: Environ, start: Start) -> Iterable[bytes]:
    return [b"x"]


def bad_field(environ: Environ, start: Start) -> Iterable[bytes]:
    name, _, value = environ["QUERY_STRING"].partition("=")
    fields: dict[str, Any] = {
        "crlf": ("X", "a\r\nSet-Cookie: b"), "name": ("X Y", "a"), "empty": ("", "a"), "bytes": ("X", b"a"),
        "wide": ("X", "\u20ac"), "nul": ("X", "a\0b"), "length": ("Content-Length", "many"), "negative": ("Content-Length", "-1"),
    }  # fmt: skip
    start(value or "200 OK", [fields[name]] if name in fields else [])
    return [b"x"]


def not_bytes(environ: Environ, start: Start) -> Iterable[Any]:
    start("200 OK", PLAIN)
    return ["text"]


def latin1(environ: Environ, start: Start) -> Iterable[bytes]:
    start("200 Très bien", [("X-Name", "caf\xe9"), ("Content-Length", "0")])
    return []


class Closing:
    """An iterable that records its close() call in CLOSED."""

    def __init__(self, name: str, blocks: Iterable[bytes]):
        self.name = name
        self.blocks = iter(blocks)

    def __iter__(self) -> Iterator[bytes]:
        return self.blocks

    def close(self) -> None:
        CLOSED.append(self.name)


def closing(environ: Environ, start: Start) -> Iterable[bytes]:
    """Stream until the client disconnects."""
    start("200 OK", PLAIN)

    def blocks() -> Iterator[bytes]:
        while True:
            yield b"x" * 65536

    return Closing(environ["QUERY_STRING"], blocks())


def closed(environ: Environ, start: Start) -> Iterable[bytes]:
    start("200 OK", PLAIN)
    return [",".join(CLOSED).encode() or b"none"]


def open_file() -> IO[bytes]:
    with tempfile.NamedTemporaryFile(prefix="fastcore-test-") as named:
        named.write(FILE_BYTES)
        named.flush()
        return open(named.name, "rb")  # noqa: PTH123


def file(environ: Environ, start: Start) -> Iterable[bytes]:
    """Send a file through wsgi.file_wrapper. The query selects the mode: length, chunked, offset, memory or short."""
    mode = environ["QUERY_STRING"]
    stream: Any = io.BytesIO(FILE_BYTES) if mode == "memory" else open_file()
    if mode == "offset":
        stream.seek(1000)
    left = len(FILE_BYTES) - stream.tell()
    start("200 OK", PLAIN if mode == "chunked" else [*PLAIN, ("Content-Length", str(100 if mode == "short" else left))])
    wrapped: Iterable[bytes] = environ["wsgi.file_wrapper"](stream, 65536)
    return wrapped


def big(environ: Environ, start: Start) -> Iterable[bytes]:
    size = int(environ["QUERY_STRING"])
    start("200 OK", [*PLAIN, ("Content-Length", str(size))])
    return [b"b" * size]


def hints(environ: Environ, start: Start) -> Iterable[bytes]:
    environ["wsgi.early_hints"]([("Link", "</style.css>; rel=preload")])
    start("200 OK", [("Content-Length", "2")])
    return [b"ok"]


def slow(environ: Environ, start: Start) -> Iterable[bytes]:
    gevent.sleep(float(environ["QUERY_STRING"] or 0.2))
    start("200 OK", [*PLAIN, ("Content-Length", "4")])
    return [b"slow"]


def blocking(environ: Environ, start: Start) -> Iterable[bytes]:
    """Block the whole worker, as computing or a C database driver does, and then echo the body."""
    gevent.monkey.get_original("time", "sleep")(float(environ["QUERY_STRING"]))
    return echo(environ, start)


def log_error(environ: Environ, start: Start) -> Iterable[bytes]:
    print("written to wsgi.errors", file=environ["wsgi.errors"], flush=True)
    start("200 OK", [("Content-Length", "0")])
    return []


def metrics(environ: Environ, start: Start) -> Iterable[bytes]:
    """Increment a counter in shared memory and respond with its value."""
    from fastcore.worker import FastcoreWorker

    counter = FastcoreWorker.metrics.counter("visits")
    counter.inc()
    start("200 OK", PLAIN)
    return [str(counter.value).encode()]


def take_over(environ: Environ, start: Start) -> Iterable[bytes]:
    """Take over the socket, echo the bytes after the request head, and then echo one read in uppercase."""
    try:
        sock, rest = environ["fastcore.take_socket"]()
    except OSError as error:
        start("400 Bad Request", PLAIN)
        return [type(error).__name__.encode()]
    with sock:
        sock.setblocking(True)
        sock.sendall(b"HTTP/1.1 101 Switching Protocols\r\n\r\n" + rest)
        sock.sendall(sock.recv(100).upper())
    return []


class Visits:
    """Counts the requests of one greenlet, and records in CLOSED when it is freed."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.count = 0

    def __del__(self) -> None:
        CLOSED.append(self.name)


def visits(environ: Environ, start: Start) -> Iterable[bytes]:
    """Respond with the number of requests that have shared this request's thread-local data."""
    if not hasattr(LOCAL, "visits"):
        LOCAL.visits = Visits(environ["QUERY_STRING"])
    LOCAL.visits.count += 1
    start("200 OK", [("Content-Length", "1")])
    return [b"%d" % LOCAL.visits.count]


def own_response(environ: Environ, start: Start) -> Any:
    """Respond through the socket."""
    environ["gunicorn.socket"].sendall(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 3\r\n\r\nown")
    return ALREADY_HANDLED


def socket_details(environ: Environ, start: Start) -> Iterable[bytes]:
    """Respond with what `gunicorn.socket` reports about the connection."""
    sock = environ["gunicorn.socket"]
    details = [environ["wsgi.url_scheme"], isinstance(sock, socket.socket | ssl.SSLSocket), sock.getpeername()[0]]
    if isinstance(sock, ssl.SSLSocket):
        details += [sock.version(), sock.cipher(), (sock.getpeercert() or {}).get("subjectAltName")]
    start("200 OK", PLAIN)
    return [repr(details).encode()]


def socket_timeout(environ: Environ, start: Start) -> Iterable[bytes]:
    """Respond with the socket's timeout while a default one is set, and with the body after setting another."""
    sock = environ["gunicorn.socket"]
    socket.setdefaulttimeout(7)
    try:
        timeout = sock.gettimeout()
    finally:
        socket.setdefaulttimeout(None)
    sock.settimeout(30)
    start("200 OK", PLAIN)
    return [repr((timeout, environ["wsgi.input"].read())).encode()]


def gzip_file(environ: Environ, start: Start) -> Iterable[bytes]:
    """Send an object whose `read` does not return the bytes of its `fileno`."""
    with tempfile.NamedTemporaryFile(prefix="fastcore-test-") as named:
        named.write(gzip.compress(b"uncompressed"))
        named.flush()
        stream = gzip.open(named.name)  # noqa: SIM115
    start("200 OK", [*PLAIN, ("Content-Length", "12")])
    wrapped: Iterable[bytes] = environ["wsgi.file_wrapper"](stream)
    return wrapped


def named_file(environ: Environ, start: Start) -> Iterable[bytes]:
    """Send the file that the query names through wsgi.file_wrapper."""
    start("200 OK", PLAIN)
    wrapped: Iterable[bytes] = environ["wsgi.file_wrapper"](Path(environ["QUERY_STRING"]).open("rb"))  # noqa: SIM115
    return wrapped


def large_head(environ: Environ, start: Start) -> Iterable[bytes]:
    """Send a header whose value has as many bytes as the query specifies."""
    start("200 OK", [("X-Large", "x" * int(environ["QUERY_STRING"])), ("Content-Length", "5")])
    return [b"hello"]


class Status(enum.StrEnum):
    """A status that is an instance of a subclass of `str`."""

    OK = "200 OK"


def enum_status(environ: Environ, start: Start) -> Iterable[bytes]:
    start(Status.OK, PLAIN)
    return []


def forks(environ: Environ, start: Start) -> Iterable[bytes]:
    """Start a process that keeps running gevent's hub, and respond with its PID."""
    child = multiprocessing.get_context("fork").Process(target=gevent.sleep, args=(20,))
    child.start()
    body = str(child.pid).encode()
    start("200 OK", [("Content-Length", str(len(body)))])
    return [body]


def cleans_up(environ: Environ, start: Start) -> Iterator[bytes]:
    """Send the head and wait. When interrupted, yield to the hub and then write to the error log."""
    start("200 OK", PLAIN)
    try:
        yield b""
        gevent.sleep(600)
    finally:
        gevent.sleep(0.01)
        print("cleaned up", file=environ["wsgi.errors"], flush=True)


def blocks_on_pipe(environ: Environ, start: Start) -> Iterator[bytes]:
    """Send the head, and then block the whole worker until the client opens the named pipe in the query."""
    start("200 OK", PLAIN)
    yield b""
    os.close(os.open(environ["QUERY_STRING"], os.O_RDONLY))


class Hello:
    """Falcon's hello world, as in the benchmark."""

    def on_get(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.content_type = "text/plain"
        resp.text = "hello, world"

    def on_post(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.data = req.bounded_stream.read()


falcon_app = falcon.App()
falcon_app.add_route("/", Hello())
falcon_app.add_route("/falcon", Hello())
validated = validator(falcon_app)
validated_echo = validator(echo)

APPS: dict[str, Callable[[Environ, Start], Iterable[bytes]]] = {
    "/" + f.__name__.replace("_text", ""): f
    for f in (
        hello, pid, environ_text, echo, digest, lines, unread, several, generator, lazy, writer, empty, no_content, not_modified,
        too_many, too_few, hop_by_hop, websocket_fields, raises, raises_late, raises_after_start, replaced, started_twice,
        never_started, bad_field, not_bytes, latin1, closing, closed, file, big, hints, slow, log_error, metrics,
        take_over, blocking, own_response, socket_details, visits, socket_timeout, gzip_file, enum_status, forks,
        cleans_up, blocks_on_pipe, named_file, large_head,
    )
}  # fmt: skip
APPS["/falcon"] = falcon_app
APPS["/validated"] = validator(lambda environ, start: echo(environ, start))


def app(environ: Environ, start: Start) -> Iterable[bytes]:
    """Dispatch by the first path segment. Unknown paths respond with a dump of the environ."""
    path = "/" + environ["PATH_INFO"].split("/")[1] if environ["PATH_INFO"].startswith("/") else ""
    return APPS.get(path, environ_text)(environ, start)
