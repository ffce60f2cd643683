"""Rejects clients while a cluster node loads its data.

The port is already listening, so clients would otherwise wait for seconds although other nodes lead the groups by then.
They receive a LOADING error, as from Redis, and can retry on another node.
"""

import contextlib
from collections.abc import Sequence
from socket import MSG_DONTWAIT, socket

import gevent
from gevent import select
from gevent.pool import Pool
from gevent.socket import wait_read

from fastcore.reactor import descriptor_share

LOADING = b"-LOADING this node is loading its data; try another node\r\n"
GRACE_PERIOD = 0.5
"""Seconds before rejections start, so that clients of a node that loads quickly see no error."""
REQUEST_TIMEOUT = 0.1
"""Seconds to wait for a client's request. Closing earlier would send it a TCP reset instead of the error."""


def reject_clients(listeners: Sequence[socket], tls: bool) -> None:
    """Reject new clients while the node loads its data. Runs until the greenlet is killed.

    If `tls` is true, connections are closed without an error reply.
    """
    gevent.sleep(GRACE_PERIOD)
    rejecting = Pool(descriptor_share())  # Loading the keys needs file descriptors too.
    while True:
        for listener in select.select(listeners, [], [])[0]:
            try:
                rejecting.spawn(_reject, listener.accept()[0], b"" if tls else LOADING)
            except OSError:  # File descriptors are exhausted until some rejected clients have been closed.
                gevent.sleep(REQUEST_TIMEOUT)


def _reject(client: socket, reply: bytes) -> None:
    with client, contextlib.suppress(OSError):
        wait_read(client.fileno(), REQUEST_TIMEOUT)  # select() cannot wait for a descriptor above 1023.
        client.recv(1 << 16, MSG_DONTWAIT)
        client.send(reply, MSG_DONTWAIT)
