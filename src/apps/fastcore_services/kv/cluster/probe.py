"""Knocks at a cluster from outside: is somebody there, and is this its secret?"""

import socket

from fastcore_services.kv.cluster.gossip.authentication import Datagram, Greeting, seal, unseal
from fastcore_services.kv.cluster.gossip.membership import Address, Ping

ATTEMPTS = 5
ANSWER_SECONDS = 0.6


def call(place: Address, secret: bytes) -> tuple[int, str]:
    """Return how many nodes are up in the cluster of the node at `place`, and this machine's address on the way there.

    The number is 0 if that node has no cluster yet.

    Raises:
        OSError: There was no response. A node with another secret does not respond.
    """
    family, kind, protocol, _, address = socket.getaddrinfo(*place, type=socket.SOCK_DGRAM)[0]
    with socket.socket(family, kind, protocol) as sock:
        sock.settimeout(ANSWER_SECONDS)
        sock.connect(address)
        for _ in range(ATTEMPTS):
            sock.send(seal(secret, Datagram("", Ping(0, 0, [], 0))))
            try:
                answer = unseal([secret], sock.recv(65535))
            except TimeoutError:
                continue
            if answer:
                members_up = answer.message.members_up if isinstance(answer.message, Greeting) else 0
                return members_up, str(sock.getsockname()[0])
    raise TimeoutError("no answer")
