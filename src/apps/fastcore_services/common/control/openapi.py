"""Generates both the Falcon routes and the OpenAPI 3.1 document from one table of endpoints, so they always match."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Literal
from urllib.parse import quote, unquote

import falcon
import msgspec

from fastcore import __version__
from fastcore_services.common.control.inputs import Parameter, limit_body, read_query

BODY_BYTES = 65_536
ANY_TYPE = "*/*"
"""In `Endpoint.body_types`, accepts any Content-Type. Only an endpoint that always requires a secret may use it."""

Handler = Callable[..., None]
"""Called with the request, the response, and the path and query parameters as keyword arguments."""

_PATH_PARAMETER = re.compile(r"{(\w+)}")
# Browsers resolve the path segments "." and ".." even if they are percent-encoded, so these names need an escape.
_ESCAPED_NAMES = {"=.": ".", "=..": ".."}

PROBLEM = {
    "type": "object",
    "required": ["type", "title", "status"],
    "properties": {
        "type": {"type": "string"},
        "title": {"type": "string"},
        "status": {"type": "integer"},
        "detail": {"type": "string"},
    },
}


@dataclass(frozen=True, slots=True)
class Endpoint:
    """One HTTP method on one path, with its handler and its OpenAPI description."""

    path: str
    """A URI template, such as `/queues/{queue}`."""
    summary: str
    handler: Handler
    media_type: str = "application/json"
    """The type of the response body, or several types separated by commas."""
    schema: Any = field(default_factory=lambda: {"type": "object"})
    """The schema of the response body: a JSON Schema, or a type that msgspec supports."""
    responses: dict[int, str] = field(default_factory=lambda: {200: "success"})
    """Descriptions by status code. The first status applies unless the handler sets another."""
    errors: dict[int, str] = field(default_factory=dict)
    """Descriptions of the error responses (RFC 9457 problem details), by status code."""
    needs_token: bool = True
    method: Literal["GET", "POST", "PUT", "DELETE"] = "GET"
    body: Any = None
    """The schema of the request body, in the same form as `schema`."""
    body_types: tuple[str, ...] = (falcon.MEDIA_JSON,)
    body_bytes: int = BODY_BYTES
    query: Mapping[str, Parameter] = field(default_factory=dict)
    headers: Mapping[str, Parameter] = field(default_factory=dict)
    """Request headers, which the handler must check itself."""


class _Resource:
    """The Falcon resource for all methods of one path.

    To prevent CSRF, every request that changes state must be of a kind that needs a CORS preflight. Without a token,
    any local client is authorized, including a browser. PUT and DELETE always need a preflight; POST needs one because
    of its required media type. If it has no body, only a request that may come from a web page needs that type.
    """

    def __init__(self, endpoints: Sequence[Endpoint]):
        for endpoint in endpoints:
            setattr(self, f"on_{endpoint.method.lower()}", _responder(endpoint))
            if endpoint.method == "GET":
                self.on_head = _responder(endpoint)


def _responder(endpoint: Endpoint) -> Handler:
    """Return the Falcon responder that checks and decodes a request, and then calls the endpoint's handler."""

    def respond(req: falcon.Request, resp: falcon.Response, **params: str) -> None:
        if endpoint.method != "GET":
            _check_body(endpoint, req)
        # Browsers resolve the path segments "." and "..", so clients send those names in an escaped form.
        decoded: dict[str, Any] = {name: _ESCAPED_NAMES.get(value) or unquote(value) for name, value in params.items()}
        # `read_query` rejects unknown parameters. Without declared ones, skip it for GET, to which probes and scrapers
        # may add their own, and for an ANY_TYPE endpoint, which may get the real-time server's API key as one.
        if endpoint.query or (endpoint.method != "GET" and ANY_TYPE not in endpoint.body_types):
            decoded |= read_query(req, endpoint.query)
        # The first documented status applies unless the handler sets another.
        resp.status = next(iter(endpoint.responses))
        endpoint.handler(req, resp, **decoded)

    return respond


def _check_body(endpoint: Endpoint, req: falcon.Request) -> None:
    """Raise 415 or 413 for a body of the wrong type or size.

    A POST that a web page could have forged needs the type even without a body, because that forces a CORS preflight.
    """
    # Browsers send Origin with every POST. Even without it, a form has a Content-Type, and cannot carry a bearer token.
    has_bearer_token = (req.auth or "").lower().startswith("bearer ")
    may_be_form = (req.content_type or req.content_length) and not has_bearer_token
    may_be_forged = endpoint.method == "POST" and (may_be_form or req.get_header("Origin") is not None)
    needs_type = (endpoint.body is not None or may_be_forged) and ANY_TYPE not in endpoint.body_types
    media_type = (req.content_type or "").partition(";")[0].strip().lower()
    if needs_type and media_type not in endpoint.body_types:
        raise falcon.HTTPUnsupportedMediaType(
            description=f"the request must have Content-Type: {' or '.join(endpoint.body_types)}"
        )
    limit_body(req, endpoint.body_bytes)


