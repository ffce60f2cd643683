"""A slow client, for tests of the `slow` policies."""

import socket
import urllib.parse
from typing import Any

from tests.realtime.support.process import Client, RealtimeProcess


class StalledClient:
    """A client with a tiny receive buffer that does not read."""

    def __init__(self, server: RealtimeProcess, channel: str, token: str = "", **request: Any):
        address = urllib.parse.urlsplit(server.url)
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sock.connect((address.hostname, address.port))
        self.client = Client(server.url, {"token": token}, sock=sock, max_queue=1)
        self.client.subscribe(channel, **request)

    def overrun(self, server: RealtimeProcess, channel: str) -> None:
        """Publish more than the socket buffers and the ring buffer can hold."""
        item = {"publish": {"channel": channel, "data": "x" * 7000}}
        for _ in range(3):
            server.call("batch", {"commands": [item] * 1000})
