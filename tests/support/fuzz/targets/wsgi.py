"""FastcoreWorker under gunicorn, with an application that uses each part of the WSGI interface."""

import sys
from collections.abc import Iterator
from functools import partial

from tests.support.fuzz.conversation import FIN, RAW, REPEAT, SPLIT, STALL, Endpoint, connect, steps
from tests.support.fuzz.encodings import CHUNKED, CHUNKS, PROXY_HEADERS, UPGRADE, encode_http1, message, request
from tests.support.fuzz.target import Seed, Target
from tests.support.fuzz.targets.wsgi_app import PATHS
from tests.support.ports import free_ports


class Wsgi(Target):
    def start(self) -> None:
        [port] = free_ports(1)
        options = f"-k fastcore.worker.FastcoreWorker -b 127.0.0.1:{port} --no-control-socket --timeout 0"
        options += " --proxy-protocol auto --access-logfile /dev/null tests.support.fuzz.targets.wsgi_app:app"
        self.launch([sys.executable, "-m", "gunicorn", *options.split()], port)
        self.endpoints = {"c": Endpoint(partial(connect, port), encode_http1)}

    def seeds(self) -> Iterator[Seed]:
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
        yield steps("c", request("/hello"), action=REPEAT), b"hello"
        yield steps("c", request("/unread", CHUNKED), CHUNKS, request("/hello")), b"hello"
        yield steps("c", request("/take_over", *UPGRADE), "ping"), b"PING"
        yield steps("c", request("/", "Cookie: $FILL")), b" 431 "
