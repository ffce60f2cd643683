"""Half-closes, early responses and TLS's own messages have the same results as in cleartext."""

import contextlib
import socket
import ssl
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.gateway.support.process import Gateway
from tests.kv.support.process import KvProcess
from tests.support.fragmenting import Pki
from tests.support.http1 import Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS
from tests.tasks.support.broker_process import BrokerProcess


class Client:
    """A TLS client that can close its sending direction in either way, and go on reading."""

    def __init__(self, port: int, pki: Pki):
        self.sock = socket.socket()
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        self.sock.settimeout(SECONDS)
        self.sock.connect(("127.0.0.1", port))
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = pki.client().wrap_bio(self._incoming, self._outgoing, server_hostname="127.0.0.1")
        while self._tls.version() is None:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                self.sock.sendall(self._outgoing.read())
                self._receive()

    def _receive(self) -> None:
        assert self._incoming.write(self.sock.recv(65536)), "closed without close_notify"

    def send(self, data: bytes = b"", end: str = "") -> None:
        """Send `data`, and in the same segment the `end` of the stream: "close_notify" or "fin"."""
        self._tls.write(data)
        if end == "close_notify":
            with contextlib.suppress(ssl.SSLWantReadError):
                self._tls.unwrap()
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, end == "fin")
        self.sock.sendall(self._outgoing.read())
        if end == "fin":
            self.sock.shutdown(socket.SHUT_WR)

    def read_rest(self) -> bytes:
        received = bytearray()
        with self.sock, contextlib.suppress(ssl.SSLZeroReturnError):
            while True:
                try:
                    if not (data := self._tls.read(65536)):
                        break
                    received += data
                except ssl.SSLWantReadError:
                    self._receive()
        return bytes(received)


def serve(wire: Wire) -> None:
    while True:
        if b"POST" in wire.read_until(b"\r\n\r\n"):
            wire.send(b"HTTP/1.1 413 Content Too Large\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
            wire.sock.close()
            return
        wire.send(build_response(bytes(200_000) + b"end"))


@dataclass
class Setup:
    gateway: Gateway
    port: int
    pki: Pki


@pytest.fixture(scope="module")
def setup(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Setup]:
    directory = tmp_path_factory.mktemp("closing")
    [port] = free_ports(1)
    pki = Pki(directory)
    with contextlib.closing(RawUpstream(tls=pki.server()).serve(serve)) as upstream:
        gateway = Gateway(
            directory,
            f"tls: {pki.block(f'listen: 127.0.0.1:{port}')}\naccess_log: '-'\n"
            "routes: [{path: /, upstream: u, ignore_client_abort: true}]\n"
            f"upstreams: {{u: {{targets: [{upstream.address}], tls: {{ca_file: {pki.ca_file}}}}}}}\n",
        )
        yield Setup(gateway, port, pki)
        gateway.stop()


def test_response_of_a_tls_upstream_that_closes_during_the_upload_is_relayed(setup: Setup) -> None:
    def upload(client: Wire) -> None:
        with contextlib.suppress(OSError):
            client.send(get("/", "Content-Length: 1000000", method="POST") + bytes(1_000_000))

    for _ in range(10):
        with setup.gateway.connect() as client:
            sender = threading.Thread(target=upload, args=[client])
            sender.start()
            assert client.read_response().status == 413
            sender.join()


@pytest.mark.parametrize("end", ["close_notify", "fin"])
def test_gateway_responds_after_client_tls_half_close(setup: Setup, end: str) -> None:
    client = Client(setup.port, setup.pki)
    client.send(get("/"), end)
    assert client.read_rest().endswith(b"end")


def test_client_that_sends_close_notify_after_the_gateway_finished_still_gets_the_whole_response(setup: Setup) -> None:
    client = Client(setup.port, setup.pki)
    client.send(get("/last", "Connection: close"))
    setup.gateway.access_of("/last")
    client.send(end="close_notify")
    assert client.read_rest().endswith(b"end")


def test_kv_replies_after_client_tls_half_close(setup: Setup, tmp_path: Path) -> None:
    kv = KvProcess(tmp_path, f"tls: {setup.pki.block()}\n")
    try:
        for end in ("close_notify", "fin"):
            client = Client(kv.port, setup.pki)
            client.send(b"SET key value\r\nGET key\r\n", end)
            assert client.read_rest() == b"+OK\r\n$5\r\nvalue\r\n"
    finally:
        kv.stop()


def test_broker_replies_after_client_tls_half_close(setup: Setup, tmp_path: Path) -> None:
    broker = BrokerProcess(tmp_path / "jobs", f"tls: {setup.pki.block()}\n")
    try:
        for end in ("close_notify", "fin"):
            client = Client(broker.port, setup.pki)
            client.send(b'HELLO {"v":2}\r\nPUSH {"jid":"job-%s","jobtype":"t","args":[]}\r\n' % end.encode(), end)
            assert client.read_rest().endswith(b"\r\n+OK\r\n+OK\r\n")
    finally:
        broker.stop()
