"""Where the other nodes are, while their names may come late and get other addresses."""

import ipaddress
from collections.abc import Mapping

from gevent import socket
from gevent.event import Event

from fastcore_services.kv.cluster.host import Host

LOOK_SECONDS = 5.0
"""Names of containers move."""


class Links:
    def __init__(self, host: Host):
        self._host = host
        self._places: dict[int, tuple[str, int]] = {}
        self._changed = Event()

    def aim(self, places: Mapping[int, tuple[str, int]]) -> None:
        """These nodes, at these names or addresses and ports, and no others."""
        if places != self._places:
            self._places, before = dict(places), self._places
            for node in before.keys() - places.keys():
                self._host.drop_peer(node)
            self._changed.set()

    def run(self) -> None:
        """For a greenlet; does not return."""
        while True:
            named = False
            for node, (host, port) in list(self._places.items()):
                named |= not _is_address(host)
                ip = _looked_up(host)
                if ip and self._places.get(node) == (host, port):  # looking it up took a while
                    self._host.peer(node, ip, port)
            self._changed.wait(LOOK_SECONDS if named else None)
            self._changed.clear()


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _looked_up(host: str) -> str:
    """Empty: not there yet; the node says that it is not connected."""
    if _is_address(host):
        return host
    try:
        return str(socket.getaddrinfo(host, None)[0][4][0])
    except OSError:
        return ""
