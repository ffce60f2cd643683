"""Resolves the host names of peers periodically, because DNS records may appear late or change."""

import ipaddress
from collections.abc import Mapping

from gevent import socket
from gevent.event import Event

from fastcore_services.kv.cluster.host import Host

RESOLVE_INTERVAL = 5.0
"""Seconds between DNS lookups. Container addresses change often."""


class PeerResolver:
    """Keeps the server's peer IP addresses up to date."""

    def __init__(self, host: Host):
        self._host = host
        self._addresses: dict[int, tuple[str, int]] = {}
        self._changed = Event()

    def set_peers(self, addresses: Mapping[int, tuple[str, int]]) -> None:
        """Replace the set of peers. `addresses` maps each node ID to its host and port."""
        if addresses != self._addresses:
            before = self._addresses
            self._addresses = dict(addresses)
            for node in before.keys() - addresses.keys():
                self._host.drop_peer(node)
            self._changed.set()

    def run(self) -> None:
        """Resolve the peers' addresses in a loop. Run this in a greenlet; it does not return."""
        while True:
            has_names = False
            for node, (host, port) in list(self._addresses.items()):
                has_names |= not _is_address(host)
                ip = _resolve(host)
                if ip and self._addresses.get(node) == (host, port):  # The peer may have changed during the lookup.
                    self._host.set_peer(node, ip, port)
            # Literal IP addresses never change, so without host names only a new set of peers needs another pass.
            self._changed.wait(RESOLVE_INTERVAL if has_names else None)
            self._changed.clear()


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _resolve(host: str) -> str:
    """Return the IP address of `host`, or "" if it cannot be resolved."""
    if _is_address(host):
        return host
    try:
        *_, socket_address = socket.getaddrinfo(host, None)[0]
    except OSError:
        return ""
    return str(socket_address[0])
