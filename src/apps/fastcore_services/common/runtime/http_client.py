"""An HTTP client for worker greenlets. It limits time and response size, and ignores redirects and proxies."""

import ssl
import urllib.request
from http.client import HTTPException
from typing import Any

import gevent


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Rejects redirects, which would let an attacker substitute another server for the trusted one."""

    def redirect_request(self, *args: Any, **kwargs: Any) -> None:
        return None


def opener(url: str, ca_file: str | None = None) -> urllib.request.OpenerDirector:
    """Return an opener for `url` that follows no redirects and ignores HTTP_PROXY and related variables."""
    handlers: list[Any] = [urllib.request.ProxyHandler({}), _NoRedirects()]
    if url.startswith("https:"):
        handlers.append(urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=ca_file)))
    return urllib.request.build_opener(*handlers)


def read(
    opener: urllib.request.OpenerDirector, request: urllib.request.Request, timeout: float, bytes_max: int
) -> bytes:
    """Send `request` and return the response body.

    Raises:
        OSError: The request failed, took more than `timeout` seconds in total, or got a status other than 2xx.
        ValueError: The body is longer than `bytes_max`.
    """
    # The socket timeout restarts with every byte received, so a separate timer limits the total time.
    timeout_error = TimeoutError(f"the response was not complete after {timeout:g} s")
    try:
        with gevent.Timeout(timeout, timeout_error), opener.open(request, timeout=timeout) as response:
            data: bytes = response.read(bytes_max + 1)
    except HTTPException as error:
        raise OSError(f"invalid HTTP response: {error!r}") from error
    if len(data) > bytes_max:
        raise ValueError(f"the response is longer than {bytes_max} bytes")
    return data
