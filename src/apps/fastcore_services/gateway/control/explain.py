"""The control plane endpoint that explains how the active configuration would handle a request."""

from collections.abc import Callable
from ipaddress import ip_address
from typing import Any

import falcon
import msgspec

from fastcore_services.common.config.base import field_token
from fastcore_services.common.control.inputs import decode_body
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.explain.request import Request, build_request, parse_header, parse_url


class ExplainedRequest(msgspec.Struct, forbid_unknown_fields=True):
    """A request to explain. Each header has the form "Name: value", and `client` is the peer's IP address."""

    url: str
    method: str = "GET"
    headers: list[str] = []
    client: str | None = None
    listener: str | None = None


def explain_endpoint(settings: Callable[[], Gateway], explain: Callable[[Request], dict[str, Any]]) -> Endpoint:
    """Return the /explain endpoint. It uses POST, because the request's URL and headers may contain credentials."""

    def respond(req: falcon.Request, resp: falcon.Response) -> None:
        body = decode_body(req, ExplainedRequest)
        try:
            request = build_request(
                settings(),
                field_token(body.method),
                parse_url(body.url),
                [parse_header(line) for line in body.headers],
                None if body.client is None else ip_address(body.client),
                body.listener,
            )
        except ValueError as error:
            raise falcon.HTTPBadRequest(description=f"cannot explain the request: {error}") from None
        try:
            resp.media = explain(request)
        except OSError as error:
            raise falcon.HTTPServiceUnavailable(description=f"cannot explain the request: {error}") from None

    return Endpoint(
        "/explain",
        "Show the route, policies, cache key and forwarded request for a URL, without sending or changing anything.",
        respond,
        method="POST",
        body=ExplainedRequest,
        errors={400: "the request is malformed", 503: "the helper process failed"},
    )
