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
    # Limit the number of open client sockets, so that file descriptors remain for loading the data files.
    rejecting = Pool(descriptor_share())
    while True:
        readable, _, _ = select.select(listeners, [], [])
        for listener in readable:
            try:
                client = listener.accept()[0]
                rejecting.spawn(_reject, client, b"" if tls else LOADING)
            except OSError:
                # The process has probably run out of file descriptors. Wait for some rejected connections to close.
                gevent.sleep(REQUEST_TIMEOUT)


def _reject(client: socket, reply: bytes) -> None:
    with client, contextlib.suppress(OSError):
        # Use wait_read instead of select(), which cannot handle file descriptors above 1023.
        wait_read(client.fileno(), REQUEST_TIMEOUT)
        client.recv(1 << 16, MSG_DONTWAIT)
        client.send(reply, MSG_DONTWAIT)
