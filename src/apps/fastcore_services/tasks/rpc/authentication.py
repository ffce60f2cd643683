"""Authentication of gRPC calls. It runs before the request body is read, so rejected calls use few resources."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any
from urllib.parse import unquote

import grpc
import grpc.aio

from fastcore_services.common.config.credentials import is_accepted
from fastcore_services.tasks.rpc.errors import CallError, abort
from fastcore_services.tasks.rpc.messages import pb

PUBLIC_PREFIXES = ("/grpc.health.v1.", "/grpc.reflection.")

Reporter = Callable[[str], None]


class Authenticator(grpc.aio.ServerInterceptor):  # type: ignore[misc]
    """Requires the broker's password on all gRPC calls except health checks and reflection.

    Args:
        report: Called with the client's address after a failed login.
        public_calls: Maximum number of concurrent unauthenticated health check and reflection calls.
    """

    def __init__(self, passwords: Sequence[str], report: Reporter, public_calls: int):
        self._passwords = passwords
        self._report = report
        self._public_calls_max = public_calls
        self._public_calls: set[asyncio.Task[Any]] = set()

    async def intercept_service(self, continuation: Callable[[Any], Awaitable[Any]], handler_call_details: Any) -> Any:
        """Return the call's handler, or one that rejects it. Public calls need no password, but are capped."""
        if self._passwords and not _has_bearer_token(handler_call_details.invocation_metadata, self._passwords):
            if not handler_call_details.method.startswith(PUBLIC_PREFIXES):
                return grpc.stream_stream_rpc_method_handler(self._reject_unauthenticated)
            if len(self._public_calls) >= self._public_calls_max:
                return grpc.stream_stream_rpc_method_handler(self._reject_overload)
            # gRPC runs the whole call in this asyncio task, so the call counts as open until the task finishes.
            task = asyncio.current_task()
            assert task is not None
            self._public_calls.add(task)
            task.add_done_callback(self._public_calls.discard)
        return await continuation(handler_call_details)

    async def _reject_unauthenticated(self, requests: object, context: grpc.aio.ServicerContext) -> None:
        self._report_failure(context)
        message = "authentication failed; send the broker's password as metadata: authorization: Bearer ..."
        await abort(context, CallError(pb.REASON_WRONG_PASSWORD, message))

    async def _reject_overload(self, requests: object, context: grpc.aio.ServicerContext) -> None:
        self._report_failure(context)  # This reply also tells the client that its password is wrong.
        await context.abort(
            grpc.StatusCode.RESOURCE_EXHAUSTED,
            "too many calls without a password are open; send the broker's password, or retry later",
        )

    def _report_failure(self, context: grpc.aio.ServicerContext) -> None:
        """Report the client's IP address if it has sent credentials. A call without any is not a guess."""
        metadata = context.invocation_metadata() or ()
        if not any(name == "authorization" for name, _ in metadata):
            return
        scheme, _, peer = unquote(context.peer()).partition(":")  # For example, ipv6:[::1]:50000.
        host, _, _ = peer.rpartition(":")
        self._report(host.strip("[]") if scheme.startswith("ip") else "")


def _has_bearer_token(metadata: Any, secrets: Sequence[str]) -> bool:
    for name, value in metadata or ():
        if name == "authorization":
            scheme, _, given = str(value).partition(" ")
            return scheme.lower() == "bearer" and is_accepted(given.encode(), secrets)
    return False
