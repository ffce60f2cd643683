"""Who is connected, and sending them away."""

from typing import Any

import falcon
from msgspec import Struct

from fastcore_services.common.control.audit import details
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.realtime.control.queries import PAGING, Workers, limit_of, link_next, only
from fastcore_services.realtime.core.codes import FORCE_DISCONNECT


class Client(Struct, kw_only=True):
    client: str
    user: str
    """Empty: nobody in particular."""
    worker: str
    channels: int
    behind_bytes: int
    """Of what was published since he got the last message that his socket had room for; 0: he has it all."""


class Subscribed(Struct, kw_only=True):
    channel: str
    positioned: bool
    """Nothing may be missing."""
    given: bool
    """By the server: he did not ask."""
    expires: int
    """Seconds since 1970; 0: it does not."""


class ClientDetails(Client, kw_only=True):
    info: str
    """JSON that others see of him; empty: nothing."""
    expires: int
    subscriptions: list[Subscribed]


class ClientViews:
    def __init__(self, workers: Workers):
        self._workers = workers
        none = {404: "there is no such client"}
        farewell = {
            "code": f"he comes back after 3000 to 3499, and not after 3500 to 3999 ({FORCE_DISCONNECT.code})",
            "reason": f"({FORCE_DISCONNECT.reason})",
        }
        gone = {200: "how many were sent away"}
        self.endpoints = (
            Endpoint(
                "/connections",
                'Clients of all workers. Link has the next page (rel="next").',
                self.listed,
                schema=list[Client],
                query={
                    "user": "his; empty: of those without a user",
                    "slow": "true: only those who read more slowly than they are sent to",
                    **PAGING,
                },
            ),
            Endpoint("/connections/{client}", "One of them.", self.show, schema=ClientDetails, errors=none),
            Endpoint(
                "/connections/{client}",
                "Sends him away.",
                self.dismiss,
                method="DELETE",
                responses=gone,
                errors=none,
                query=farewell,
            ),
            Endpoint(
                "/users/{user}/connections",
                "Sends all clients of a user away.",
                self.dismiss_user,
                method="DELETE",
                responses=gone,
                query=farewell,
            ),
        )

    def listed(self, req: falcon.Request, resp: falcon.Response) -> None:
        only(req, "user", "slow", "limit", "after")
        limit = limit_of(req)
        told = self._workers.ask(
            "list_clients",
            user=req.get_param("user"),
            slow=bool(req.get_param_as_bool("slow")),
            after=req.get_param("after", default=""),
            limit=limit,
        )
        found = sorted((client for clients in told for client in clients), key=lambda client: client["client"])
        resp.media = found[:limit]
        if len(found) >= limit:
            link_next(req, resp, found[limit - 1]["client"])

    def show(self, req: falcon.Request, resp: falcon.Response, client: str) -> None:
        told = self._workers.ask("describe_client", client=client)
        if not told:
            raise falcon.HTTPNotFound(description="there is no such client")
        resp.media = told[0]

    def dismiss(self, req: falcon.Request, resp: falcon.Response, client: str) -> None:
        if not self._dismiss(req, resp, client=client, user=None):
            raise falcon.HTTPNotFound(description="there is no such client")

    def dismiss_user(self, req: falcon.Request, resp: falcon.Response, user: str) -> None:
        self._dismiss(req, resp, client=None, user=user)

    def _dismiss(self, req: falcon.Request, resp: falcon.Response, **whom: Any) -> int:
        only(req, "code", "reason")
        code = req.get_param_as_int("code", min_value=3000, max_value=4999, default=FORCE_DISCONNECT.code)
        reason = req.get_param("reason", default=FORCE_DISCONNECT.reason)
        if len(reason.encode()) > 123:  # RFC 6455, 5.5
            raise falcon.HTTPBadRequest(description="reason: a Close frame has room for 123 bytes")
        number = sum(self._workers.ask("dismiss", code=code, reason=reason, **whom))
        details(req).update(code=code, number=number)
        resp.media = {"disconnected": number}
        return number
