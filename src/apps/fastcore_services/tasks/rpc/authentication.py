"""Authentication of gRPC calls. It runs before the request body is read, so rejected calls use few resources."""

import asyncio
import hmac
from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import grpc.aio

from fastcore_services.tasks.rpc.errors import CallError, abort
from fastcore_services.tasks.rpc.messages import pb

PUBLIC_PREFIXES = ("/grpc.health.v1.", "/grpc.reflection.")
ADMIN_PREFIX = f"/{pb.services['Admin'].full_name}/"


class Authenticator(grpc.aio.ServerInterceptor):  # type: ignore[misc]
    """Requires the broker's password on all gRPC calls except health checks and reflection.

    Args:
        control_token: The token of the broker's HTTP API. If `password` is empty, Admin calls must send this instead.
        public_calls: Maximum number of concurrent unauthenticated health check and reflection calls.
    """

    def __init__(self, password: str, control_token: str, public_calls: int):
        self._password, self._admin_secret = password, password or control_token
        self._public_calls_max = public_calls
        self._public_calls: set[asyncio.Task[Any]] = set()

    async def intercept_service(self, continuation: Callable[[Any], Awaitable[Any]], handler_call_details: Any) -> Any:
        method = handler_call_details.method
        secret = self._admin_secret if method.startswith(ADMIN_PREFIX) else self._password
        if secret and not _has_bearer_token(handler_call_details.invocation_metadata, secret):
            if not method.startswith(PUBLIC_PREFIXES):
                return grpc.stream_stream_rpc_method_handler(self._reject_unauthenticated)
            if len(self._public_calls) >= self._public_calls_max:
                return grpc.stream_stream_rpc_method_handler(_reject_overload)
            # gRPC runs the whole call in this asyncio task, so the call counts as open until the task finishes.
            task = asyncio.current_task()
            assert task is not None
            self._public_calls.add(task)
            task.add_done_callback(self._public_calls.discard)
        return await continuation(handler_call_details)

    async def _reject_unauthenticated(self, requests: object, context: "grpc.aio.ServicerContext") -> None:
        name = "the broker's password" if self._password else "the control token"
        await abort(
            context,
            CallError(
                pb.REASON_WRONG_PASSWORD, f"authentication failed; send {name} as metadata: authorization: Bearer ..."
            ),
        )


async def _reject_overload(requests: object, context: "grpc.aio.ServicerContext") -> None:
    await context.abort(
        grpc.StatusCode.RESOURCE_EXHAUSTED,
        "too many calls without a password are open; send the broker's password, or retry later",
    )


def _has_bearer_token(metadata: Any, secret: str) -> bool:
    for name, value in metadata or ():
        if name == "authorization":
            scheme, _, given = str(value).partition(" ")
            return scheme.lower() == "bearer" and hmac.compare_digest(given.strip().encode(), secret.encode())
    return False
