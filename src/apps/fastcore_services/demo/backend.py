"""A client for the real-time backend: calls its HTTP API and signs user tokens."""

import json
import time
from typing import Any

import falcon

from fastcore_client.realtime import RealtimeError
from fastcore_client.realtime.server_api import ServerApi
from fastcore_services.demo.settings import Settings

TOKEN_SECONDS = 30 * 86_400


class Backend:
    """A client for the HTTP API of the real-time (WebSocket) server through which the demos publish messages."""

    def __init__(self, settings: Settings):
        self._settings = settings
        self._api = ServerApi(settings.api.split(","), settings.api_key) if settings.api else None

    def call(self, method: str, **request: Any) -> Any:
        """Send `POST /api/<method>` to the real-time server, and return the `result` field of the response.

        Raises RealtimeError if the server is not configured, is unreachable or returns an error.
        """
        if self._api is None:
            raise RealtimeError("no real-time backend is configured: set FASTCORE_REALTIME_URL or --realtime")
        return self._api.call(method, json.dumps(request).encode())

    def token(self, user: str, name: str) -> str:
        """Return a JWT that authenticates the user to the backend and to this application. Other users see `name`."""
        import jwt  # It loads `cryptography`, which an unused demo and the task worker do not need.

        claims = {"sub": user, "info": {"name": name}, "exp": int(time.time()) + TOKEN_SECONDS}
        return jwt.encode(claims, jwt.Key.load(self._secret(), "HS256"))

    def authenticate(self, req: falcon.Request) -> tuple[str, str]:
        """Return the user ID and name from the request's bearer token.

        Raises falcon.HTTPUnauthorized if the token is missing or invalid.
        """
        import jwt

        try:
            claims = jwt.decode((req.auth or "").removeprefix("Bearer "), jwt.Key.load(self._secret(), "HS256"))
            return claims["sub"], claims["info"]["name"]
        except jwt.InvalidTokenError, KeyError, TypeError:
            raise falcon.HTTPUnauthorized(
                description="a valid bearer token is required; get one with POST /people"
            ) from None

    def _secret(self) -> str:
        if not self._settings.token_secret:
            raise falcon.HTTPServiceUnavailable(description="FASTCORE_REALTIME_TOKEN_SECRET must be set to sign tokens")
        return self._settings.token_secret
