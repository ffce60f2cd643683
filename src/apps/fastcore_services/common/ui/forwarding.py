"""Forwards the console's API requests to the control plane of another instance.

The console has no credentials of its own. It passes on the client's token and address, and the instance applies its own
access control to them. An instance is not trusted either: its responses are served from the console's origin, so only
data is passed back, never anything that a browser would execute or follow.
"""

import re
from http import HTTPStatus
from urllib.parse import unquote

import falcon
import gevent
import gevent.lock

from fastcore_services.common.clients.http import WIRE_BYTES_MAX, Connection, Response
from fastcore_services.common.clients.instance import InstanceConnector
from fastcore_services.common.config.console import Instance
from fastcore_services.common.control.guard import CLIENT_HEADER, LOCAL_NAMES, host_name

STATUS_SECONDS = 4.0  # Browsers open only six connections per server, so polls of hung instances must end soon.
READ_SECONDS = 15.0
WRITE_SECONDS = 75.0  # A gateway can take a minute to apply a new configuration.
CONCURRENT_MAX = 32  # The limit applies to each instance in each worker.

METHODS = ("GET", "HEAD", "POST", "PUT", "DELETE")
REQUEST_HEADERS = ("Authorization", "Content-Type", "Idempotency-Key", "If-Match", "Origin")
# An instance may restrict a request that has passed through a proxy, so the console must not hide that it has.
PROXY_HEADERS = ("Forwarded", "X-Forwarded-For", "X-Real-IP")
RESPONSE_HEADERS = ("ETag", "Idempotent-Replayed", "Retry-After", "WWW-Authenticate")
DATA_TYPES = ("application/json", "application/problem+json", "application/yaml", "text/plain")

_STATUSES = frozenset(status for status in HTTPStatus if 200 <= status < 300 or status >= 400)
_TARGET = re.compile(r"(/[^/?#\\]+)+(\?[^#]*)?")
_NEXT_LINK = re.compile(r'<(/[^<>]*)>; *rel="?next"?')


