"""Probes that tell whether a local server is ready."""

import contextlib
import socket
from collections.abc import Iterator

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
    """Return whether a process takes connections from the listening socket at `address`, without sending a request."""
    with contextlib.suppress(OSError), _connect(address) as client:
        client.shutdown(socket.SHUT_WR)
        client.recv(1)
        return True
    return False


@contextlib.contextmanager
def _connect(address: Address) -> Iterator[socket.socket]:
    if address.path:
        family = socket.AF_UNIX
    elif ":" in address.host:
        family = socket.AF_INET6
    else:
        family = socket.AF_INET
    # A wildcard address is reached through loopback.
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(address.host, address.host)  # noqa: S104
    with socket.socket(family, socket.SOCK_STREAM) as client:
        client.settimeout(1)
        client.connect(address.path or (host, address.port))
        yield client
