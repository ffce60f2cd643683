"""Carries the messages of membership.py by UDP, sealed with the cluster's secret (sealing.py).

They are not encrypted: they say who is there and how busy. One that somebody repeats does no harm: rumours are only
believed while they are the latest, and answers have the number of a ping under way.
"""

import time
from collections.abc import Callable, Sequence

import gevent
from gevent import socket
from gevent.pool import Pool

from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.time_slice import TimeSlice
from fastcore_services.kv.cluster.gossip.authentication import Datagram, Greeting, seal, unseal
from fastcore_services.kv.cluster.gossip.membership import Action, Address, Changed, Membership, Message, Send
from fastcore_services.kv.cluster.metadata.state import NODES_MAX

TICK = 0.1
SECRET_MIN = 16
"""Bytes."""
LOOKUPS_MAX = 32
"""Names looked up at the same time; beyond it messages are lost."""
LOOKUP_VALID = 60.0
"""Seconds: names of containers move."""


def bound(host: str, port: int) -> socket.socket:
    """A socket for `Gossip`, of IPv6 when the address is. Raises OSError."""
    family, kind, protocol, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)[0]
    sock = socket.socket(family, kind, protocol)
    try:
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        sock.bind(address)
    except OSError:
        sock.close()
        raise
    return sock


class Gossip:
    """Runs a member, in greenlets of its own.

    secrets: The first one signs outgoing datagrams; all are accepted on incoming ones.
    changed: called with what is newly believed of a member; it must not wait. ValueError: the secret is too short.
    on_outsider: Called with each authentic datagram that has another cluster ID. `member` never sees those.
    """

    def __init__(
        self,
        sock: socket.socket,
        member: Membership,
        secrets: Sequence[bytes],
        changed: Callable[[Changed], None] = lambda changed: None,
        on_outsider: Callable[[Datagram, Address], None] = lambda datagram, source: None,
    ):
        if any(len(secret) < SECRET_MIN for secret in secrets):
            raise ValueError(f"a secret of at least {SECRET_MIN} bytes")
        self.member, self.cluster_id = member, ""
        self._on_outsider = on_outsider
        self.refused = 0
        """Datagrams of another secret, or that cannot be read."""
        self.unsent = 0
        """Messages that the system did not take, or whose receiver's name is not known."""
        self._socket, self._secrets, self._changed = sock, secrets, changed
        self._places: dict[str, tuple[str, float]] = {}
        self._lookups = Pool(LOOKUPS_MAX)
        self._greenlets: list[gevent.Greenlet[[], None]] = []

    def start(self) -> None:
        self._greenlets = [background.spawn(self._tick), background.spawn(self._receive)]

    def leave(self) -> None:
        """Tells that this member goes. It still answers."""
        self._do(self.member.leave())

    def stop(self) -> None:
        """Takes its leave, and closes the socket."""
        gevent.killall(self._greenlets)
        self.leave()
        self._lookups.join(timeout=1)
        self._lookups.kill()
        self._socket.close()

    def _tick(self) -> None:
        while True:
            self._do(self.member.step(time.monotonic()))
            gevent.sleep(TICK)

    def _receive(self) -> None:
        time_slice = TimeSlice()
        while True:
            time_slice.yield_if_used_up()  # Under a flood, recvfrom never has to wait.
            began = time.monotonic()
            packet, source = self._socket.recvfrom(65535)
            datagram = unseal(self._secrets, packet)
            if datagram is None:
                self.refused += 1
            elif datagram.cluster_id != self.cluster_id:
                self._on_outsider(datagram, source[:2])
            elif not isinstance(datagram.message, Greeting):
                self._do(self.member.step(time.monotonic(), datagram.message, source[:2]))
            time_slice.charge(began)

    def _do(self, actions: list[Action]) -> None:
        for action in actions:
            if isinstance(action, Send):
                self.send(action.to, action.message)
            else:
                self._changed(action)

    def send(self, to: Address, message: Message | Greeting) -> None:
        """Send a message without waiting. It may be lost."""
        packet = seal(self._secrets[0], Datagram(self.cluster_id, message))
        place, until = self._places.get(to[0], ("", 0.0))
        if time.monotonic() < until:
            self._put(packet, (place, to[1]))
        elif self._lookups.full():
            self.unsent += 1
        else:
            self._lookups.spawn(self._look_up_and_send, packet, to)

    def _look_up_and_send(self, packet: bytes, to: Address) -> None:
        flags = socket.AI_V4MAPPED if self._socket.family == socket.AF_INET6 else 0
        try:
            found = socket.getaddrinfo(*to, self._socket.family, socket.SOCK_DGRAM, flags=flags)
        except OSError:
            self.unsent += 1
            return
        if len(self._places) >= 2 * NODES_MAX:
            self._places.clear()
        place = str(found[0][4][0])
        self._places[to[0]] = (place, time.monotonic() + LOOKUP_VALID)
        self._put(packet, (place, to[1]))

    def _put(self, packet: bytes, to: Address) -> None:
        try:
            self._socket.sendto(packet, to)
        except OSError:  # no way there just now: as lost as any datagram may be
            self.unsent += 1