class EncodedPaths:
    """Falcon middleware that routes on the percent-encoded path, so that a path parameter can contain a slash.

    WSGI's PATH_INFO is already decoded. This middleware must be the first in the list.
    """

    def process_request(self, req: falcon.Request, resp: falcon.Response) -> None:
        raw_path = str(req.env.get("RAW_URI", "")).partition("?")[0]
        req.path = raw_path if unquote(raw_path) == req.path else quote(req.path)


def by_path(endpoints: Sequence[Endpoint]) -> dict[str, list[Endpoint]]:
    """Group `endpoints` by their path."""
    groups: dict[str, list[Endpoint]] = {}
    for endpoint in endpoints:
        groups.setdefault(endpoint.path, []).append(endpoint)
    return groups


def add_routes(app: falcon.App[Any, Any], endpoints: Sequence[Endpoint]) -> None:
    """Register `endpoints` as routes of `app`."""
    for path, methods in by_path(endpoints).items():
        app.add_route(path, _Resource(methods))


def document(title: str, endpoints: Sequence[Endpoint], scheme: dict[str, str], *, optional: bool) -> dict[str, Any]:
    """Return the OpenAPI document for `endpoints`. Their token has the security `scheme`, and may be `optional`."""
    security: list[Any] = [{"token": []}]
    if optional:
        security.append({})  # An empty requirement admits anonymous requests.
    endpoints, components = _resolve_schemas(endpoints)
    paths = {}
    for path, methods in by_path(endpoints).items():
        single = len(methods) == 1
        paths[path] = {endpoint.method.lower(): _operation(endpoint, security, single=single) for endpoint in methods}
    return {
        "openapi": "3.1.0",
        "info": {"title": title, "version": __version__},
        "paths": paths,
        "components": {
            "schemas": {"ProblemDetails": PROBLEM, **components},
            "securitySchemes": {"token": scheme},
        },
    }


def _resolve_schemas(endpoints: Sequence[Endpoint]) -> tuple[list[Endpoint], dict[str, Any]]:
    """Return the endpoints with their types replaced by JSON Schemas, and the components that the schemas refer to."""
    types = []
    for endpoint in endpoints:
        types += [kind for kind in (endpoint.schema, endpoint.body) if not _is_schema(kind)]
    generated, components = msgspec.json.schema_components(types, ref_template="#/components/schemas/{name}")
    # The generated schemas are in the order of `types`. The last line visits the types in that same order, so each call
    # of `schema` takes the next one.
    schemas = iter(generated)

    def schema(kind: Any) -> Any:
        return kind if _is_schema(kind) else next(schemas)

    return [replace(item, schema=schema(item.schema), body=schema(item.body)) for item in endpoints], components


def _is_schema(kind: Any) -> bool:
    return kind is None or isinstance(kind, dict)


def _parameters(endpoint: Endpoint) -> list[dict[str, Any]]:
    """Return the OpenAPI Parameter Objects for the endpoint's path, query and headers."""
    parameters: list[dict[str, Any]] = [
        {"name": name, "in": "path", "required": True, "schema": {"type": "string", "minLength": 1}}
        for name in _PATH_PARAMETER.findall(endpoint.path)
    ]
    for place, declared in (("query", endpoint.query), ("header", endpoint.headers)):
        for key, (text, kind, default, required) in declared.items():
            schema = msgspec.json.schema(kind)
            if default is not None:
                schema["default"] = default
            parameters.append({"name": key, "in": place, "description": text, "required": required, "schema": schema})
    return parameters


def _responses(endpoint: Endpoint) -> dict[str, Any]:
    """Return the OpenAPI Responses Object of the endpoint, including its errors."""
    content = {"content": {kind: {"schema": endpoint.schema} for kind in endpoint.media_type.split(",")}}
    problem = {"content": {"application/problem+json": {"schema": {"$ref": "#/components/schemas/ProblemDetails"}}}}
    responses: dict[str, Any] = {}
    for status, text in endpoint.responses.items():
        responses[str(status)] = {"description": text}
        if status != 204:
            responses[str(status)] |= content
    for status, text in endpoint.errors.items():
        responses[str(status)] = {"description": text, **problem}
    responses["default"] = {"description": "an error (RFC 9457)", **problem}
    return responses


def _operation(endpoint: Endpoint, security: list[Any], *, single: bool) -> dict[str, Any]:
    """Return the OpenAPI Operation Object of an endpoint. `single` means that its path has no other method."""
    name = "_".join(re.findall(r"\w+", endpoint.path)) or "page"
    operation: dict[str, Any] = {
        "summary": endpoint.summary,
        "operationId": name if single else f"{endpoint.method.lower()}_{name}",
        "security": security if endpoint.needs_token else [],
        "responses": _responses(endpoint),
    }
    if parameters := _parameters(endpoint):
        operation["parameters"] = parameters
    if endpoint.body is not None:
        content = {media_type: {"schema": endpoint.body} for media_type in endpoint.body_types}
        operation["requestBody"] = {"required": True, "content": content}
    return operation
