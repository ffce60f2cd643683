"""The broker, as calls without a stream see it: one connection for all, and some for those who wait."""

import asyncio
from typing import TypeVar

import msgspec

from fastcore_services.tasks.rpc.connection import Link, Lost, Place, connect
from fastcore_services.tasks.rpc.errors import Refused
from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.reconnect import LastingLink

WAITERS_MAX = 1000  # connections on which the end of a job is awaited; when there are more of them they take turns
WAIT_SECONDS = 2.0  # a TRACK WAIT takes

T = TypeVar("T")


class Broker:
    def __init__(self, place: Place):
        self.place = place
        self.link = LastingLink(place, dict)
        self._waiters = asyncio.Semaphore(WAITERS_MAX)
        self._idle: list[Link] = []

    async def ask(self, verb: str, argument: bytes = b"", *, plain: int = pb.REASON_INVALID) -> bytes:
        """As LastingLink's. plain: the reason of a refusal for which the broker has no word."""
        try:
            return await self.link.ask(verb, argument)
        except Refused as refused:
            raise Refused(plain, str(refused)) if refused.reason == pb.REASON_INVALID else refused from None

    async def ask_for(self, kind: type[T], verb: str, argument: bytes = b"", *, plain: int = pb.REASON_INVALID) -> T:
        """As `ask`, of an answer in JSON."""
        return msgspec.json.decode(await self.ask(verb, argument, plain=plain), type=kind)

    async def wait_for_end(self, jid: str) -> bytes:
        """What TRACK says when the job has ended, or after 2 s. Raises Refused."""
        try:
            async with self._waiters:
                link = await self._aside()
                try:
                    answer = await link.ask("TRACK", b"WAIT " + jid.encode(), WAIT_SECONDS)
                except BaseException:  # an answer that still comes would be the next one's
                    link.abort()
                    raise
                self._idle.append(link)
                return answer
        except Lost as lost:
            raise Refused(pb.REASON_UNAVAILABLE, str(lost)) from None

    async def _aside(self) -> Link:
        while self._idle:
            link = self._idle.pop()
            if not link.ended.is_set():
                return link
        return await connect(self.place, {})
