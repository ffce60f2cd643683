"""Adapters that make redis-py use fastcore's reply parser and command packer.

    from fastcore.resp.redis import Connection
    pool = redis.ConnectionPool(connection_class=Connection, host=..., protocol=3)

With any other redis-py connection class, pass `parser_class=Parser, command_packer=Packer()`. RESP2, RESP3, pub/sub and
client tracking are supported.
"""

from typing import Any

import redis
from redis.exceptions import DataError

from fastcore._compat.redis import Parser
from fastcore.resp import pack_command

__all__ = ["Connection", "Packer", "Parser"]


class Packer:
    """A redis-py `command_packer` that serializes commands to RESP. Strings are always encoded as UTF-8."""

    def pack(self, *args: Any) -> list[bytes]:
        """Serialize a command into a list of one bytes object. Raises DataError for an unsupported argument type."""
        name = args[0]
        if isinstance(name, str):
            name = name.encode()
        if b" " in name:  # Split a two-word command name such as "CONFIG GET" into separate arguments.
            args = (*name.split(), *args[1:])
        try:
            return [pack_command(args)]
        except TypeError as error:
            raise DataError(*error.args) from None


class Connection(redis.Connection):
    """A `redis.Connection` that uses fastcore's Parser and Packer by default."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        kwargs.setdefault("parser_class", Parser)
        kwargs.setdefault("command_packer", Packer())
        super().__init__(*args, **kwargs)  # type: ignore[no-untyped-call]
