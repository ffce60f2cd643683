"""Logs the application's step in a sampled trace. This runs in the application's process, so it imports little."""

from collections.abc import Callable
from typing import Any

from fastcore._internal import logformat
from fastcore_client._shared import trace_log

PATH_MAX = 255


def with_trace_log(app: Any, interface: str) -> Callable[..., Any]:
    """Return `app`, which now logs each request of a sampled trace, whatever its own logging configuration is."""
    logformat.set_format("auto")
    trace_log.add_handler_if_requested()

    def serve_wsgi(environ: dict[str, Any], start_response: Any) -> Any:
        _log_request(environ.get("HTTP_TRACEPARENT"), environ["REQUEST_METHOD"], environ["PATH_INFO"])
        return app(environ, start_response)

    async def serve_asgi(scope: dict[str, Any], receive: Any, send: Any) -> None:
        if traceparent := dict(scope.get("headers", ())).get(b"traceparent"):
            _log_request(traceparent.decode("latin-1"), scope.get("method"), scope["path"])
        await app(scope, receive, send)

    return serve_asgi if interface == "asgi" else serve_wsgi


def _log_request(traceparent: str | None, method: str | None, path: str) -> None:
    if parent := trace_log.sampled_parent(traceparent):
        trace_log.log_step(parent.trace_id, "received a request", method=method, path=path[:PATH_MAX])
