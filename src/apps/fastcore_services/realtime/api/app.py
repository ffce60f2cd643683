"""`POST /api/<method>`: the key, and the routes."""

import hmac
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import falcon

from fastcore_services.common.control import openapi, problems
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.realtime.api.methods import Method, Methods

if TYPE_CHECKING:
    from fastcore_services.realtime.collab.room_manager import Rooms
    from fastcore_services.realtime.data.node import Node

BODY_BYTES = 8 << 20
DOCUMENT = "/api/openapi.json"


def create_app(node: "Node", rooms: "Rooms | None" = None) -> "falcon.App[Any, Any]":
    """rooms: of live collaboration, where that is on."""
    key = node.settings.api_key.get_secret_value() if node.settings.api_key else None
    app: falcon.App[Any, Any] = falcon.App(middleware=[KeyGuard(key)])
    problems.install(app)
    methods = Methods(node, _of_documents(rooms) if rooms is not None else {})
    endpoints = [
        Endpoint(
            f"/api/{name}",
            method.summary,
            _handler(methods, name),
            method="POST",
            body=method.request,
            body_bytes=BODY_BYTES,
            responses={200: "`result`, or `error` with `code` and `message`"},
            errors={401: "X-API-Key is missing or wrong"},
        )
        for name, method in methods.table.items()
    ]

    def describe(req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = openapi.document("fastcore realtime: API for backends", endpoints)

    endpoints.append(Endpoint(DOCUMENT, "This document.", describe))
    openapi.add_routes(app, endpoints)
    return app


def _of_documents(rooms: "Rooms") -> Mapping[str, Method]:
    from fastcore_services.realtime.api.documents import Documents  # what it needs is an extra

    return Documents(rooms).table


def _handler(methods: Methods, name: str) -> openapi.Handler:
    def answer(req: falcon.Request, resp: falcon.Response) -> None:
        resp.content_type = falcon.MEDIA_JSON
        resp.data = methods.answer(name, req.bounded_stream.read(BODY_BYTES + 1))

    return answer


class KeyGuard:
    """Falcon middleware that requires the API key. If no key is configured, every request is rejected.

    The check runs after routing and ignores the path, because Falcon routes `//api/info` like `/api/info`.
    """

    def __init__(self, key: str | None):
        self._key = key.encode() if key else None

    def process_resource(self, req: falcon.Request, resp: falcon.Response, resource: object, params: object) -> None:
        if self._key is None:
            raise falcon.HTTPUnauthorized(description="set api_key: without it the API is closed")
        given = req.get_header("X-API-Key") or req.get_param("api_key") or ""
        if not given and (req.auth or "").startswith("apikey "):
            given = (req.auth or "").removeprefix("apikey ")
        if not hmac.compare_digest(given.encode("latin-1", "replace"), self._key):
            raise falcon.HTTPUnauthorized(description="X-API-Key is missing or wrong")
