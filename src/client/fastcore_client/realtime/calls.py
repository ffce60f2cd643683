"""Calls of the server API. After a failure, they go on to the next node if a repetition is harmless."""

import os
from typing import Any

from fastcore_client.realtime import settings
from fastcore_client.realtime.encoding import to_json
from fastcore_client.realtime.errors import RealtimeUnavailableError

PUBLISHING = ("publish", "broadcast")
REPEATABLE = (
    *PUBLISHING,  # They get an idempotency key.
    "subscribe",
    "unsubscribe",
    "disconnect",
    "refresh",
    "presence",
    "presence_stats",
    "history",
    "channels",
    "info",
    "collab_read",
    "collab_list",
)


class Call:
    """A request that has been encoded, so that later changes to its data have no effect.

    Raises:
        RealtimeError: No server is configured.
        TypeError: The request has no JSON form.
    """

    def __init__(self, method: str, request: dict[str, Any]):
        self._api = settings.server_api()
        self._method = method
        self._attempts = self._api.node_count if method in REPEATABLE else 1
        # The server remembers each key for five minutes, so a publication gets one only if it may be repeated.
        if method in PUBLISHING and self._attempts > 1 and not request.get("idempotency_key"):
            request = {**request, "idempotency_key": os.urandom(16).hex()}
        self._request = to_json(request)

    def send(self) -> dict[str, Any]:
        for _ in range(self._attempts - 1):
            try:
                return self._api.call(self._method, self._request)
            except RealtimeUnavailableError:
                continue
        return self._api.call(self._method, self._request)

    async def asend(self) -> dict[str, Any]:
        import asyncio  # It is slow to import, and a synchronous application does not need it.

        return await asyncio.to_thread(self.send)


def call(method: str, /, **request: Any) -> dict[str, Any]:
    """Execute a method of the server API, as in `call("disconnect", user="42")`, and return its result.

    Raises:
        RealtimeUnavailableError: The request may or may not have been executed.
        RealtimeError: No server is configured, or it has refused the request.
    """
    return Call(method, request).send()


async def acall(method: str, /, **request: Any) -> dict[str, Any]:
    """Do what `call` does, without blocking the event loop."""
    return await Call(method, request).asend()
