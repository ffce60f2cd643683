"""Probes a node's gossip port, to check that it is reachable and has the same peer secret."""

import socket

from fastcore_services.kv.cluster.gossip.authentication import Datagram, Greeting, sign_datagram, verify_datagram
from fastcore_services.kv.cluster.gossip.membership import Address, Ping

ATTEMPTS = 5
RESPONSE_TIMEOUT = 0.6


def probe_node(target: Address, secret: bytes) -> tuple[Greeting | None, str]:
    """Ping the gossip port at `target`, and return (its greeting, local IP address used to reach it).

    The greeting is None if the target node has no cluster yet.

    Raises:
        OSError: There was no response. A node with a different peer secret does not respond.
    """
    family, kind, protocol, _, address = socket.getaddrinfo(*target, type=socket.SOCK_DGRAM)[0]
    with socket.socket(family, kind, protocol) as sock:
        sock.settimeout(RESPONSE_TIMEOUT)
        sock.connect(address)
        for _ in range(ATTEMPTS):
            # Without a cluster ID, the ping makes a cluster member respond with a greeting.
            ping = Ping(sender=0, number=0, updates=[], to=0)
            sock.send(sign_datagram(secret, Datagram(cluster_id="", message=ping)))
            try:
                response = verify_datagram([secret], sock.recv(65535))
            except TimeoutError:
                continue
            if response:
                greeting = response.message if isinstance(response.message, Greeting) else None
                return greeting, str(sock.getsockname()[0])
    raise TimeoutError("the node did not respond to the gossip probe")
