"""The real-time backend as an application uses it: publishes by its HTTP API, and signs tokens for its users.

PyPI `cent` does the first as well; here it is plain HTTP, to show how little it takes.
"""

import json
import time
import urllib.error
import urllib.request
from typing import Any

import falcon
import jwt

from fastcore_services.demo.settings import Settings

SECONDS = 5.0
TOKEN_SECONDS = 30 * 86_400


class BackendError(Exception):
    """It cannot be reached, or does not do what it is asked."""


class Backend:
    def __init__(self, settings: Settings):
        self._settings = settings

    def call(self, method: str, **request: Any) -> Any:
        """The `result` of `POST /api/<method>`. Raises BackendError."""
        settings = self._settings
        if not settings.api:
            raise BackendError("no real-time backend is named: FASTCORE_REALTIME_URL, or --realtime")
        sent = urllib.request.Request(  # noqa: S310
            f"{settings.api}/api/{method}",
            json.dumps(request).encode(),
            {"Content-Type": "application/json", "X-API-Key": settings.api_key},
        )
        try:
            with urllib.request.urlopen(sent, timeout=SECONDS) as answer:  # noqa: S310
                told = json.loads(answer.read())
        except (OSError, ValueError) as error:
            raise BackendError(f"the real-time backend does not answer: {error}") from None
        if "error" in told:
            raise BackendError(f"the real-time backend refuses: {told['error']['message']}")
        return told["result"]

    def token(self, user: str, name: str) -> str:
        """With which his browser connects, and by which we know him again. Others see `info` of him."""
        claims = {"sub": user, "info": {"name": name}, "exp": int(time.time()) + TOKEN_SECONDS}
        return jwt.encode(claims, self._secret(), "HS256")

    def bearer(self, req: falcon.Request) -> tuple[str, str]:
        """Id and name of who sent the request. Raises falcon.HTTPUnauthorized."""
        try:
            claims = jwt.decode((req.auth or "").removeprefix("Bearer "), self._secret(), ["HS256"])
            return claims["sub"], claims["info"]["name"]
        except (jwt.InvalidTokenError, KeyError, TypeError):
            raise falcon.HTTPUnauthorized(description="say who you are: POST /people") from None

    def _secret(self) -> str:
        if not self._settings.token_secret:
            raise falcon.HTTPServiceUnavailable(description="tokens need a secret: FASTCORE_REALTIME_TOKEN_SECRET")
        return self._settings.token_secret
