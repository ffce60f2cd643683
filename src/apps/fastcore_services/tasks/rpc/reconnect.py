"""A connection to the broker that is opened again when it breaks."""

import asyncio
import random
from collections.abc import Callable
from typing import Any

from fastcore_services.tasks.rpc.connection import Link, Lost, Place, connect
from fastcore_services.tasks.rpc.errors import Refused
from fastcore_services.tasks.rpc.messages import pb

PAUSES = 0.05, 2.0  # seconds between tries to reach the broker: the first, and the longest


class LastingLink:
    """hello: members of each HELLO."""

    def __init__(self, place: Place, hello: Callable[[], dict[str, Any]]):
        self._place, self._hello = place, hello
        self._link: Link | None = None
        self._opening = asyncio.Lock()

    async def opened(self) -> Link:
        """Raises Refused: the broker is away."""
        try:
            return await self._opened()
        except Lost as lost:
            raise Refused(pb.REASON_UNAVAILABLE, str(lost)) from None

    async def ask(self, verb: str, argument: bytes = b"") -> bytes:
        """The answer's text. Raises Refused, also when the broker is away. What was asked may be asked twice, when the
        answer is lost: only what then comes to the same as once is asked this way."""
        try:
            return await (await self.opened()).ask(verb, argument)
        except Lost:  # it may only have been old
            pass
        try:
            return await (await self.opened()).ask(verb, argument)
        except Lost as lost:
            raise Refused(pb.REASON_UNAVAILABLE, str(lost)) from None

    async def insist(self, verb: str, argument: bytes = b"", wait: float = 0.0) -> bytes:
        """As `ask`, however long the broker, or its store, is away. wait: as Link's."""
        pause = PAUSES[0]
        while True:
            try:
                return await (await self._opened()).ask(verb, argument, wait)
            except Lost:
                pass
            except Refused as refused:
                if refused.reason != pb.REASON_UNAVAILABLE:
                    raise
            await asyncio.sleep(pause * random.uniform(0.5, 1.0))  # noqa: S311 (so that not all come back at once)
            pause = min(pause * 2, PAUSES[1])

    async def close(self) -> None:
        if self._link is not None:
            await self._link.close()

    def abort(self) -> None:
        if self._link is not None:
            self._link.abort()

    async def _opened(self) -> Link:
        async with self._opening:
            if self._link is None or self._link.ended.is_set():
                self._link = await connect(self._place, self._hello())
            return self._link
