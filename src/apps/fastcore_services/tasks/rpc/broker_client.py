"""Adapts the SDK's client to gRPC handlers, which report failures as `CallError`."""

import asyncio
from collections.abc import Callable
from typing import Any, NamedTuple, TypeVar

import msgspec

from fastcore_client._shared.broker_address import Address
from fastcore_client.client import Client
from fastcore_client.errors import RejectedError, UnavailableError
from fastcore_client.job import LARGE_BYTES
from fastcore_services.tasks.rpc.errors import CallError
from fastcore_services.tasks.rpc.messages import pb

TIMEOUT_SECONDS = 10.0  # A request is repeated for this long while the broker or its database is unavailable.
RETRY_SECONDS = 1.0  # Delay before `request_with_retry` starts again.
WAIT_SECONDS = 60.0  # Maximum duration of `wait_for_end`.
OVERHEAD_BYTES = 100  # Bytes reserved in each request for the command name and the JSON around the payload.

T = TypeVar("T")


class BrokerEndpoint(NamedTuple):
    """A broker's address and maximum request size."""

    address: Address
    line_bytes: int

    @property
    def payload_max(self) -> int:
        """Maximum size of a request's payload, in bytes."""
        return self.line_bytes - OVERHEAD_BYTES

    @property
    def batch_max(self) -> int:
        """Maximum size of a payload that combines several jobs or outcomes, in bytes."""
        return min(self.line_bytes, LARGE_BYTES) - OVERHEAD_BYTES

    def check_size(self, text: bytes) -> bytes:
        """Return `text`, or raise CallError if it does not fit in one request."""
        if len(text) > self.payload_max:
            raise CallError(
                pb.REASON_INVALID,
                f"the request is too long: {len(text)} bytes of JSON, but the broker's limit is {self.payload_max} "
                "(limits.line_bytes)",
            )
        return text


class BrokerClient:
    """A client that concurrent handlers share. `hello` returns the handshake fields for each new connection."""

    def __init__(self, endpoint: BrokerEndpoint, hello: Callable[[], dict[str, Any]] = dict):
        self.endpoint = endpoint
        self._client = Client(endpoint.address, hello=hello, timeout=TIMEOUT_SECONDS)

    async def request(self, command: str, argument: bytes = b"", *, default_reason: int = pb.REASON_INVALID) -> bytes:
        """Send a command to the broker and return its reply, which is empty for null.

        An error reply raises CallError. Its `reason` is `default_reason` if the broker sent no specific error code.
        """
        try:
            return await self._client.acall(command, argument) or b""
        except RejectedError as error:
            raise CallError.from_rejection(error, default_reason) from None
        except UnavailableError as error:
            raise CallError(pb.REASON_UNAVAILABLE, str(error)) from None

    async def request_json(
        self, kind: type[T], command: str, argument: bytes = b"", *, default_reason: int = pb.REASON_INVALID
    ) -> T:
        """Send a command and decode its JSON reply as `kind`."""
        return msgspec.json.decode(await self.request(command, argument, default_reason=default_reason), type=kind)

    async def request_with_retry(self, command: str, argument: bytes = b"") -> bytes:
        """Send a command, and repeat it for as long as the broker or its store is unavailable."""
        while True:
            try:
                return await self.request(command, argument)
            except CallError as error:
                if error.reason != pb.REASON_UNAVAILABLE:
                    raise
            await asyncio.sleep(RETRY_SECONDS)

    async def wait_for_end(self, jid: str) -> None:
        """Wait until a job may have ended. Raises CallError if the broker is unavailable."""
        try:
            await self._client.await_job(jid, WAIT_SECONDS)
        except UnavailableError as error:
            raise CallError(pb.REASON_UNAVAILABLE, str(error)) from None

    def close(self) -> None:
        """Close the connections. The next request opens a new one."""
        self._client.close()
