"""Resolves the host names of targets periodically and after failures, in one greenlet per upstream.

A failed lookup keeps the previous addresses. Until the first lookup succeeds, the upstream has no endpoints and its
routes respond with 503.
"""

import logging
import random
import socket
from collections.abc import Callable, Mapping

import gevent
import gevent.event

from fastcore._internal.proxy import Endpoint
from fastcore_client._shared.units import Address
from fastcore_services.common.runtime import background
from fastcore_services.gateway.config.model import Upstream

log = logging.getLogger("fastcore.gateway")

FIRST_RETRY_SECONDS = 0.5
MAX_RETRY_SECONDS = 10.0


def is_numeric(address: Address) -> bool:
    """Return whether `address` is an IP address or a Unix socket, and so needs no DNS lookup."""
    if address.path:
        return True
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            socket.inet_pton(family, address.host)
        except OSError:
            continue
        return True
    return False


def resolve(address: Address) -> list[tuple[str, int]]:
    """Resolve a host name to sorted (IP, port) pairs, blocking only the greenlet. Raises OSError on failure."""
    entries = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    return sorted({(str(entry[4][0]), int(entry[4][1])) for entry in entries})


class Resolver:
    """Keeps one upstream's endpoints up to date with DNS.

    Args:
        apply: Called with the list of endpoints whenever it changes.
        known: Addresses already found by the resolver that this one replaces.
    """

    def __init__(
        self,
        name: str,
        upstream: Upstream,
        apply: Callable[[list[Endpoint]], None],
        known: Mapping[Address, list[tuple[str, int]]] | None = None,
    ):
        self.name = name
        self.errors: dict[str, str] = {}
        self.settled = gevent.event.Event()
        """Set once a lookup has been attempted for every host name."""
        self._upstream = upstream
        self._dns_addresses = [target.address for target in upstream.targets if not is_numeric(target.address)]
        self._apply = apply
        self._replaces = known is not None
        self.known: dict[Address, list[tuple[str, int]]] = dict(known or {})
        self.names: frozenset[str] | None = None
        """The names of the endpoints, or None before the first lookups have finished."""
        self._current: list[Endpoint] | None = None
        self._wanted = gevent.event.Event()
        self._greenlet: gevent.Greenlet[[], None] | None = None

    def start(self) -> None:
        """Pass the already known endpoints to the `apply` callback, and start the DNS lookups in the background.

        If this resolver replaces another, the old endpoints stay in use until the new names have been looked up.
        """
        if not self.unresolved:
            self.settled.set()
        if self.settled.is_set() or not self._replaces:
            self._publish()
        if self._dns_addresses:
            self._greenlet = background.spawn(self._run)

    def stop(self) -> None:
        if self._greenlet is not None:
            self._greenlet.kill(block=False)

    def refresh(self) -> None:
        """Look up the host names now, unless lookups are failing and already being retried."""
        self._wanted.set()

    @property
    def unresolved(self) -> list[str]:
        """The targets whose host names have not yet been resolved successfully."""
        return [str(address) for address in self._dns_addresses if address not in self.known]

    def _run(self) -> None:
        retry = FIRST_RETRY_SECONDS
        while True:
            self._wanted.clear()
            if self._look_up():
                retry = FIRST_RETRY_SECONDS
                # Jitter keeps workers and upstreams from querying the DNS server simultaneously.
                self._wanted.wait(self._upstream.resolve_interval / 1000 * random.uniform(0.9, 1.1) or None)  # noqa: S311
            else:
                gevent.sleep(retry)
                retry = min(retry * 2, MAX_RETRY_SECONDS)

    def _look_up(self) -> bool:
        for address in self._dns_addresses:
            name = str(address)
            try:
                self.known[address] = resolve(address)
            except OSError as error:
                reason = error.strerror or str(error)
                if self.errors.get(name) != reason:
                    log.warning("upstream %s: cannot resolve %s: %s", self.name, name, reason)
                self.errors[name] = reason
            else:
                self.errors.pop(name, None)
        self.settled.set()
        self._publish()
        return not self.errors

    def _publish(self) -> None:
        endpoints: dict[tuple[str, int] | str, Endpoint] = {}
        for target in self._upstream.targets:
            address = target.address
            socket_addresses: list[tuple[str, int] | str]
            if address.path:
                socket_addresses = [address.path]
            elif is_numeric(address):
                socket_addresses = [(address.host, address.port)]
            else:
                socket_addresses = list(self.known.get(address, ()))
            for socket_address in socket_addresses:
                host = "" if address.path else str(address)
                endpoints.setdefault(socket_address, Endpoint(socket_address, weight=target.weight, host=host))
        current = list(endpoints.values())
        if current != self._current:
            self._apply(current)
            self._current = current
        if self.settled.is_set():
            self.names = frozenset(endpoint.name() for endpoint in current)
