"""HTTP from a greenlet of a worker to an address of the settings: bounded in time and size, and to no other address."""

import ssl
import urllib.request
from http.client import HTTPException, HTTPMessage
from typing import IO, Any

import gevent


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Whoever can make the server redirect would choose who is believed."""

    def redirect_request(
        self, req: urllib.request.Request, fp: IO[bytes], code: int, msg: str, headers: HTTPMessage, newurl: str
    ) -> None:
        return None


def opener(url: str, ca_file: str | None = None) -> urllib.request.OpenerDirector:
    """HTTP_PROXY and the like are not heeded."""
    handlers: list[Any] = [urllib.request.ProxyHandler({}), _NoRedirects()]
    if url.startswith("https:"):
        handlers.append(urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=ca_file)))
    return urllib.request.build_opener(*handlers)


def read(
    opener: urllib.request.OpenerDirector, request: urllib.request.Request, timeout: float, bytes_max: int
) -> bytes:
    """The answer's body, within `timeout` seconds in all. Redirects and other statuses than 200 to 299 are OSError, a
    longer body ValueError."""
    # The socket's own timeout begins anew with every byte; this one does not.
    late = TimeoutError(f"not complete after {timeout:g} s")
    try:
        with gevent.Timeout(timeout, late), opener.open(request, timeout=timeout) as answer:
            data: bytes = answer.read(bytes_max + 1)
    except HTTPException as error:
        raise OSError(f"no HTTP: {error!r}") from error
    if len(data) > bytes_max:
        raise ValueError(f"longer than {bytes_max} bytes")
    return data
