"""What a client has said and nobody has dealt with yet."""

import asyncio
from typing import Any

BYTES_MAX = 4 << 20  # beyond it the client is read no further
MESSAGE_BYTES = 200  # of a message that says nothing


class Inbox:
    def __init__(self) -> None:
        self._messages: asyncio.Queue[Any] = asyncio.Queue()
        self._bytes = 0
        self._taken = asyncio.Event()

    async def put(self, message: Any) -> None:
        """Returns when there is room for the next one."""
        self._messages.put_nowait(message)
        self._bytes += MESSAGE_BYTES + message.ByteSize()
        if self._bytes > BYTES_MAX:
            self._taken.clear()
            await self._taken.wait()

    async def take(self) -> list[Any]:
        """All there are, when there are any."""
        messages = [await self._messages.get()]
        while not self._messages.empty():
            messages.append(self._messages.get_nowait())
        self._bytes = 0
        self._taken.set()
        return messages

    def done(self, messages: list[Any]) -> None:
        """They have been dealt with."""
        for _ in messages:
            self._messages.task_done()

    async def all_done(self) -> None:
        await self._messages.join()
