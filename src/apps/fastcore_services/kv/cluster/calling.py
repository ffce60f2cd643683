"""Knocks at a cluster from outside: is somebody there, and is this its secret?"""

import secrets
import socket

from fastcore_services.kv.cluster.membership import Ack, Address, Ping
from fastcore_services.kv.cluster.rumours import Rumour
from fastcore_services.kv.cluster.sealing import seal, unseal

ATTEMPTS = 5
ANSWER_SECONDS = 0.6


def call(place: Address, secret: bytes) -> tuple[list[Rumour], str]:
    """Members whom the node there knows, and this machine's own address on the way to it. Blocks. Raises OSError, also
    when nobody answers: one who has another secret does not."""
    family, kind, protocol, _, address = socket.getaddrinfo(*place, type=socket.SOCK_DGRAM)[0]
    number = secrets.randbits(32)
    with socket.socket(family, kind, protocol) as sock:
        sock.settimeout(ANSWER_SECONDS)
        sock.connect(address)
        for _ in range(ATTEMPTS):
            sock.send(seal(secret, Ping(0, number, [], 0)))
            try:
                answer = unseal(secret, sock.recv(65535))
            except TimeoutError:
                continue
            if isinstance(answer, Ack) and answer.number == number:
                return answer.rumours, str(sock.getsockname()[0])
    raise TimeoutError("no answer")
