"""A size-limited queue of unprocessed messages from a worker's stream."""

import asyncio
from typing import Any

BYTES_MAX = 4 << 20  # Reading from the client pauses above this many queued bytes.
MESSAGE_BYTES = 200  # Estimated memory overhead per message.


class Inbox:
    """Buffers a worker's messages, and applies backpressure when too many bytes are queued."""

    def __init__(self) -> None:
        self._messages: asyncio.Queue[Any] = asyncio.Queue()
        self._bytes = 0
        self._taken = asyncio.Event()

    async def put(self, message: Any) -> None:
        """Queue a message. If the queue then exceeds BYTES_MAX, wait until the consumer has emptied it."""
        self._messages.put_nowait(message)
        self._bytes += MESSAGE_BYTES + message.ByteSize()
        if self._bytes > BYTES_MAX:
            self._taken.clear()
            await self._taken.wait()

    async def take(self) -> list[Any]:
        """Wait for at least one message, then remove and return all queued messages."""
        messages = [await self._messages.get()]
        while not self._messages.empty():
            messages.append(self._messages.get_nowait())
        self._bytes = 0
        self._taken.set()
        return messages

    def done(self, messages: list[Any]) -> None:
        """Mark messages returned by `take` as processed."""
        for _ in messages:
            self._messages.task_done()

    async def all_done(self) -> None:
        """Wait until every queued message has been processed."""
        await self._messages.join()
