"""Where the application finds the real-time server."""

import functools
import os

from fastcore_client.realtime.errors import RealtimeError
from fastcore_client.realtime.server_api import ServerApi

URL_VARIABLE = "FASTCORE_REALTIME_URL"
API_KEY_VARIABLE = "FASTCORE_REALTIME_API_KEY"


def is_configured() -> bool:
    """Return whether this process has been told about a real-time server."""
    return bool(os.environ.get(URL_VARIABLE) and os.environ.get(API_KEY_VARIABLE))


def server_api() -> ServerApi:
    """Return the client of the configured server. Raises RealtimeError if there is none."""
    if not is_configured():
        raise RealtimeError(f"{URL_VARIABLE} and {API_KEY_VARIABLE} must be set; `fastcore up` sets them")
    return _create_api(os.environ[URL_VARIABLE], os.environ[API_KEY_VARIABLE])


@functools.lru_cache(maxsize=1)
def _create_api(urls: str, api_key: str) -> ServerApi:
    return ServerApi(urls.split(","), api_key)
