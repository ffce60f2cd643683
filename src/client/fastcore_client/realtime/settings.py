"""Where the application finds the real-time server, and the secrets that the two share."""

import functools
import os
from typing import TYPE_CHECKING

from fastcore_client.realtime.errors import RealtimeError

if TYPE_CHECKING:
    from fastcore_client.realtime.server_api import ServerApi
    from fastcore_client.realtime.testing import FakeServer

URL_VARIABLE = "FASTCORE_REALTIME_URL"
API_KEY_VARIABLE = "FASTCORE_REALTIME_API_KEY"
TOKEN_VARIABLE = "FASTCORE_REALTIME_TOKEN_SECRET"  # noqa: S105
WEBHOOK_VARIABLE = "FASTCORE_REALTIME_WEBHOOKS_SECRET"  # The server reads its `webhooks.secret` from the same one.

fakes: list["FakeServer"] = []
"""The open test doubles. The last one replaces the server for all threads."""


def is_configured() -> bool:
    """Return whether this process has been told about a real-time server."""
    return bool(fakes or (os.environ.get(URL_VARIABLE) and os.environ.get(API_KEY_VARIABLE)))


def server_api() -> "ServerApi":
    """Return the client of the configured server. Raises RealtimeError if there is none."""
    if fakes:
        return fakes[-1]
    if not is_configured():
        raise RealtimeError(f"{URL_VARIABLE} and {API_KEY_VARIABLE} must be set; `fastcore up` sets them")
    return _create_api(os.environ[URL_VARIABLE], os.environ[API_KEY_VARIABLE])


def secret(variable: str) -> str:
    """Return the secret in an environment variable. Raises RealtimeError if it is missing or empty."""
    if fakes:
        return fakes[-1].secret
    value = os.environ.get(variable, "")
    if not value.strip():
        raise RealtimeError(f"{variable} must be set to the secret that the real-time server has")
    return value


@functools.lru_cache(maxsize=1)
def _create_api(urls: str, api_key: str) -> "ServerApi":
    from fastcore_client.realtime.server_api import ServerApi  # It imports `http.client` and `ssl`, which is slow.

    return ServerApi(urls.split(","), api_key)
