"""The addresses that a host name stands for now."""

import ipaddress
import socket
import time

import gevent

from fastcore_client._shared.units import Address

ADDRESS_SECONDS = 1.0  # How long a pool relies on a lookup of its host name.
LOOKUP_WAIT_SECONDS = 0.25  # How long requests wait for a new lookup before they rely on the previous one.


def is_unknown_name(error: OSError) -> bool:
    """Return whether an error of getaddrinfo is the answer that the name has no address, and not the lack of one."""
    return isinstance(error, socket.gaierror) and error.errno in (socket.EAI_NONAME, socket.EAI_NODATA)


class HostAddresses:
    """Follows the addresses of a host name, so that a pool leaves a server that the name no longer stands for."""

    def __init__(self, address: Address):
        self._address = address
        self._known: set[str] | None = None
        self._lookup: gevent.Greenlet[[], None] | None = None
        self._started = time.monotonic()
        self._is_name = not _is_ip_address(address.host)

    def refresh(self) -> None:
        """Look the name up again if that is due, and wait briefly for the result."""
        if not self._is_name:
            return
        is_running = self._lookup is not None and not self._lookup.ready()
        if not is_running and time.monotonic() - self._started > ADDRESS_SECONDS:
            self._started = time.monotonic()
            self._lookup = gevent.spawn(self._look_up)
        seconds = self._started + LOOKUP_WAIT_SECONDS - time.monotonic()
        if self._lookup is not None and seconds > 0:
            self._lookup.join(seconds)

    def includes(self, peer: str) -> bool:
        """Return whether `peer` is still one of the addresses. Without an answer from the DNS, it is presumed to be."""
        return self._known is None or peer in self._known

    def add(self, peer: str) -> None:
        """Record the address of a new connection, which has resolved the name itself."""
        if self._known is not None:
            self._known.add(peer)

    def _look_up(self) -> None:
        try:
            found = socket.getaddrinfo(self._address.host, self._address.port, type=socket.SOCK_STREAM)
        except OSError as error:
            if is_unknown_name(error):  # After any other failure, the last known addresses remain.
                self._known = set()
        else:
            self._known = {str(socket_address[0]) for *_, socket_address in found}


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
