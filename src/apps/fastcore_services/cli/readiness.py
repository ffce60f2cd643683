"""Probes that tell whether a local server is ready."""

import contextlib
import select
import socket
from collections.abc import Iterator
from typing import Literal

from fastcore_client._shared.units import Address


def accepts_connections(address: Address) -> bool:
    """Return whether a socket listens at `address`."""
    with contextlib.suppress(OSError), _connect(address):
        return True
    return False


def passes_readyz(address: Address) -> bool:
    """Return whether GET /readyz at `address` gets any status but 503."""
    with contextlib.suppress(OSError), _connect(address) as client, client.makefile("rb") as stream:
        client.sendall(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        response = stream.read()
        return response.startswith(b"HTTP/1.") and response[9:12] != b"503"
    return False


def has_worker(address: Address) -> bool:
    """Return whether a WorkerProbe of `address` is answered within a second."""
    with contextlib.closing(WorkerProbe(address)) as probe:
        return probe.poll(seconds=1) == "answered"


class WorkerProbe:
    """Tests whether a process takes connections from the listening socket at `address`, without sending a request.

    The kernel completes a connection by itself. Only a server that reads the end of its input closes it in return.
    """

    def __init__(self, address: Address):
        family, target = _destination(address)
        self._socket = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self._socket.connect_ex(target)  # `poll` finds any error.
        self._is_sent = False
        with contextlib.suppress(OSError):
            self._send(0)

    def close(self) -> None:
        self._socket.close()

    def poll(self, seconds: float = 0) -> Literal["pending", "answered", "failed"]:
        """Return the outcome so far, after waiting up to `seconds` for each of the connection and the answer."""
        try:
            if not self._is_sent:
                self._send(seconds)
            if not self._wait(select.POLLIN, seconds):
                return "pending"
            self._socket.recv(1)
        except OSError:
            return "failed"
        return "answered" if self._is_sent else "failed"

    def _send(self, seconds: float) -> None:
        """End the output once the connection is complete, which takes a while only if the server's backlog is full."""
        if self._wait(select.POLLOUT, seconds):
            self._socket.getpeername()  # This raises OSError if the connection has failed.
            self._socket.shutdown(socket.SHUT_WR)
            self._is_sent = True

    def _wait(self, event: int, seconds: float) -> bool:
        poller = select.poll()
        poller.register(self._socket, event)
        return bool(poller.poll(seconds * 1000))


@contextlib.contextmanager
def _connect(address: Address) -> Iterator[socket.socket]:
    family, target = _destination(address)
    with socket.socket(family, socket.SOCK_STREAM) as client:
        client.settimeout(1)
        client.connect(target)
        yield client


def _destination(address: Address) -> tuple[socket.AddressFamily, str | tuple[str, int]]:
    """Return the family of a client's socket, and the argument of its `connect`."""
    if address.path:
        return socket.AF_UNIX, address.path
    family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
    return family, (through_loopback(address).host, address.port)


def through_loopback(address: Address) -> Address:
    """Return `address`, with a wildcard host replaced by the loopback address of its family."""
    if not address.is_any:
        return address
    return Address("::1" if ":" in address.host else "127.0.0.1", address.port)
