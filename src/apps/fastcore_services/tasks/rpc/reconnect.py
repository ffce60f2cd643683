"""A broker connection that reconnects automatically."""

import asyncio
import random
from collections.abc import Callable
from typing import Any

from fastcore_services.tasks.rpc.connection import BrokerConnection, BrokerEndpoint, ConnectionLostError, connect
from fastcore_services.tasks.rpc.errors import CallError
from fastcore_services.tasks.rpc.messages import pb

BACKOFF_SECONDS = 0.05, 2.0  # Initial and maximum delay between connection attempts, in seconds.


class ReconnectingConnection:
    """A broker connection that is opened and reopened on demand. The callable `hello` supplies the handshake fields."""

    def __init__(self, endpoint: BrokerEndpoint, hello: Callable[[], dict[str, Any]]):
        self._endpoint, self._hello = endpoint, hello
        self._connection: BrokerConnection | None = None
        self._opening = asyncio.Lock()

    async def ensure_open(self) -> BrokerConnection:
        """Return an open connection. Raises CallError if the broker is unreachable."""
        async with self._opening:
            if self._connection is None or self._connection.ended.is_set():
                self._connection = await connect(self._endpoint, self._hello())
            return self._connection

    async def request(self, command: str, argument: bytes = b"") -> bytes:
        """Send an idempotent command and return its reply, retrying once if the connection breaks.

        Raises:
            CallError: The broker replied with an error or is unreachable.
        """
        connection = await self.ensure_open()
        try:
            return await connection.request(command, argument)
        except ConnectionLostError:  # The connection may have broken while idle, so retry on a new one.
            return await (await self.ensure_open()).request(command, argument)

    async def request_with_retry(self, command: str, argument: bytes = b"", wait: float = 0.0) -> bytes:
        """Send a command, retrying with backoff for as long as the broker or its store is unavailable."""
        pause = BACKOFF_SECONDS[0]
        while True:
            try:
                return await (await self.ensure_open()).request(command, argument, wait)
            except CallError as error:
                if error.reason != pb.REASON_UNAVAILABLE:
                    raise
            # Jitter keeps clients from reconnecting at the same time.
            await asyncio.sleep(pause * random.uniform(0.5, 1.0))  # noqa: S311
            pause = min(pause * 2, BACKOFF_SECONDS[1])

    async def close(self) -> None:
        if self._connection is not None:
            await self._connection.close()

    def abort(self) -> None:
        if self._connection is not None:
            self._connection.abort()
