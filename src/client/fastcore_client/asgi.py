"""Middleware for FastAPI, Starlette and other ASGI frameworks. Flask and Django need none."""

from collections.abc import Awaitable, Callable
from typing import Any

from fastcore_client._internal.web_requests import active_id, id_in_scope, mark_exception

__all__ = ["RequestIdMiddleware"]


class RequestIdMiddleware:
    """Marks the jobs and the exception of each request with its X-Request-ID, by which the console finds them.

    With FastAPI or Starlette, call `app.add_middleware(RequestIdMiddleware)`. Otherwise wrap the application.
    """

    def __init__(self, app: Callable[..., Awaitable[None]]):
        self.app = app

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        request_id = id_in_scope(scope)
        token = active_id.set(request_id)
        try:
            await self.app(scope, receive, send)
        except Exception as error:
            mark_exception(error, request_id)
            raise
        finally:
            active_id.reset(token)
