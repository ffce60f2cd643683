"""A client for the broker's HTTP API. Admin calls are rare, so each one makes a blocking request in a thread."""

import asyncio
import http.client
from contextlib import closing
from typing import Any, TypeVar
from urllib.parse import parse_qs, quote, urlencode, urlsplit

import msgspec

from fastcore_services.common.config.tls import ClientTls
from fastcore_services.common.config.units import Address
from fastcore_services.common.control.client import connect
from fastcore_services.common.control.guard import bearer_header
from fastcore_services.tasks.rpc.errors import CallError
from fastcore_services.tasks.rpc.messages import pb

TIMEOUT_SECONDS = 30.0
REASONS = {400: pb.REASON_INVALID, 404: pb.REASON_NOT_FOUND, 409: pb.REASON_STALE, 507: pb.REASON_FULL}

T = TypeVar("T")


class Problem(msgspec.Struct):
    """An HTTP error body (RFC 9457 problem details)."""

    title: str = ""
    detail: str = ""


class ControlClient:
    """Calls the broker's HTTP API and converts its errors to `CallError`."""

    def __init__(self, address: Address, token: str, tls: ClientTls | None = None):
        self._address, self._token, self._tls = address, token, tls

    async def request(self, method: str, *path: str, body: Any = None) -> bytes:
        """Send a request with a JSON `body` to the broker's HTTP API, and return the response body.

        `path` holds the segments of the URL path, not yet percent-encoded. Raises CallError on failure.
        """
        target = "/" + "/".join(quote(part, safe="") for part in path)
        payload = None if body is None else msgspec.json.encode(body)
        status, text, _ = await asyncio.to_thread(self._send, method, target, payload)
        return self._check_status(status, text)

    async def request_json(self, kind: type[T], *path: str) -> T:
        """Send a GET request and decode the JSON response as `kind`."""
        return msgspec.json.decode(await self.request("GET", *path), type=kind)

    async def page(self, kind: type[T], path: str, query: dict[str, Any]) -> tuple[T, str]:
        """Return one page of a listing and the cursor of the next page, which is empty after the last page."""
        status, text, link_header = await asyncio.to_thread(self._send, "GET", f"/{path}?{urlencode(query)}", None)
        found = msgspec.json.decode(self._check_status(status, text), type=kind)
        # Extract the URL from a Link header such as `</jobs?state=dead&after=...>; rel=next`.
        target = link_header[1:].partition(">")[0]
        return found, parse_qs(urlsplit(target).query).get("after", [""])[0]

    @staticmethod
    def _check_status(status: int, text: bytes) -> bytes:
        if status < 300:
            return text
        try:
            details = msgspec.json.decode(text, type=Problem)
        except msgspec.DecodeError:
            details = Problem(f"the control plane returned HTTP {status}")
        raise CallError(REASONS.get(status, pb.REASON_UNAVAILABLE), details.detail or details.title)

    def _send(self, method: str, target: str, body: bytes | None) -> tuple[int, bytes, str]:
        address, tls = self._address, self._tls
        # The control plane's CSRF check requires this header even without a body.
        headers = {"Content-Type": "application/json"}
        if self._token:
            headers["Authorization"] = bearer_header(self._token)
        try:
            # Build the TLS context for each request, so that renewed certificate files take effect without a restart.
            context = tls.ssl_context() if tls else None
            with closing(connect(address, TIMEOUT_SECONDS, context, tls.server_name if tls else None)) as connection:
                connection.request(method, target, body, headers)
                response = connection.getresponse()
                return response.status, response.read(), response.headers.get("Link", "")
        except (OSError, http.client.HTTPException) as error:
            raise CallError(
                pb.REASON_UNAVAILABLE, f"request to the control plane at {address} failed: {error}"
            ) from None
