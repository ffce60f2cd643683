"""A RESP client with which the control plane runs administrative commands on its own node.

It bypasses ACLs, so it must never run a command that a caller has chosen; `data_api.session` does that.
"""

from typing import Any

import gevent
from gevent import socket

from fastcore.resp import Reader, ReplyError, pack_many
from fastcore_services.kv.control.state import ServiceState

TIMEOUT = 5.0
READ_BYTES = 65536
NAME = "control-plane"
"""The name of this connection in CLIENT LIST."""


class LocalCommandError(Exception):
    """The local node did not respond, or returned an error."""


def execute(service: ServiceState, *command: str | bytes | int, timeout: float = TIMEOUT) -> Any:
    """Run a command on a new connection and return the reply, with strings decoded. Raises LocalCommandError."""
    if service.node is None or service.draining:
        raise LocalCommandError("cannot run the command while the node is starting or shutting down")
    setup_commands: list[tuple[str | bytes | int, ...]] = [("CLIENT", "SETNAME", NAME)]
    reader = Reader(encoding="utf-8", errors="replace")
    reply: Any = False
    try:
        # Connect through a socket pair, which needs neither a TLS client certificate nor an ACL user.
        connection, server_side = socket.socketpair()
        with gevent.Timeout(timeout), connection, server_side:
            service.node.add_client(server_side)
            connection.sendall(pack_many([*setup_commands, command]))
            for _ in (*setup_commands, command):  # Only the last reply is kept.
                while (reply := reader.gets()) is False:  # False means that the reply is incomplete.
                    data = connection.recv(READ_BYTES)
                    if not data:
                        raise LocalCommandError("the local node closed the connection before replying to the command")
                    reader.feed(data)
    except (OSError, gevent.Timeout) as error:
        raise LocalCommandError(f"the node did not respond: {error}") from None
    if isinstance(reply, ReplyError):
        raise LocalCommandError(str(reply))
    return reply
