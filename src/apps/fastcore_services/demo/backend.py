"""A client for the real-time backend: calls its HTTP API and signs user tokens.

The `cent` package on PyPI can also call the API. This module uses plain HTTP to show how little code that needs.
"""

import json
import time
import urllib.error
import urllib.request
from typing import Any

import falcon

from fastcore_services.demo.settings import Settings

TIMEOUT_SECONDS = 5.0
TOKEN_SECONDS = 30 * 86_400


class BackendError(Exception):
    """The real-time backend is not configured, is unreachable or returned an error."""


class Backend:
    """A client for the HTTP API of the real-time (WebSocket) server through which the demos publish messages."""

    def __init__(self, settings: Settings):
        self._settings = settings

    def call(self, method: str, **request: Any) -> Any:
        """Send `POST /api/<method>` to the real-time server, and return the `result` field of the response.

        Raises BackendError if the server is not configured, is unreachable or returns an error.
        """
        settings = self._settings
        if not settings.api:
            raise BackendError("no real-time backend is configured: set FASTCORE_REALTIME_URL or --realtime")
        http_request = urllib.request.Request(  # noqa: S310
            f"{settings.api}/api/{method}",
            json.dumps(request).encode(),
            {"Content-Type": "application/json", "X-API-Key": settings.api_key},
        )
        try:
            with urllib.request.urlopen(http_request, timeout=TIMEOUT_SECONDS) as response:  # noqa: S310
                body = json.loads(response.read())
        except (OSError, ValueError) as error:
            raise BackendError(f"the request to the real-time backend failed: {error}") from None
        if "error" in body:
            raise BackendError(f"the real-time backend returned an error: {body['error']['message']}")
        return body["result"]

    def token(self, user: str, name: str) -> str:
        """Return a JWT that authenticates the user to the backend and to this application. Other users see `name`."""
        import jwt  # It loads `cryptography`, which an unused demo and the task worker do not need.

        claims = {"sub": user, "info": {"name": name}, "exp": int(time.time()) + TOKEN_SECONDS}
        return jwt.encode(claims, self._secret(), "HS256")

    def authenticate(self, req: falcon.Request) -> tuple[str, str]:
        """Return the user ID and name from the request's bearer token.

        Raises falcon.HTTPUnauthorized if the token is missing or invalid.
        """
        import jwt

        try:
            claims = jwt.decode((req.auth or "").removeprefix("Bearer "), self._secret(), ["HS256"])
            return claims["sub"], claims["info"]["name"]
        except (jwt.InvalidTokenError, KeyError, TypeError):
            raise falcon.HTTPUnauthorized(
                description="a valid bearer token is required; get one with POST /people"
            ) from None

    def _secret(self) -> str:
        if not self._settings.token_secret:
            raise falcon.HTTPServiceUnavailable(description="FASTCORE_REALTIME_TOKEN_SECRET must be set to sign tokens")
        return self._settings.token_secret
