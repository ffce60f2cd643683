"""TLS with random record sizes and TCP segmentation, for clients and servers that themselves speak cleartext."""

import contextlib
import os
import random
import select
import socket
import ssl
import struct
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Self

import pytest
import trustme

from tests.support.seeds import SEED
from tests.support.waiting import SECONDS

BUFFER_BYTES = 1 << 16  # The relay stops reading from one side while this much waits for the other.
OVER_TLS = pytest.param("tls", marks=pytest.mark.full)
"""The fixture parameter that runs a module's protocol tests through a FragmentingRelay."""


class Pki:
    """A CA, and one certificate for 127.0.0.1 that serves both servers and clients."""

    def __init__(self, directory: Path):
        self._ca = trustme.CA()
        self.ca_file = directory / "ca.pem"
        self.pem = directory / "certificate-and-key.pem"
        self._ca.cert_pem.write_to_path(self.ca_file)
        self.renew()

    def renew(self) -> None:
        """Replace the certificate atomically."""
        fresh = self.pem.with_suffix(".new")
        self._ca.issue_cert("127.0.0.1", "localhost").private_key_and_cert_chain_pem.write_to_path(fresh)
        fresh.replace(self.pem)

    def block(self, extra: str = "") -> str:
        """Return a `tls` block in YAML. `extra` holds additional keys."""
        return f"{{certificate: {self.pem}, key: {self.pem}, {extra}}}"

    def client(self, *protocols: str) -> ssl.SSLContext:
        return self._context(ssl.Purpose.SERVER_AUTH, protocols)

    def server(self, *protocols: str) -> ssl.SSLContext:
        return self._context(ssl.Purpose.CLIENT_AUTH, protocols)

    def _context(self, purpose: ssl.Purpose, protocols: Sequence[str]) -> ssl.SSLContext:
        context = ssl.create_default_context(purpose, cafile=self.ca_file)
        context.load_cert_chain(self.pem)
        context.set_alpn_protocols(protocols)
        return context


def client_hello(context: ssl.SSLContext) -> bytes:
    output = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), output, server_hostname="localhost").do_handshake()
    return output.read()


class FragmentingRelay:
    """Forwards connections from `port` to the port `to`.

    With a client context it accepts cleartext and originates TLS; with a server context it terminates TLS.
    """

    def __init__(self, to: int, context: ssl.SSLContext):
        self._to = to
        self._context = context
        self._terminates = context.protocol == ssl.PROTOCOL_TLS_SERVER
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=1024)
        self.port: int = self._listener.getsockname()[1]
        self._closed = threading.Event()
        self._threads = [threading.Thread(target=self._accept, daemon=True)]
        self._threads[0].start()

    @property
    def connections(self) -> int:
        """The number of connections accepted so far."""
        return len(self._threads) - 1

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near = self._listener.accept()[0]
                rng = random.Random(f"{SEED} {len(self._threads)}")
                self._threads.append(threading.Thread(target=self._relay, args=[near, rng], daemon=True))
                self._threads[-1].start()

    def _relay(self, near: socket.socket, rng: random.Random) -> None:
        with contextlib.suppress(OSError), near, socket.socket() as far:
            far.bind((near.getpeername()[0], 0))  # The server sees the client's own loopback address.
            far.connect(("127.0.0.1", self._to))
            plain, secure = (far, near) if self._terminates else (near, far)
            connection = _Connection(plain, secure, self._context, rng)
            while not self._closed.is_set() and connection.step():
                pass

    def close(self) -> None:
        self._closed.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join(SECONDS)
        self._listener.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@contextlib.contextmanager
def fragmented(service: Any, pki: Pki | None, *protocols: str, port: int = 0) -> Iterator[None]:
    """Point `service.port` at a relay to the service's TLS port, by default the same. Without `pki`, do nothing."""
    if pki is None:
        yield
        return
    with FragmentingRelay(port or service.port, pki.client(*protocols)) as relay:
        direct = service.port
        service.port = relay.port
        try:
            yield
        finally:
            service.port = direct


class _Connection:
    """One relayed connection. It never blocks in one direction, and passes half-closes on."""

    def __init__(self, plain: socket.socket, secure: socket.socket, context: ssl.SSLContext, rng: random.Random):
        for sock in (plain, secure):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock.setblocking(False)
        self._plain = plain
        self._secure = secure
        self._rng = rng
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        server = context.protocol == ssl.PROTOCOL_TLS_SERVER
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server, None if server else "127.0.0.1")
        self._established = False
        self._truncated = True
        """True until close_notify arrives. An end of stream without it is forwarded as a TCP reset."""
        self._queues = {plain: bytearray(), secure: bytearray()}
        self._reading = {plain, secure}
        self._writing = {plain, secure}
        self._decrypt()

    def step(self) -> bool:
        """Move some bytes. Return False when both directions have ended."""
        plain = self._plain
        secure = self._secure
        poller = select.poll()
        for sock, other in ((plain, secure), (secure, plain)):
            if other not in self._reading and sock in self._writing and not self._queues[sock]:
                if sock is plain and self._truncated:
                    plain.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    return False
                self._writing.remove(sock)
                with contextlib.suppress(OSError):
                    sock.shutdown(socket.SHUT_WR)
            reads = sock in self._reading and len(self._queues[other]) < BUFFER_BYTES
            reads = reads and (self._established or sock is secure)
            if events := reads * select.POLLIN | bool(self._queues[sock]) * select.POLLOUT:
                poller.register(sock, events)
        if not self._writing:
            return False
        for fd, events in poller.poll(100):
            sock = plain if fd == plain.fileno() else secure
            if events & ~select.POLLIN and self._queues[sock]:
                self._send(sock)
            if events & ~select.POLLOUT and sock in self._reading:
                self._receive(sock)
        return self._established or secure in self._reading

    def _size(self, available: int) -> int:
        """Return a size that is often tiny, but large enough on average for long transfers to finish."""
        return self._rng.randint(1, self._rng.choice((5, 100, 1500, available, available)))

    def _send(self, sock: socket.socket) -> None:
        queue = self._queues[sock]
        try:
            del queue[: sock.send(queue[: self._size(len(queue))] if sock is self._secure else queue)]
        except BlockingIOError:
            return
        except OSError:  # What the peer sent before it closed must still be passed on.
            queue.clear()
        if sock is self._secure and queue:  # Vary whether the peer sees segments separately or together.
            self._rng.choice((os.sched_yield, os.getpid, os.getpid, lambda: time.sleep(1e-5)))()

    def _receive(self, sock: socket.socket) -> None:
        try:
            data = sock.recv(BUFFER_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._reading.discard(sock)
        if sock is self._secure:
            self._incoming.write(data)
            self._decrypt()
            return
        if not data:
            with contextlib.suppress(ssl.SSLError):
                self._tls.unwrap()  # Sends close_notify.
        largest = len(data) // self._rng.choice((1, 4, 20)) + 1  # Often a burst of small records.
        while data:
            data = data[self._tls.write(data[: self._size(largest)]) :]
        self._queues[self._secure] += self._outgoing.read()

    def _decrypt(self) -> None:
        with contextlib.suppress(ssl.SSLWantReadError):
            if not self._established:
                self._tls.do_handshake()
                self._established = True
            with contextlib.suppress(ssl.SSLZeroReturnError):
                while data := self._tls.read(BUFFER_BYTES):
                    self._queues[self._plain] += data
            self._truncated = False
            self._reading.discard(self._secure)
        self._queues[self._secure] += self._outgoing.read()
