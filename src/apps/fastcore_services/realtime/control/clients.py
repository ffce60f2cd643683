"""Admin endpoints that list, inspect and disconnect clients."""

from typing import Any

import falcon
from msgspec import Struct

from fastcore_services.common.control.audit import details
from fastcore_services.common.control.inputs import Parameter, integer, link_next_page
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.realtime.control.queries import PAGING, Workers
from fastcore_services.realtime.core.codes import FORCE_DISCONNECT


class Client(Struct, kw_only=True):
    """A summary of one connected client."""

    client: str
    user: str
    """The user ID, or empty for an anonymous client."""
    address: str = ""
    """The client's IP address, according to `trusted_proxies`. Empty for a Unix socket."""
    connected_at: int = 0
    """The Unix time in seconds at which the client connected."""
    transport: str = "websocket"
    """`websocket`, `http_stream` or `sse`."""
    protocol: str = "json"
    """The encoding: `json` or `protobuf`."""
    worker: str
    channels: int
    behind_bytes: int
    """The client's lag, as bytes of the shared message buffer that it has yet to catch up on. 0 if up to date."""


class SubscriptionDetails(Struct, kw_only=True):
    """A client's subscription to one channel."""

    channel: str
    positioned: bool
    """Whether the server detects missed publications for this subscription."""
    server_side: bool
    """Whether the server, rather than the client, created the subscription."""
    expires: int
    """The Unix time in seconds at which the subscription expires, or 0 if it never does."""


class ClientDetails(Client, kw_only=True):
    """A connected client's summary, plus its subscriptions, application-defined metadata and session expiry.

    `expires` is the Unix time in seconds at which the client's authentication expires, or 0 if it never does.
    """

    info: str
    """JSON metadata about the client, such as a display name, that other clients can see. Empty if there is none."""
    expires: int
    subscriptions: list[SubscriptionDetails]


class ClientViews:
    """The `/connections` and `/users` endpoints, which list, inspect and disconnect clients."""

    def __init__(self, workers: Workers):
        self._workers = workers
        not_found = {404: "Client not found"}
        unconfirmed = {503: "A worker has not confirmed the request"}
        close_params = {
            "code": Parameter(
                "Clients reconnect after 3000 to 3499, but not after 3500 to 3999",
                integer(3000, 4999),
                FORCE_DISCONNECT.code,
            ),
            "reason": Parameter("Close reason, of at most 123 bytes", str, FORCE_DISCONNECT.reason),
        }
        disconnected = {200: "The number of disconnected clients"}
        self.endpoints = (
            Endpoint(
                "/connections",
                'List the clients of all workers. The Link header (rel="next") points to the next page.',
                self.list_clients,
                schema=list[Client],
                query={
                    "user": Parameter("Return only this user's clients; an empty value selects anonymous clients"),
                    "slow": Parameter("If true, return only clients that read too slowly to keep up", bool, False),
                    **PAGING,
                },
            ),
            Endpoint(
                "/connections/{client}", "Return a client's details.", self.show, schema=ClientDetails, errors=not_found
            ),
            Endpoint(
                "/connections/{client}",
                "Disconnect a client.",
                self.disconnect,
                method="DELETE",
                responses=disconnected,
                errors=not_found | unconfirmed,
                query=close_params,
            ),
            Endpoint(
                "/users/{user}/connections",
                "Disconnect all clients of a user.",
                self.disconnect_user,
                method="DELETE",
                responses=disconnected,
                errors=unconfirmed,
                query=close_params,
            ),
        )

    def list_clients(
        self, req: falcon.Request, resp: falcon.Response, limit: int, after: str | None, **filters: Any
    ) -> None:
        """Merge the workers' pages of clients into one page, in the order of the client IDs."""
        replies = self._workers.query("list_clients", after=after or "", limit=limit, **filters)
        found = []
        for clients in replies:
            found += clients
        found.sort(key=lambda client: client["client"])
        resp.media = found[:limit]
        if len(found) >= limit:
            link_next_page(req, resp, after=found[limit - 1]["client"])

    def show(self, req: falcon.Request, resp: falcon.Response, client: str) -> None:
        replies = self._workers.query("describe_client", client=client)
        if not replies:
            raise falcon.HTTPNotFound(description=f"client {client!r} is not connected")
        for subscription in replies[0]["subscriptions"]:
            # Rename the internal field `given` to its public name, `server_side`.
            subscription["server_side"] = subscription.pop("given")
        resp.media = replies[0]

    def disconnect(self, req: falcon.Request, resp: falcon.Response, client: str, **close: Any) -> None:
        if not self._disconnect(req, resp, client=client, user=None, **close):
            raise falcon.HTTPNotFound(description=f"client {client!r} is not connected")

    def disconnect_user(self, req: falcon.Request, resp: falcon.Response, user: str, **close: Any) -> None:
        self._disconnect(req, resp, client=None, user=user, **close)

    def _disconnect(self, req: falcon.Request, resp: falcon.Response, code: int, reason: str, **selector: Any) -> int:
        """Make all workers disconnect the clients that match `selector`, and return their total number."""
        if len(reason.encode()) > 123:  # The payload limit of a Close frame, less the code (RFC 6455, section 5.5).
            raise falcon.HTTPBadRequest(description="reason must be at most 123 bytes long to fit into a Close frame")
        command = ("dismiss", {"code": code, "reason": reason, **selector})
        number = sum(self._workers.node.messenger.execute([command]))
        details(req).update(code=code, number=number)
        resp.media = {"disconnected": number}
        return number
