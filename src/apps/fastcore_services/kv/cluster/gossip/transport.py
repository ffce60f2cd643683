"""Sends and receives gossip messages over UDP, authenticated with the peer secret.

Messages are not encrypted; they reveal only membership and load. Replays are harmless, because outdated updates are
ignored and a response must match the sequence number of a probe in flight.
"""

import time
from collections.abc import Callable, Sequence

import gevent
from cachetools import LRUCache, TTLCache
from gevent import socket
from gevent.pool import Pool

from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.failed_logins import failed_logins
from fastcore_services.common.runtime.time_slice import TimeSlice
from fastcore_services.kv.cluster.gossip.authentication import Datagram, Greeting, sign_datagram, verify_datagram
from fastcore_services.kv.cluster.gossip.membership import Action, Address, Changed, Membership, Message, Send
from fastcore_services.kv.cluster.metadata.state import NODES_MAX
from fastcore_services.kv.cluster.resolver import RESOLVE_INTERVAL

TICK = 0.1
SECRET_MIN = 16
"""The minimum length of a secret in bytes."""
LOOKUPS_MAX = 32
"""Maximum number of concurrent DNS lookups. Beyond it, messages to a host with no known address are dropped."""


def bind_socket(host: str, port: int) -> socket.socket:
    """Return a bound UDP socket for `Gossip`, which is dual-stack if `host` is IPv6. Raises OSError."""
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
    """Runs the SWIM gossip protocol on a UDP socket, in background greenlets.

    Args:
        member: This node's protocol state machine.
        secrets: The first one signs outgoing datagrams; all are accepted on incoming ones.
        changed: Called when a member's liveness, address or load changes. It must not block.
        on_outsider: Handles correctly signed datagrams whose cluster ID differs from this node's. They are not passed
            to the state machine.
        intercept: Sees each packet first, and returns True if it belongs to another protocol on the same port.

    Raises:
        ValueError: A secret is shorter than SECRET_MIN bytes.
    """

    def __init__(
        self,
        sock: socket.socket,
        member: Membership,
        secrets: Sequence[bytes],
        changed: Callable[[Changed], None] = lambda changed: None,
        on_outsider: Callable[[Datagram, Address], None] = lambda datagram, source: None,
        intercept: Callable[[bytes], bool] = lambda packet: False,
    ):
        if any(len(secret) < SECRET_MIN for secret in secrets):
            raise ValueError(f"the gossip secret must be at least {SECRET_MIN} bytes long")
        self.member = member
        self.cluster_id = ""
        self._on_outsider = on_outsider
        self._intercept = intercept
        self.refused = 0
        """The number of datagrams that failed authentication or decoding."""
        self.unsent = 0
        """The number of messages dropped because sending or the DNS lookup failed."""
        self._socket = sock
        self._secrets = secrets
        self._changed = changed
        self._addresses: LRUCache[str, str] = LRUCache(2 * NODES_MAX)
        self._recent_lookups: TTLCache[str, None] = TTLCache(2 * NODES_MAX, RESOLVE_INTERVAL)
        self._lookups = Pool(LOOKUPS_MAX)
        self._greenlets: list[gevent.Greenlet[[], None]] = []

    def start(self) -> None:
        """Start the timer and receiver greenlets."""
        self._greenlets = [background.spawn(self._tick), background.spawn(self._receive)]

    def leave(self) -> None:
        """Announce that this member is leaving. It keeps responding to probes."""
        self._execute(self.member.leave())

    def stop(self) -> None:
        """Stop the greenlets, announce the departure and close the socket."""
        gevent.killall(self._greenlets)
        self.leave()
        self._lookups.join(timeout=1)
        self._lookups.kill()
        self._socket.close()

    def _tick(self) -> None:
        while True:
            self._execute(self.member.step(time.monotonic()))
            gevent.sleep(TICK)

    def _receive(self) -> None:
        """Handle incoming packets forever, except those that `intercept` takes for another protocol."""
        time_slice = TimeSlice()
        while True:
            time_slice.yield_if_used_up()  # Yield explicitly, because recvfrom never blocks during a packet flood.
            began = time.monotonic()
            packet, source = self._socket.recvfrom(65535)
            if not self._intercept(packet):
                self._handle_packet(packet, source[:2])  # An IPv6 address has two more fields.
            time_slice.charge(began)

    def _execute(self, actions: list[Action]) -> None:
        for action in actions:
            if isinstance(action, Send):
                self.send(action.to, action.message)
            else:
                self._changed(action)

    def send(self, to: Address, message: Message | Greeting) -> None:
        """Send a message without waiting. It may be lost."""
        # The first secret is the current one. The others are only accepted.
        packet = sign_datagram(self._secrets[0], Datagram(self.cluster_id, message))
        host, port = to
        if ip := self._addresses.get(host):
            # The last known address stays in use during a lookup, so that a DNS outage does not make peers look dead.
            self._send_packet(packet, (ip, port))
            if host not in self._recent_lookups and not self._lookups.full():
                self._lookups.spawn(self._resolve, to)
        elif self._lookups.full():
            self.unsent += 1
        else:
            self._lookups.spawn(self._resolve_and_send, packet, to)

    def _resolve_and_send(self, packet: bytes, to: Address) -> None:
        if ip := self._resolve(to):
            self._send_packet(packet, (ip, to[1]))
        else:
            self.unsent += 1

    def _handle_packet(self, packet: bytes, source: Address) -> None:
        """Authenticate a packet, and pass its message to the membership protocol if it belongs to this cluster."""
        datagram = verify_datagram(self._secrets, packet)
        if datagram is None:
            self.refused += 1
            host, _ = source
            failed_logins.record("peer_secret in gossip", host)
        elif datagram.cluster_id != self.cluster_id:
            self._on_outsider(datagram, source)
        elif not isinstance(datagram.message, Greeting):  # A greeting matters only to a node outside the cluster.
            self._execute(self.member.step(time.monotonic(), datagram.message, source))

    def _resolve(self, to: Address) -> str:
        """Look up and remember the IP address of a host. Return "" if the lookup fails."""
        host, port = to
        self._recent_lookups[host] = None  # This expiring set limits how often a host is looked up.
        flags = socket.AI_V4MAPPED if self._socket.family == socket.AF_INET6 else 0
        try:
            found = socket.getaddrinfo(host, port, self._socket.family, socket.SOCK_DGRAM, flags=flags)
        except OSError:
            return ""
        *_, socket_address = found[0]
        ip = str(socket_address[0])
        self._addresses[host] = ip
        return ip

    def _send_packet(self, packet: bytes, to: Address) -> None:
        try:
            self._socket.sendto(packet, to)
        except OSError:  # Only count the failed send: the gossip protocol tolerates lost datagrams.
            self.unsent += 1
