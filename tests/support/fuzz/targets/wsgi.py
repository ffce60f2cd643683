"""FastcoreWorker under gunicorn, with an application that uses each part of the WSGI interface."""

import sys
from collections.abc import Iterator
from functools import partial

from tests.support.fragmenting import Pki
from tests.support.fuzz.conversation import FIN, RAW, REPEAT, SPLIT, STALL, Endpoint, connect, steps
from tests.support.fuzz.encodings import CHUNKED, CHUNKS, PROXY_HEADERS, UPGRADE, encode_http1, message, request
from tests.support.fuzz.target import Seed, Target
from tests.support.fuzz.targets.wsgi_app import PATHS
from tests.support.ports import free_ports

OPTIONS = "-k fastcore.worker.FastcoreWorker --no-control-socket --timeout 0 --access-logfile /dev/null"


class Wsgi(Target):
    def start(self) -> None:
        (port, secure) = free_ports(2)
        pki = Pki(self.directory)
        gunicorn = [sys.executable, "-m", "gunicorn", *OPTIONS.split(), "tests.support.fuzz.targets.wsgi_app:app"]
        self.launch([*gunicorn, "-b", f"127.0.0.1:{port}", "--proxy-protocol", "auto"], port)
        self.launch([*gunicorn, "-b", f"127.0.0.1:{secure}", "--certfile", str(pki.pem)], secure, pki.client())
        self.endpoints = {
            "c": Endpoint(partial(connect, port), encode_http1),
            "t": Endpoint(partial(connect, secure, pki.client()), encode_http1),
        }

    def seeds(self) -> Iterator[Seed]:
        yield steps("t", request("/echo", CHUNKED) + CHUNKS, request("/"), action=SPLIT), b"'https'"
        yield steps("t", request("/file?length"), action=STALL) + steps("T", request("/hello")), b"hello"
        yield steps("t", request("/take_over", *UPGRADE), "ping"), b"HTTP/1.1 "
        for path in PATHS:
            yield steps("c", request(path, body="a\nb"), request(path, method="HEAD")), b"HTTP/1.1 "
        for path in ("/echo", "/lines"):
            yield steps("c", request(path, CHUNKED) + CHUNKS, action=SPLIT), b"three"
            yield steps("c", request(path, CHUNKED, "Expect: 100-continue"), CHUNKS), b"100 Continue"
            yield steps("c", request(path, body="$FILL" * 8), action=STALL) + steps("c"), b"xxxx"
        for mode in ("length", "chunked", "offset", "memory", "short"):
            yield steps("c", request(f"/file?{mode}"), action=STALL) + steps("C", request("/hello")), b"hello"
        for header in PROXY_HEADERS:
            yield steps("c", header, action=RAW) + steps("c", request("/")), b"REMOTE_PORT"
        fields = (
            "Cookie: a=1",
            "Cookie: b=2",
            "X-Forwarded-Proto: https",
            "SCRIPT_NAME: /a",
            "Content-Type: a/b",
            "X_Y: 1",
        )
        yield steps("c", request("http://localhost:80/a/%C3%A9?q=1", *fields)), b"'https'"
        yield steps("c", request("*", "Connection: close", method="OPTIONS"), action=FIN), b"OPTIONS"
        yield steps("c", message("GET /generator HTTP/1.0", "Connection: keep-alive")), b"part 3"
        yield steps("c", request("/echo", CHUNKED), "not a chunk\r\n"), b" 400 "
        yield steps("c", message("POST /falcon HTTP/1.1", "Host: a", "Content-Length: 9") + "cut", action=FIN), b""
        yield steps("c", request("/hello"), action=REPEAT), b"hello"
        yield steps("c", request("/unread", CHUNKED), CHUNKS, request("/hello")), b"hello"
        yield steps("c", request("/take_over", *UPGRADE), "ping"), b"PING"
        yield steps("c", request("/", "Cookie: $FILL")), b" 431 "
