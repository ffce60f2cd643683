"""Finds a second port at which other machines can reach the web server, and so bypass the gateway.

An application may open further ports, such as that of a metrics exporter. A port is the web server's own if it rejects
an invalid request in the same words. Such a request never reaches the application.
"""

import contextlib
import re
import socket

from fastcore_client._shared.units import Address
from fastcore_services.cli.process_group import open_files
from fastcore_services.cli.readiness import through_loopback
from fastcore_services.cli.up import tcp_table

INVALID_REQUEST = b"fastcore-checks-this-port\r\n\r\n"
DATE_HEADER = re.compile(rb"\r\ndate:[^\r]*", re.IGNORECASE)
REPLY_SECONDS = 1.0
REPLY_BYTES_MAX = 4096


def find_second_port(group: int, served: Address) -> Address | None:
    """Return a public address of the process group `group` that belongs to the same server as `served`, if any."""
    sockets = {name for name, _ in open_files(group)}
    public = [address for address, name in tcp_table.listening() if name in sockets and not address.is_loopback]
    if not public:
        return None
    rejection = _read_rejection(served)
    if rejection is None:
        return None
    return next((address for address in public if _read_rejection(address) == rejection), None)


def _read_rejection(address: Address) -> bytes | None:
    """Return the reply to an invalid request, without its date, or None if the connection is not closed in time."""
    target = through_loopback(address).host, address.port
    with contextlib.suppress(OSError), socket.create_connection(target, REPLY_SECONDS) as client:
        client.sendall(INVALID_REQUEST)
        with client.makefile("rb") as stream:
            return DATE_HEADER.sub(b"", stream.read(REPLY_BYTES_MAX))
    return None
