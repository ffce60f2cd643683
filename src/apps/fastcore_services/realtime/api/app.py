"""Routes and API key check for `POST /api/<method>`."""

import json
import re
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Any

import falcon

from fastcore_services.common.config.credentials import accepted_values, is_accepted
from fastcore_services.common.control import openapi, problem_details
from fastcore_services.common.control.inputs import Parameter, read_bytes
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.common.runtime.failed_logins import failed_logins
from fastcore_services.realtime.api.documents import Documents
from fastcore_services.realtime.api.methods import Methods
from fastcore_services.realtime.api.requests import LegacyCommand
from fastcore_services.realtime.api.tracing import ApiTracer
from fastcore_services.realtime.collab.room_manager import RoomManager
from fastcore_services.realtime.core.client_address import client_address
from fastcore_services.realtime.data.node import Node

BODY_BYTES = 64 << 20
ERROR_MODE = "HTTP_X_CENTRIFUGO_ERROR_MODE"
ERROR_STATUSES = {102: 404, 104: 404, 107: 400, 108: 400, 112: 416}  # By error code. All others are 500.
_ERROR = re.compile(rb'{"error":{"code":(\d+)')
OPENAPI_PATH = "/api/openapi.json"


class ServerApi:
    """The WSGI app of the server API. If `rooms` is given, it includes the `collab_*` methods.

    Falcon would double the cost of a publication, so it handles only the requests that are traced, refused or unusual.
    """

    def __init__(self, node: Node, tracer: ApiTracer, rooms: RoomManager | None = None):
        self._methods = Methods(node, Documents(rooms).table if rooms is not None else {})
        self._names = {f"/api/{name}": name for name in self._methods.table}
        self._guard = KeyGuard(node)
        self._falcon: falcon.App[Any, Any] = falcon.App(middleware=[HttpErrorLog(node), self._guard, ErrorMode()])
        problem_details.install(self._falcon)
        document = node.settings.collab.limits.document if node.settings.collab else 0
        limits = {"collab_write": BODY_BYTES + document * 4 // 3}  # It can carry a whole document in base64.
        openapi.add_routes(self._falcon, _endpoints(self._methods, tracer, limits))

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        """Execute a valid, untraced API request directly, and leave every other request to Falcon."""
        name = self._names.get(environ["PATH_INFO"])
        length = int(environ.get("CONTENT_LENGTH") or 0)
        is_usual = name and environ["REQUEST_METHOD"] == "POST" and "HTTP_TRACEPARENT" not in environ
        has_usual_body = is_usual and 0 < length <= BODY_BYTES
        is_direct = has_usual_body and self._guard.accepts(environ.get("HTTP_X_API_KEY", ""))
        if not is_direct:
            return self._falcon(environ, start_response)
        status = "200 OK"
        body = self._methods.handle(name or "", environ["wsgi.input"].read(length), environ)
        if environ.get(ERROR_MODE) == "transport":  # The caller wants errors as HTTP statuses.
            status, body = _transport_error(body)
        start_response(status, [("Content-Type", falcon.MEDIA_JSON), ("Content-Length", str(len(body)))])
        return [body]


def _endpoints(methods: Methods, tracer: ApiTracer, body_limits: dict[str, int]) -> list[Endpoint]:
    """Return an endpoint for each method, one for the legacy `/api`, and one for the OpenAPI document."""
    endpoints = [
        Endpoint(
            f"/api/{name}",
            method.summary,
            tracer.wrap(partial(_execute, methods, name)),
            method="POST",
            body=method.request,
            body_types=(falcon.MEDIA_JSON, openapi.ANY_TYPE),  # Centrifugo's curl examples send no JSON type.
            body_bytes=body_limits.get(name, BODY_BYTES),
            responses={200: "`result`, or `error` with `code` and `message`"},
            headers={"X-Centrifugo-Error-Mode": Parameter("`transport` reports errors with an HTTP status")},
            errors={401: "X-API-Key is missing or wrong"},
        )
        for name, method in methods.table.items()
    ]

    # The legacy endpoint shares the remaining attributes with the others, so it is derived from any one of them.
    endpoints.append(
        replace(
            endpoints[0],
            path="/api",
            summary="Execute one command per line, as older API libraries request.",
            handler=tracer.wrap(partial(_execute_legacy, methods)),
            body=LegacyCommand,
        )
    )

    def describe(req: falcon.Request, resp: falcon.Response) -> None:
        scheme = {"type": "apiKey", "in": "header", "name": "X-API-Key"}
        resp.media = openapi.document("fastcore realtime: server API", endpoints, scheme, optional=False)

    endpoints.append(Endpoint(OPENAPI_PATH, "Return this OpenAPI document.", describe))
    return endpoints


def _transport_error(body: bytes) -> tuple[str, bytes]:
    """Return the status and body of a reply for a caller that wants errors as HTTP statuses, as Centrifugo maps them.

    A broadcast also fails if a retry could reach further channels, because such a caller does not read the body.
    """
    if found := _ERROR.match(body):
        error_code = int(found[1])
        status = ERROR_STATUSES.get(error_code, 500)
        error_object = body[len(b'{"error":') : -1]
        return falcon.code_to_http_status(status), error_object
    # Only a broadcast has `responses`, and 100 is the code of a temporary internal error.
    is_incomplete = body.startswith(b'{"result":{"responses":') and b'{"error":{"code":100,' in body
    status_line = falcon.HTTP_500 if is_incomplete else falcon.HTTP_200
    return status_line, body


class ErrorMode:
    """Falcon middleware that applies `X-Centrifugo-Error-Mode: transport`."""

    def process_response(self, req: falcon.Request, resp: falcon.Response, resource: object, succeeded: bool) -> None:
        if succeeded and resp.data and req.env.get(ERROR_MODE) == "transport" and req.path != "/api":
            resp.status, resp.data = _transport_error(resp.data)


def _execute(methods: Methods, name: str, req: falcon.Request) -> tuple[bytes, bytes]:
    body = read_bytes(req)
    return body, methods.handle(name, body, req.env)


def _execute_legacy(methods: Methods, req: falcon.Request) -> tuple[bytes, bytes]:
    body = read_bytes(req)
    try:
        return body, methods.handle_legacy(body, req.env)
    except (ValueError, RecursionError) as error:
        raise falcon.HTTPBadRequest(description=f"invalid request to /api: {error}") from None


class HttpErrorLog:
    """Falcon middleware that logs the requests that fail before a method runs, such as those with a wrong key."""

    def __init__(self, node: Node):
        self._node = node

    def process_response(self, req: falcon.Request, resp: falcon.Response, resource: object, succeeded: bool) -> None:
        if not succeeded and resp.status_code >= 400:
            problem = json.loads(resp.data or b"{}")
            reason = problem.get("detail") or problem.get("title", "")
            address = client_address(req.env, self._node.settings.trusted_proxies)
            self._node.refusals.record("request", resp.status_code, reason, address=address, path=req.path)


class KeyGuard:
    """Falcon middleware that requires the API key. If no key is configured, every request is rejected.

    The key is required on every route. Checking only paths that start with `/api/` would be unsafe, because Falcon
    routes `//api/info` to the same handler as `/api/info`.
    """

    def __init__(self, node: Node):
        self._keys = accepted_values(node.settings, "api_key")
        self._proxies = node.settings.trusted_proxies

    def accepts(self, key: str) -> bool:
        return is_accepted(key.encode("latin-1", "replace"), self._keys)

    def process_resource(self, req: falcon.Request, resp: falcon.Response, resource: object, params: object) -> None:
        """Reject the request unless it has the key in `X-API-Key`, the query string or `Authorization`."""
        if not self._keys:
            raise falcon.HTTPUnauthorized(description="the server API is disabled; set api_key to enable it")
        supplied = req.get_header("X-API-Key") or req.get_param("api_key") or ""
        authorization = req.auth or ""
        if not supplied and authorization.lower().startswith("apikey "):
            supplied = authorization[len("apikey ") :].strip()
        if not self.accepts(supplied):
            if supplied:
                failed_logins.record("api_key", client_address(req.env, self._proxies))
            raise falcon.HTTPUnauthorized(description="X-API-Key is missing or wrong")
