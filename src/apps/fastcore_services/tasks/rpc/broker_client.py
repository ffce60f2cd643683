"""The broker client for unary calls: one shared connection, and a pool of connections for blocking requests."""

import asyncio
from typing import TypeVar

import msgspec

from fastcore_services.tasks.rpc.connection import BrokerConnection, BrokerEndpoint, connect
from fastcore_services.tasks.rpc.errors import CallError
from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.reconnect import ReconnectingConnection

# Maximum number of broker connections that are blocked waiting for a job to end. Further callers wait their turn.
WAITERS_MAX = 1000
WAIT_SECONDS = 2.0  # Maximum number of seconds for which the broker's TRACK WAIT command waits for a job to end.

T = TypeVar("T")


class BrokerClient:
    """The client through which unary gRPC handlers send commands to the broker."""

    def __init__(self, endpoint: BrokerEndpoint):
        self.endpoint = endpoint
        self.connection = ReconnectingConnection(endpoint, dict)
        self._waiters = asyncio.Semaphore(WAITERS_MAX)
        self._idle: list[BrokerConnection] = []

    async def request(self, command: str, argument: bytes = b"", *, default_reason: int = pb.REASON_INVALID) -> bytes:
        """Send a command to the broker and return its reply.

        An error reply raises CallError. Its `reason` is `default_reason` if the broker sent no specific error code.
        """
        try:
            return await self.connection.request(command, argument)
        except CallError as error:
            raise CallError(default_reason, str(error)) if error.reason == pb.REASON_INVALID else error from None

    async def request_json(
        self, kind: type[T], command: str, argument: bytes = b"", *, default_reason: int = pb.REASON_INVALID
    ) -> T:
        """Send a command and decode its JSON reply as `kind`."""
        return msgspec.json.decode(await self.request(command, argument, default_reason=default_reason), type=kind)

    async def wait_for_end(self, jid: str) -> bytes:
        """Wait up to 2 seconds for a job to end, and return its status as JSON. Raises CallError on failure."""
        async with self._waiters:
            connection = await self._acquire_connection()
            try:
                reply = await connection.request("TRACK", b"WAIT " + jid.encode(), WAIT_SECONDS)
            except BaseException:
                # Do not reuse the connection: this request's reply may still arrive and be mistaken for the next one's.
                connection.abort()
                raise
            self._idle.append(connection)
            return reply

    async def _acquire_connection(self) -> BrokerConnection:
        while self._idle:
            connection = self._idle.pop()
            if not connection.ended.is_set():
                return connection
        return await connect(self.endpoint, {})
