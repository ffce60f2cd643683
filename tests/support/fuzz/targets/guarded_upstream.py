"""An upstream that fails the gateway's fuzzer if a request for a protected path arrives without an identity."""

import contextlib
import posixpath
import re
import select
import socket
from urllib.parse import unquote

from tests.support.waiting import SECONDS

PROTECTED = re.compile(r"/app/(staff|customers|partners|empty)(/|$)", re.IGNORECASE)
"""The prefixes that gateway.yaml protects. It sends the rest of /app to the same upstream without authentication."""
FORGED = "forged"
"""The value that seeds put into the identity header, which the gateway must remove."""
RESPONSE = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 7\r\n\r\nguarded"


class GuardedUpstream:
    """A listening socket whose connections carry one request each, so that no body can be taken for a request."""

    def __init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=1024)
        self.port: int = self._listener.getsockname()[1]
        self._unverified: list[str] = []

    def serve_pending(self) -> bool:
        """Answer the requests that an idle gateway has sent, and return whether there were any."""
        has_served = False
        while select.select([self._listener], [], [], 0)[0]:
            has_served = True
            with self._listener.accept()[0] as sock, contextlib.suppress(ConnectionError):
                sock.settimeout(SECONDS)
                head = _read_head(sock)
                if head and _lacks_identity(head):
                    self._unverified.append(head)
                sock.sendall(RESPONSE)
        return has_served

    def check(self) -> None:
        """Raise AssertionError if a request for a protected path has arrived without an identity."""
        assert not self._unverified, f"a protected path was requested without an identity: {self._unverified.pop()!r}"

    def close(self) -> None:
        self._listener.close()


def _read_head(sock: socket.socket) -> str:
    """Return the head of the request, or "" if the gateway has abandoned it."""
    received = b""
    while b"\r\n\r\n" not in received:
        block = sock.recv(65536)
        if not block:
            return ""
        received += block
    return received.partition(b"\r\n\r\n")[0].decode("latin-1")


def _lacks_identity(head: str) -> bool:
    request_line, *lines = head.split("\r\n")
    target = request_line.split(" ")[1]
    path = posixpath.normpath("/" + unquote(target.partition("?")[0]).lstrip("/"))
    users = [line.removeprefix("X-User: ") for line in lines if line.startswith("X-User: ")]
    return PROTECTED.match(path) is not None and (len(users) != 1 or users == [FORGED])
