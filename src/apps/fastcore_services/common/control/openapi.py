"""One table of endpoints is both Falcon's routes and the OpenAPI 3.1 document, so the two cannot differ."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Literal
from urllib.parse import quote, unquote

import falcon
import msgspec

from fastcore import __version__

BODY_BYTES = 65_536

Handler = Callable[..., None]
"""Gets request and response, and what the path names as keywords."""

_NAMES = re.compile(r"{(\w+)}")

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
    """One method of a path: what it answers, and who answers it."""

    path: str
    """With names of what varies: `/queues/{queue}`."""
    summary: str
    handler: Handler
    media_type: str = "application/json"
    schema: Any = field(default_factory=lambda: {"type": "object"})
    """Of the answer: JSON Schema, or a type that msgspec can describe."""
    answers: dict[int, str] = field(default_factory=lambda: {200: "the answer"})
    refusals: dict[int, str] = field(default_factory=dict)
    """Statuses that are answered with a problem document, and when."""
    needs_token: bool = True
    method: Literal["GET", "POST", "PUT", "DELETE"] = "GET"
    body: Any = None
    """The same of the document that is sent."""
    body_types: tuple[str, ...] = (falcon.MEDIA_JSON,)
    body_bytes: int = BODY_BYTES
    query: Mapping[str, str] = field(default_factory=dict)
    """Parameters by name, each with what it means."""
    headers: Mapping[str, str] = field(default_factory=dict)
    """Optional request headers by name, each with a description."""


class _Resource:
    """The methods of one path.

    What changes something must be a request that a page of a foreign site cannot make a browser send without asking
    first: without a token the peer's address alone lets a request in, and a browser on this machine has that. A PUT or
    a DELETE is one by itself, a POST by the media type of its body.
    """

    def __init__(self, endpoints: Sequence[Endpoint]):
        for endpoint in endpoints:
            setattr(
                self,
                f"on_{endpoint.method.lower()}",
                _reading(endpoint) if endpoint.method == "GET" else _changing(endpoint),
            )
            if endpoint.method == "GET":
                self.on_head = _reading(endpoint)


def _reading(endpoint: Endpoint) -> Handler:
    def answer(req: falcon.Request, resp: falcon.Response, **names: str) -> None:
        endpoint.handler(req, resp, **_decoded(names))

    return answer


def _changing(endpoint: Endpoint) -> Handler:
    def answer(req: falcon.Request, resp: falcon.Response, **names: str) -> None:
        needs_type = endpoint.body is not None or endpoint.method == "POST"
        if needs_type and (req.content_type or "").partition(";")[0].strip().lower() not in endpoint.body_types:
            raise falcon.HTTPUnsupportedMediaType(description=f"send Content-Type: {' or '.join(endpoint.body_types)}")
        if (req.content_length or 0) > endpoint.body_bytes:
            raise falcon.HTTPContentTooLarge(description=f"a body has at most {endpoint.body_bytes} bytes")
        endpoint.handler(req, resp, **_decoded(names))

    return answer


class EncodedPaths:
    """Falcon middleware for tables whose paths have names in them, before all others. It keeps the path as it was sent,
    in which a name may have an encoded slash; WSGI's PATH_INFO is decoded as a whole."""

    def process_request(self, req: falcon.Request, resp: falcon.Response) -> None:
        sent = str(req.env.get("RAW_URI", "")).partition("?")[0]
        req.path = sent if unquote(sent) == req.path else quote(req.path)


def _decoded(names: dict[str, str]) -> dict[str, str]:
    return {name: unquote(value) for name, value in names.items()}


def by_path(endpoints: Sequence[Endpoint]) -> dict[str, list[Endpoint]]:
    found: dict[str, list[Endpoint]] = {}
    for endpoint in endpoints:
        found.setdefault(endpoint.path, []).append(endpoint)
    return found


def add_routes(app: "falcon.App[Any, Any]", endpoints: Sequence[Endpoint]) -> None:
    for path, methods in by_path(endpoints).items():
        app.add_route(path, _Resource(methods))


def document(title: str, endpoints: Sequence[Endpoint]) -> dict[str, Any]:
    """The OpenAPI document of `endpoints`."""
    endpoints, components = _described(endpoints)
    paths = {
        path: {endpoint.method.lower(): _operation(endpoint, single=len(methods) == 1) for endpoint in methods}
        for path, methods in by_path(endpoints).items()
    }
    return {
        "openapi": "3.1.0",
        "info": {"title": title, "version": __version__},
        "paths": paths,
        "components": {
            "schemas": {"Problem": PROBLEM, **components},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


def _described(endpoints: Sequence[Endpoint]) -> tuple[list[Endpoint], dict[str, Any]]:
    """With schemas in place of types, and what they refer to."""
    types = [kind for endpoint in endpoints for kind in (endpoint.schema, endpoint.body) if not _is_schema(kind)]
    made, components = msgspec.json.schema_components(types, ref_template="#/components/schemas/{name}")
    schemas = iter(made)

    def schema(kind: Any) -> Any:
        return kind if _is_schema(kind) else next(schemas)

    return [replace(one, schema=schema(one.schema), body=schema(one.body)) for one in endpoints], components


def _is_schema(kind: Any) -> bool:
    return kind is None or isinstance(kind, dict)


def _operation(endpoint: Endpoint, *, single: bool) -> dict[str, Any]:
    name = "_".join(re.findall(r"\w+", endpoint.path)) or "page"
    parameters = [
        {"name": name, "in": "path", "required": True, "schema": {"type": "string"}}
        for name in _NAMES.findall(endpoint.path)
    ]
    parameters += [
        {"name": name, "in": location, "description": text, "schema": {"type": "string"}}
        for location, described in (("query", endpoint.query), ("header", endpoint.headers))
        for name, text in described.items()
    ]
    content = {"content": {endpoint.media_type: {"schema": endpoint.schema}}}
    problem = {"content": {"application/problem+json": {"schema": {"$ref": "#/components/schemas/Problem"}}}}
    operation: dict[str, Any] = {
        "summary": endpoint.summary,
        "operationId": name if single else f"{endpoint.method.lower()}_{name}",
        "security": [{"token": []}] if endpoint.needs_token else [],
        "responses": {
            **{
                str(status): {"description": text} | ({} if status == 204 else content)
                for status, text in endpoint.answers.items()
            },
            **{str(status): {"description": text, **problem} for status, text in endpoint.refusals.items()},
            "default": {"description": "an error (RFC 9457)", **problem},
        },
    }
    if parameters:
        operation["parameters"] = parameters
    if endpoint.body is not None:
        content = {media_type: {"schema": endpoint.body} for media_type in endpoint.body_types}
        operation["requestBody"] = {"required": True, "content": content}
    return operation
