"""What only the broker's control plane can say, asked over HTTP. Operators ask seldom: a thread for each is enough."""

import asyncio
import http.client
from contextlib import closing
from typing import Any, TypeVar
from urllib.parse import parse_qs, quote, urlencode, urlsplit

import msgspec

from fastcore_services.cli.control_client import connect
from fastcore_services.common.config.tls import ClientTls
from fastcore_services.common.config.units import Address
from fastcore_services.common.control.guard import bearer_header
from fastcore_services.tasks.rpc.errors import Refused
from fastcore_services.tasks.rpc.messages import pb

SECONDS = 30.0
REASONS = {400: pb.REASON_INVALID, 404: pb.REASON_NOT_FOUND, 409: pb.REASON_STALE, 507: pb.REASON_FULL}

T = TypeVar("T")


class Problem(msgspec.Struct):
    """RFC 9457."""

    title: str = ""
    detail: str = ""


class Control:
    def __init__(self, address: Address, token: str, tls: ClientTls | None = None):
        self._address, self._token, self._tls = address, token, tls

    async def ask(self, method: str, *path: str, body: Any = None) -> bytes:
        """path: each part as it is, not quoted. body: becomes JSON. Raises Refused."""
        target = "/" + "/".join(quote(part, safe="") for part in path)
        sent = None if body is None else msgspec.json.encode(body)
        status, text, _ = await asyncio.to_thread(self._ask, method, target, sent)
        return self._good(status, text)

    async def ask_for(self, kind: type[T], *path: str) -> T:
        """As `ask`, by GET, of an answer in JSON."""
        return msgspec.json.decode(await self.ask("GET", *path), type=kind)

    async def page(self, kind: type[T], path: str, query: dict[str, Any]) -> tuple[T, str]:
        """Of a long list, and the mark behind which the next one begins: `after` of the query for it. Empty: that was
        all."""
        status, text, link = await asyncio.to_thread(self._ask, "GET", f"/{path}?{urlencode(query)}", None)
        found = msgspec.json.decode(self._good(status, text), type=kind)
        target = link[1:].partition(">")[0]  # </jobs?state=dead&after=...>; rel=next
        return found, parse_qs(urlsplit(target).query).get("after", [""])[0]

    @staticmethod
    def _good(status: int, text: bytes) -> bytes:
        if status < 300:
            return text
        try:
            problem = msgspec.json.decode(text, type=Problem)
        except msgspec.DecodeError:
            problem = Problem(f"the control plane answers {status}")
        raise Refused(REASONS.get(status, pb.REASON_UNAVAILABLE), problem.detail or problem.title)

    def _ask(self, method: str, target: str, body: bytes | None) -> tuple[int, bytes, str]:
        address, tls = self._address, self._tls
        headers = {"Content-Type": "application/json"}  # also where nothing is sent: no foreign page's form can say it
        if self._token:
            headers["Authorization"] = bearer_header(self._token)
        try:
            context = tls.ssl_context() if tls else None  # Built for each call, so that renewed files are used.
            with closing(connect(address, SECONDS, context, tls.server_name if tls else None)) as connection:
                connection.request(method, target, body, headers)
                answer = connection.getresponse()
                return answer.status, answer.read(), answer.headers.get("Link", "")
        except (OSError, http.client.HTTPException) as error:
            raise Refused(pb.REASON_UNAVAILABLE, f"the control plane at {address}: {error}") from None
