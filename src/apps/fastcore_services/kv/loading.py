"""A node of a cluster while it reads its keys back.

Its port listens all the while. Clients who come to it would wait there for seconds, when others have long taken its
place: so they are told what Redis tells them, and go to those.
"""

import contextlib
from collections.abc import Sequence
from socket import MSG_DONTWAIT, socket

import gevent
from gevent import select
from gevent.pool import Pool
from gevent.socket import wait_read

from fastcore.reactor import descriptor_share

LOADING = b"-LOADING this node reads its keys back: others answer for them meanwhile\r\n"
PATIENCE = 0.5
"""Seconds in which a node with few keys has them, and nobody need hear an error."""
FIRST_WORD = 0.1
"""Seconds for a client's request to come: closed before that, he would hear a reset instead of the answer."""


def send_clients_away(listeners: Sequence[socket], tls: bool) -> None:
    """Until its greenlet is killed. Who expects TLS is closed without a word."""
    gevent.sleep(PATIENCE)
    rejecting = Pool(descriptor_share())  # Loading the keys needs file descriptors too.
    while True:
        for listener in select.select(listeners, [], [])[0]:
            try:
                rejecting.spawn(_send_away, listener.accept()[0], b"" if tls else LOADING)
            except OSError:  # no descriptors are left, until some have been sent away
                gevent.sleep(FIRST_WORD)


def _send_away(client: socket, answer: bytes) -> None:
    with client, contextlib.suppress(OSError):
        wait_read(client.fileno(), FIRST_WORD)  # select() cannot wait for a descriptor above 1023.
        client.recv(1 << 16, MSG_DONTWAIT)
        client.send(answer, MSG_DONTWAIT)
