"""Formats Falcon errors as RFC 9457 problem details, without exposing tracebacks."""

import json
import logging
from http import HTTPStatus
from typing import Any

import falcon

from fastcore._internal.wsgi import ClientDisconnectedError
from fastcore_services.common.process.process_log import RequestLogContext

log = logging.getLogger("fastcore.control")


def install(app: falcon.App[Any, Any]) -> None:
    """Make `app` return errors as application/problem+json.

    An unexpected exception is logged with the request's ID, and the client receives a generic 500.
    """
    app.add_middleware(RequestLogContext())
    app.set_error_serializer(_serialize)
    app.add_error_handler(Exception, _handle_exception)


def problem(status: int, detail: str) -> dict[str, Any]:
    """Return the body of an HTTP error response in the Problem Details format (RFC 9457).

    Its title is the standard phrase for `status`, such as "Not Found".
    """
    document = {"type": "about:blank", "title": HTTPStatus(status).phrase, "status": status}
    return {**document, "detail": detail} if detail else document


def _serialize(req: falcon.Request, resp: falcon.Response, error: falcon.HTTPError) -> None:
    resp.content_type = "application/problem+json"
    resp.data = json.dumps(problem(error.status_code, error.description or "")).encode()
    resp.append_header("Vary", "Accept")


def _handle_exception(req: falcon.Request, resp: falcon.Response, error: Exception, params: dict[str, Any]) -> None:
    if isinstance(error, falcon.HTTPStatus | falcon.HTTPError):
        raise error
    if isinstance(error, ClientDisconnectedError):  # Any client can cause this, so it must not fill the log.
        raise falcon.HTTPBadRequest(description=f"the request body is incomplete: {error}")
    log.error("request %s %s failed with an unhandled exception", req.method, req.path, exc_info=error)
    raise falcon.HTTPInternalServerError(description="the request failed with an unexpected error; see the server log")
