"""Connects to the control plane of an instance that the `console` setting lists."""

import ipaddress
import socket
import ssl
from typing import Any

import gevent

from fastcore_client._shared.units import Address
from fastcore_services.common.clients.http import Connection
from fastcore_services.common.config.console import Instance
from fastcore_services.common.runtime.threads import in_thread


class InstanceConnector:
    """Opens connections to one instance. Requests on them must have `host_header` as their Host."""

    def __init__(self, instance: Instance):
        self._instance = instance
        self._address = instance.address
        self.host_header = "localhost" if self._address.path else str(self._address)
        self._is_numeric = _is_ip_address(self._address.host)
        self._tls: ssl.SSLContext | None = None
        self._lookup: gevent.Greenlet[..., Any] | None = None

    def connect(self, seconds: float) -> Connection:
        """Connect to the instance, or raise OSError. If its name has several IP addresses, try each in turn."""
        if self._address.path:
            return Connection(self._address, seconds)
        if self._instance.uses_tls and self._tls is None:
            self._tls = in_thread(lambda: ssl.create_default_context(cafile=self._instance.ca_file))
        if self._is_numeric:
            return Connection(self._address, seconds, self._tls, self._address.host)
        # A timeout does not stop a DNS lookup. Requests share one, so that they cannot fill the worker's thread pool.
        if self._lookup is None or self._lookup.ready():
            self._lookup = gevent.spawn(_resolve, self._address)
        addresses: list[Address] | OSError = self._lookup.get()
        if isinstance(addresses, OSError):
            raise addresses
        # The last address is tried outside the loop, so that its error reaches the caller.
        for address in addresses[:-1]:
            try:
                return Connection(address, seconds, self._tls, self._address.host)
            except ssl.SSLError:  # The instance was reached, so another address would not help.
                raise
            except OSError:
                continue
        return Connection(addresses[-1], seconds, self._tls, self._address.host)


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _resolve(address: Address) -> list[Address] | OSError:
    """Return the IP addresses of `address`. An error is returned, because gevent would print a raised one."""
    try:
        found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    except OSError as error:
        return error
    return [Address(str(socket_address[0]), address.port) for *_, socket_address in found]
