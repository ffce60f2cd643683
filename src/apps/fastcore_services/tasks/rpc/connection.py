"""A pipelined asyncio connection to the broker."""

import asyncio
from collections import deque
from collections.abc import Mapping
from functools import partial
from typing import Any, NamedTuple

import msgspec

from fastcore.resp import ProtocolError, Reader
from fastcore.tasks._internal.address import Address
from fastcore.tasks.job import WORKFLOW_BYTES_MAX
from fastcore_services.tasks.data.protocol import password_hash
from fastcore_services.tasks.rpc.errors import CallError
from fastcore_services.tasks.rpc.messages import pb

TIMEOUT_SECONDS = 10.0  # Timeout for connecting and for each reply, in addition to any requested blocking time.
OVERHEAD_BYTES = 100  # Bytes reserved in each request for the command name and the JSON around the payload.
# Maximum size of a broker reply in bytes. Replies with jobs are about 1 MB at most, unless a single job is larger.
REPLY_BYTES_MAX = 64 << 20

_PENDING: Any = object()


class ConnectionLostError(CallError):
    """The connection failed or closed. The request may or may not have been executed."""

    def __init__(self, text: str):
        super().__init__(pb.REASON_UNAVAILABLE, text)


class BrokerEndpoint(NamedTuple):
    """A broker's address and maximum request size."""

    address: Address
    line_bytes: int

    @property
    def payload_max(self) -> int:
        """Maximum size of a request's payload, in bytes."""
        return self.line_bytes - OVERHEAD_BYTES

    def check_size(self, text: bytes) -> bytes:
        """Return `text`, or raise CallError if it does not fit in one request."""
        if len(text) > self.payload_max:
            raise CallError(
                pb.REASON_INVALID,
                f"the request is too long: {len(text)} bytes of JSON, but the broker's limit is {self.payload_max} "
                "(limits.line_bytes)",
            )
        return text


class BrokerConnection(asyncio.Protocol):
    """A connection that concurrent callers share. Replies are matched to requests by order."""

    def __init__(self, endpoint: BrokerEndpoint) -> None:
        self._endpoint = endpoint
        self._reader = Reader(replyError=CallError.from_reply, notEnoughData=_PENDING, max_string=REPLY_BYTES_MAX)
        self._loop = asyncio.get_running_loop()
        self._pending: deque[asyncio.Future[Any]] = deque()
        self._out: list[bytes] = []
        self._writable = asyncio.Event()
        self._writable.set()
        self._transport: asyncio.Transport
        self.ended = asyncio.Event()
        self.greeting = self._expect()
        """A future for the greeting line ("HI ...") that the broker sends when the connection opens."""

    async def request(self, command: str, argument: bytes = b"", wait: float = 0.0) -> bytes:
        """Send a command and return its reply, which is empty for null. The broker may block for `wait` seconds.

        Raises:
            CallError: The request is invalid, or the broker replied with an error.
            ConnectionLostError: The connection closed or timed out.
        """
        # Protect the other users of this connection: a line break would inject a request and shift all later replies,
        # and an oversized line would close the connection.
        if b"\n" in argument:
            raise CallError(pb.REASON_INVALID, "names and ids in a request to the broker must not contain a line break")
        if command != "WORKFLOW PUSH":
            self._endpoint.check_size(argument)
        elif len(argument) > WORKFLOW_BYTES_MAX:
            message = f"a workflow must have at most {WORKFLOW_BYTES_MAX} bytes of JSON, not {len(argument)}"
            raise CallError(pb.REASON_INVALID, message)
        request = b"%b %b\r\n" % (command.encode(), argument)
        await self._writable.wait()
        if self.ended.is_set():
            raise ConnectionLostError("the connection to the broker is closed")
        if not self._out:
            self._loop.call_soon(self._flush)  # Send all requests of this loop iteration in one write.
        self._out.append(request)
        return await self._await_reply(self._expect(), TIMEOUT_SECONDS + wait)

    async def _await_reply(self, expected: "asyncio.Future[Any]", seconds: float) -> bytes:
        try:
            async with asyncio.timeout(seconds):
                reply = await expected
        except TimeoutError:
            self.abort()
            raise ConnectionLostError(f"no reply from the broker within {seconds:g} s") from None
        if isinstance(reply, Exception):
            raise reply
        assert isinstance(reply, bytes | None)
        return reply or b""

    async def handshake(self, hello: Mapping[str, Any], password: str) -> None:
        """Perform the HI/HELLO handshake. Raises CallError or ConnectionLostError on failure."""
        line = await self._await_reply(self.greeting, TIMEOUT_SECONDS)
        if not line.startswith(b"HI "):
            raise ConnectionLostError("the server is not a task queue broker: its greeting must start with HI")
        greeting = msgspec.json.decode(line[3:], type=dict[str, Any])
        proof = (
            {"pwdhash": password_hash(password, greeting["s"], int(greeting.get("i", 1)))} if "s" in greeting else {}
        )
        await self.request("HELLO", msgspec.json.encode({"v": 2, "fastcore": 1, **hello, **proof}))

    def abort(self) -> None:
        """Close the connection immediately, discarding buffered data."""
        self._transport.abort()

    async def close(self) -> None:
        """Flush pending requests and wait until the broker has closed its side."""
        if not self.ended.is_set():
            self._flush()
            self._transport.write_eof() if self._transport.can_write_eof() else self._transport.close()
            await self.ended.wait()

    def _expect(self) -> "asyncio.Future[Any]":
        future = self._loop.create_future()
        self._pending.append(future)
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
            while self._pending and (reply := self._reader.gets()) is not _PENDING:
                future = self._pending.popleft()
                if not future.done():  # The caller may have been cancelled.
                    future.set_result(reply)
        except ProtocolError:
            self.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self.ended.set()
        self._writable.set()
        for future in self._pending:
            if not future.done():
                future.set_result(ConnectionLostError(str(exc or "the broker closed the connection")))
        self._pending.clear()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()


async def connect(endpoint: BrokerEndpoint, hello: Mapping[str, Any]) -> BrokerConnection:
    """Connect to the broker and authenticate.

    Raises:
        CallError: The broker rejected the handshake, for example because of a wrong password.
        ConnectionLostError: The broker is unreachable.
    """
    address, loop = endpoint.address, asyncio.get_running_loop()
    factory = partial(BrokerConnection, endpoint)

    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            if address.path:
                _, connection = await loop.create_unix_connection(factory, address.path)
            else:
                _, connection = await loop.create_connection(factory, address.host, address.port, ssl=address.tls)
    except (OSError, TimeoutError) as error:
        raise ConnectionLostError(f"cannot connect to the broker at {address}: {str(error) or 'timeout'}") from None
    try:
        await connection.handshake(hello, address.password)
    except BaseException as error:
        connection.abort()
        if isinstance(error, CallError) and not isinstance(error, ConnectionLostError):
            reason = f"the broker rejected the gRPC server's handshake: {error}"
            raise CallError(pb.REASON_UNAVAILABLE, reason) from None
        raise
    return connection
