"""A client that leaves after any byte of a valid conversation ends only its own connection.

cext/test/http/test_http_cuts.c also ends conversations by timeout and by shutdown, under sanitizers.
"""

import contextlib
import socket
import ssl
import struct
from collections.abc import Callable
from functools import partial
from pathlib import Path

import hpack
import pytest

from tests.support.fragmenting import Pki
from tests.support.gateway import http2_frames as h2
from tests.support.http1 import get
from tests.support.limited_service import LimitedService
from tests.support.ports import free_ports
from tests.support.realtime.process import OPEN
from tests.support.toolkit.gunicorn_server import Client, Gunicorn, body_of
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS

CONCURRENT = 16
HOST = "Host: 127.0.0.1"
HTTP1 = (
    get("/livez", HOST)
    + get("/echo", HOST, "Content-Length: 2", "Expect: 100-continue", method="POST")
    + b"{}"
    + get("/echo", HOST, "Transfer-Encoding: chunked", method="POST")
    + b"2\r\n{}\r\n0\r\nX-Sum: 1\r\n\r\n"
)
HTTP2 = (
    h2.PREFACE
    + h2.Client.bytes_of(h2.SETTINGS, 0, 0)
    + h2.Client.bytes_of(h2.HEADERS, 0, 1, hpack.Encoder().encode(h2.request("/echo", method="POST")))
    + h2.Client.bytes_of(h2.CONTINUATION, h2.END_HEADERS, 1)
    + h2.Client.bytes_of(h2.DATA, h2.END_STREAM, 1, b"{}")
)
UPGRADE = "Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", f"Sec-WebSocket-Key: {'A' * 22}=="
WEBSOCKET = get("/connection/websocket", HOST, *UPGRADE) + b'\x81\x95\0\0\0\0{"id":1,"connect":{}}'
RESP = b"MULTI\r\n*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\nEXEC\r\nBLPOP list 0\r\n"
FAKTORY = b'HELLO {"v":2}\r\nPUSH {"jid":"12345678","jobtype":"add","args":[1]}\r\nFETCH empty\r\n'
# These leave network data in recycled buffers of each size, where uninitialized state would otherwise be zero.
LONG_HEADS = [b"GET / HTTP/1.1\r\nCookie: " + b"c" * size for size in (3900, 7000, 20_000)]


def cut_everywhere(
    port: int, conversation: bytes, worker_pid: Callable[[], object], tls: ssl.SSLContext | None = None
) -> None:
    """Send each prefix of `conversation`, and end it by FIN and by reset.

    `worker_pid` makes a request to the server, and returns the PID of its worker.
    """
    worker = worker_pid()
    prefixes = [conversation[:size] for size in range(len(conversation) + 1)]
    for resets in (False, True):
        for start in range(0, len(prefixes), CONCURRENT):
            with contextlib.ExitStack() as stack:
                for prefix in prefixes[start : start + CONCURRENT] + (LONG_HEADS if conversation is HTTP1 else []):
                    sock = stack.enter_context(socket.create_connection(("127.0.0.1", port), SECONDS))
                    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    if tls:
                        sock = stack.enter_context(tls.wrap_socket(sock, server_hostname="127.0.0.1"))
                    sock.sendall(prefix)
                    if resets:
                        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    else:
                        sock.shutdown(socket.SHUT_WR)
                # The worker reads the prefixes during this round trip, before the connections are closed.
                assert worker_pid() == worker
    assert worker_pid() == worker


def responding_workers(service: LimitedService) -> set[int]:
    service.get("/livez")
    return service.workers()


def client_hello(context: ssl.SSLContext) -> bytes:
    output = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), output, server_hostname="localhost").do_handshake()
    return output.read()


def test_gateway_survives_clients_that_leave_at_any_byte(tmp_path: Path) -> None:
    pki, [secure] = Pki(tmp_path), free_ports(1)
    with contextlib.closing(RawUpstream().serve()) as upstream:
        settings = (
            f"workers: 1\ntls: {pki.block(f'listen: 127.0.0.1:{secure}')}\n"
            f"upstreams: {{u: {{targets: ['{upstream.address}']}}}}\nroutes: [{{path: /, upstream: u}}]"
        )
        gateway = LimitedService("gateway", tmp_path, settings, prefix=())
        try:
            for port, conversation, tls in (
                (gateway.port, HTTP1, None),
                (gateway.port, HTTP2, None),
                (secure, client_hello(pki.client()), None),
                (secure, HTTP1, pki.client()),
                (secure, HTTP2, pki.client("h2")),
                (gateway.control, HTTP1, None),
            ):
                cut_everywhere(port, conversation, partial(responding_workers, gateway), tls)
        finally:
            gateway.stop()


@pytest.mark.parametrize(
    ("name", "conversations"), [("realtime", [HTTP1, WEBSOCKET]), ("kv", [RESP]), ("tasks", [FAKTORY])]
)
def test_service_survives_clients_that_leave_at_any_byte(tmp_path: Path, name: str, conversations: list[bytes]) -> None:
    settings = f"{OPEN}workers: 1" if name == "realtime" else f"data: {tmp_path}/data"
    service = LimitedService(name, tmp_path, settings, prefix=())
    try:
        for port, conversation in (*((service.port, each) for each in conversations), (service.control, HTTP1)):
            cut_everywhere(port, conversation, partial(responding_workers, service))
    finally:
        service.stop()


def test_wsgi_worker_survives_clients_that_leave_at_any_byte() -> None:
    with Gunicorn("tests.support.toolkit.wsgi_apps:app") as server:

        def worker_pid() -> int:
            with Client(server.address) as client:
                return int(body_of(client.get("/pid")))

        cut_everywhere(int(server.address[1]), HTTP1, worker_pid)
