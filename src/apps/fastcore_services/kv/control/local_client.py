"""A RESP client with which the control plane runs administrative commands on its own node."""

from typing import Any

import gevent
from gevent import socket

from fastcore.resp import Reader, ReplyError, pack_many
from fastcore_services.kv.config import Kv

TIMEOUT = 5.0
READ_BYTES = 65536
NAME = "control-plane"
"""The name of this connection in CLIENT LIST."""


class LocalCommandError(Exception):
    """The local node did not respond, or returned an error."""


def execute(settings: Kv, *command: str | int) -> Any:
    """Run a command on a new connection and return the reply, with strings decoded. Raises LocalCommandError."""
    secret = settings.password.get_secret_value() if settings.password else None
    commands: list[tuple[str | int, ...]] = [("AUTH", secret)] if secret else []
    commands.append(("CLIENT", "SETNAME", NAME))
    reader = Reader(encoding="utf-8", errors="replace")
    reply: Any = False
    try:
        with gevent.Timeout(TIMEOUT), _connect(settings) as node:
            node.sendall(pack_many([*commands, command]))
            for _ in (*commands, command):
                while (reply := reader.gets()) is False:
                    if not (data := node.recv(READ_BYTES)):
                        raise LocalCommandError("the node has closed the connection")
                    reader.feed(data)
    except (OSError, gevent.Timeout) as error:
        raise LocalCommandError(f"the node did not respond: {error}") from None
    if isinstance(reply, ReplyError):
        raise LocalCommandError(str(reply))
    return reply


def _connect(settings: Kv) -> "socket.socket":
    address = settings.listen[0]
    if address.path:
        node = socket.socket(socket.AF_UNIX)
        node.connect(address.path)
        return node
    host = address.host
    if address.is_any:
        host = "::1" if ":" in host else "127.0.0.1"
    return socket.create_connection((host, address.port))
