"""Leak checks for the WSGI server, run in gevent's hub."""

import logging
import socket

import gevent

from fastcore._internal.wsgi import WSGIServer
from fastcore.reactor import Reactor
from tests.support.leaks.registry import operation

REACTOR = Reactor()
REACTOR.start()


def application(environ, start_response):
    body = environ["wsgi.input"].read()
    start_response("200 OK", [("Content-Type", "text/plain"), ("Content-Length", str(len(body) + 2))])
    return [b"ok", body]


LISTENER = socket.create_server(("127.0.0.1", 0))
LISTENER.setblocking(False)
SILENT = logging.getLogger("tests.support.leaks.silent")
SILENT.disabled = True
SERVER = WSGIServer(REACTOR, application, environ={"wsgi.url_scheme": "http"}, error_log=SILENT)
SERVER.listen(LISTENER)
CLIENT = socket.create_connection(LISTENER.getsockname())
CLIENT.setblocking(False)


def round_trip(client: socket.socket, request: bytes) -> bytes:
    client.send(request)
    for _ in range(10_000):
        gevent.sleep(0)
        try:
            return client.recv(10_000)
        except BlockingIOError:
            continue
    raise AssertionError("no response")


@operation("requests on one connection", weight=10, foreign=True)
def keep_alive_requests() -> None:
    assert round_trip(CLIENT, b"GET /a?b=c HTTP/1.1\r\nHost: a\r\nX-Y: z\r\n\r\n").startswith(b"HTTP/1.1 200")
    assert b"okabc" in round_trip(CLIENT, b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc")


@operation("an invalid request on a new connection", weight=50, foreign=True)
def invalid_request() -> None:
    with socket.create_connection(LISTENER.getsockname()) as client:
        client.setblocking(False)
        assert round_trip(client, b"GET /\x00 HTTP/1.1\r\n\r\n").startswith(b"HTTP/1.1 400")
    for _ in range(10):
        gevent.sleep(0)
