"""A connection to a broker on asyncio. Requests do not wait for one another: answers come in their order."""

import asyncio
from collections import deque
from collections.abc import Mapping
from functools import partial
from typing import Any, NamedTuple

import msgspec

from fastcore.resp import ProtocolError, Reader
from fastcore.tasks.address import Address
from fastcore_services.tasks.data.protocol import password_hash
from fastcore_services.tasks.rpc.errors import Refused
from fastcore_services.tasks.rpc.messages import pb

SECONDS = 10.0  # an answer may take, over what the broker is asked to wait; connecting and HELLO
VERB_BYTES = 100  # of a request, for its verb and the members around what it is about
ANSWER_MAX = 64 << 20  # bytes; a FETCHB is about 1 MB, or one job

_PENDING: Any = object()


class Lost(Exception):
    """The connection ended, or never was: nobody knows whether what was asked has been done."""


class Place(NamedTuple):
    """Where a broker is, and the longest request it takes."""

    address: Address
    line_bytes: int

    @property
    def room(self) -> int:
        """For what a request is about."""
        return self.line_bytes - VERB_BYTES

    def fitting(self, text: bytes) -> bytes:
        """The same. Raises Refused: it is too long."""
        if len(text) > self.room:
            raise Refused(pb.REASON_INVALID, f"too long: {len(text)} bytes of JSON, where the broker takes {self.room}")
        return text


class Link(asyncio.Protocol):
    def __init__(self, place: Place) -> None:
        self._place = place
        self._reader = Reader(replyError=Refused.of, notEnoughData=_PENDING, max_string=ANSWER_MAX)
        self._loop = asyncio.get_running_loop()
        self._asked: deque[asyncio.Future[Any]] = deque()
        self._out: list[bytes] = []
        self._writable = asyncio.Event()
        self._writable.set()
        self._transport: asyncio.Transport
        self.ended = asyncio.Event()
        self.greeting = self._expect()
        """What the broker says first."""

    async def ask(self, verb: str, argument: bytes = b"", wait: float = 0.0) -> bytes:
        """The answer's text. wait: seconds the broker may let pass on purpose. Raises Refused, Lost."""
        # Others would get wrong answers, or none: what follows a line break is a request of its own, and a line that is
        # too long ends the connection.
        if b"\n" in argument:
            raise Refused(pb.REASON_INVALID, "there is a line break in a name")
        request = b"%b %b\r\n" % (verb.encode(), self._place.fitting(argument))
        await self._writable.wait()
        if self.ended.is_set():
            raise Lost("the connection to the broker is closed")
        if not self._out:
            self._loop.call_soon(self._flush)  # one packet for all that are asked now
        self._out.append(request)
        return await self._answer(self._expect(), SECONDS + wait)

    async def _answer(self, expected: "asyncio.Future[Any]", seconds: float) -> bytes:
        try:
            async with asyncio.timeout(seconds):
                answer = await expected
        except TimeoutError:
            self.abort()
            raise Lost(f"no answer from the broker within {seconds:g} s") from None
        if isinstance(answer, Exception):
            raise answer
        assert isinstance(answer, bytes)
        return answer

    async def greet(self, hello: Mapping[str, Any], password: str) -> None:
        """Raises Refused, Lost."""
        said = await self._answer(self.greeting, SECONDS)
        if not said.startswith(b"HI "):
            raise Lost("no task queue: it does not say HI")
        told = msgspec.json.decode(said[3:], type=dict[str, Any])
        proof = {"pwdhash": password_hash(password, told["s"], int(told.get("i", 1)))} if "s" in told else {}
        await self.ask("HELLO", msgspec.json.encode({"v": 2, "fastcore": 1, **hello, **proof}))

    def abort(self) -> None:
        """At once."""
        self._transport.abort()

    async def close(self) -> None:
        """When it returns, the broker knows."""
        if not self.ended.is_set():
            self._flush()
            self._transport.write_eof() if self._transport.can_write_eof() else self._transport.close()
            await self.ended.wait()

    def _expect(self) -> "asyncio.Future[Any]":
        future = self._loop.create_future()
        self._asked.append(future)
        return future

    def _flush(self) -> None:
        if self._out:
            self._transport.write(b"".join(self._out))
            self._out.clear()

    # --- asyncio.Protocol ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        try:
            self._reader.feed(data)
            while self._asked and (answer := self._reader.gets()) is not _PENDING:
                asked = self._asked.popleft()
                if not asked.done():  # who asked has gone
                    asked.set_result(answer)
        except ProtocolError:
            self.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self.ended.set()
        self._writable.set()
        for asked in self._asked:
            if not asked.done():
                asked.set_result(Lost(str(exc or "the broker closed the connection")))
        self._asked.clear()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()


async def connect(place: Place, hello: Mapping[str, Any]) -> Link:
    """Raises Refused: wrong password, Lost."""
    address, loop = place.address, asyncio.get_running_loop()
    make = partial(Link, place)

    try:
        async with asyncio.timeout(SECONDS):
            if address.path:
                _, link = await loop.create_unix_connection(make, address.path)
            else:
                _, link = await loop.create_connection(make, address.host, address.port, ssl=address.tls)
    except (OSError, TimeoutError) as error:
        raise Lost(f"no connection to the broker at {address}: {error or 'timeout'}") from None
    try:
        await link.greet(hello, address.password)
    except Refused as refused:
        link.abort()
        raise Refused(pb.REASON_UNAVAILABLE, f"the broker does not let this server in: {refused}") from None
    except BaseException:
        link.abort()
        raise
    return link