class Forwarder:
    """Forwards the requests under the path `prefix` to one instance.

    Args:
        has_token: Whether the console's own control plane has a `control_token`.
    """

    def __init__(self, name: str, instance: Instance, prefix: str, has_token: bool):
        self._name = name
        self._instance = instance
        self._prefix = prefix
        self._has_token = has_token
        self._connector = InstanceConnector(instance)
        self._permits = gevent.lock.BoundedSemaphore(CONCURRENT_MAX)

    def forward(self, req: falcon.Request, resp: falcon.Response) -> None:
        """Send `req` to the instance, and copy its response to `resp`."""
        _check_request(req)
        target = self._target(req)
        if not self._permits.acquire(blocking=False):
            raise falcon.HTTPServiceUnavailable(
                description=f"{CONCURRENT_MAX} requests are already waiting for {self._name}; try again later",
                retry_after=1,
            )
        is_read = req.method in ("GET", "HEAD")
        if not is_read:
            seconds = WRITE_SECONDS
        elif target == "/status":
            seconds = STATUS_SECONDS
        else:
            seconds = READ_SECONDS
        subject = f"{self._name} at {self._instance.url}"
        caution = "" if is_read else "; check whether the change was made before you repeat it"
        try:
            with gevent.Timeout(seconds, TimeoutError()):
                self._exchange(req, resp, target, seconds)
        except TimeoutError:
            raise falcon.HTTPGatewayTimeout(
                description=f"{subject} did not respond within {seconds:g} s{caution}"
            ) from None
        except (OSError, ValueError) as error:
            reason = getattr(error, "strerror", None) or str(error)
            raise falcon.HTTPBadGateway(description=f"the request to {subject} failed: {reason:.300}") from None
        finally:
            self._permits.release()

    def _target(self, req: falcon.Request) -> str:
        """Return the request target without the prefix. It stays encoded, because a key can contain a slash."""
        raw = str(req.env.get("RAW_URI", ""))
        target = raw.removeprefix(self._prefix)
        had_prefix = target != raw
        is_plain = had_prefix and target.isascii() and _is_header_safe(target) and " " not in target
        path, _, _ = target.partition("?")
        segments = map(unquote, path.split("/"))
        if not is_plain or not _TARGET.fullmatch(target) or not {".", ".."}.isdisjoint(segments):
            raise falcon.HTTPBadRequest(
                description="the path must be percent-encoded, and must not have empty, '.' or '..' segments"
            )
        return target

    def _exchange(self, req: falcon.Request, resp: falcon.Response, target: str, seconds: float) -> None:
        """Send `req` to the instance with only the allowed headers, and copy the response to `resp`."""
        body = req.bounded_stream.read()
        if len(body) != (req.content_length or 0):
            raise falcon.HTTPBadRequest(description="the request body is shorter than its Content-Length")
        headers = {}
        for name in (*REQUEST_HEADERS, *PROXY_HEADERS):
            if value := req.get_header(name):
                headers[name] = value
        # An instance may restrict proxied requests, so mark the request as proxied unless it is surely local. A
        # console with a token may be exposed through a tunnel, which no header reveals.
        if self._has_token or host_name(req.get_header("Host", default="localhost")) not in LOCAL_NAMES:
            headers.setdefault("Forwarded", "for=unknown")
        if not all(map(_is_header_safe, headers.values())):
            raise falcon.HTTPBadRequest(description="header values must not contain control characters")
        headers["Host"] = self._connector.host_header
        headers[CLIENT_HEADER] = req.env.get("REMOTE_ADDR") or "unix"
        with self._connector.connect(seconds) as connection:
            response = connection.request(req.method, target, headers.items(), body)
            self._copy_response(response, connection, resp)

    def _copy_response(self, response: Response, body: Connection, resp: falcon.Response) -> None:
        """Copy the status, body and harmless headers to `resp`. Raises ValueError for anything but plain data."""
        if response.status == HTTPStatus.UNAUTHORIZED and self._has_token:
            # The console has accepted this token, so asking the user to sign in again would not help.
            raise falcon.HTTPForbidden(
                description=f"{self._name} rejected the console's token; give all instances the same control_token"
            )
        if response.status not in _STATUSES:
            raise ValueError(f"the console does not pass on status {response.status}; check the instance's url")
        media_type = response.joined("Content-Type").partition(";")[0].strip().lower()
        # Another type is accepted only if the body is empty.
        if media_type not in DATA_TYPES and body.read(1):
            raise ValueError(
                f"the console passes on only JSON and text, but the response has status {response.status} and type "
                f"{media_type!r:.60}; check the instance's url, or send this request to it directly"
            )
        resp.status = response.status
        resp.data = body.readall()
        if media_type in DATA_TYPES:
            # The instance's parameters are dropped, because a browser would use a second type that follows them.
            resp.content_type = f"{media_type}; charset=utf-8"
        for name in RESPONSE_HEADERS:
            value = response.joined(name)
            if value and _is_header_safe(value):
                resp.set_header(name, value)
        link = _NEXT_LINK.fullmatch(response.joined("Link"))
        if link and _is_header_safe(link[1]):
            resp.set_header("Link", f"<{self._prefix}{link[1]}>; rel=next")


def _check_request(req: falcon.Request) -> None:
    """Raise an HTTP error for a request that must not be forwarded, such as one that already has been."""
    if req.get_header(CLIENT_HEADER) is not None:
        raise falcon.HTTPForbidden(
            description="a request that a console has forwarded is not forwarded again; list the instance in the "
            "first console's settings"
        )
    if req.method not in METHODS:
        raise falcon.HTTPMethodNotAllowed(METHODS)
    if req.get_header("Transfer-Encoding") is not None:
        raise falcon.HTTPLengthRequired(description="a forwarded request with a body must have a Content-Length")
    if (req.content_length or 0) > WIRE_BYTES_MAX:
        raise falcon.HTTPContentTooLarge(description=f"the request body must have at most {WIRE_BYTES_MAX} bytes")


def _is_header_safe(text: str) -> bool:
    return re.search(r"[\x00-\x1f\x7f]", text) is None
