"""Handlers with which each worker replies to the admin API's queries about its clients and channels.

For paginated lists, each worker returns its first `limit` client IDs or channel names that sort after the cursor
`after`. The admin endpoint merges these replies and keeps the first `limit` items.
"""

import math
from collections.abc import Iterable, Mapping
from heapq import nlargest, nsmallest
from typing import Any

from fastcore_services.realtime.core.codes import CloseReason
from fastcore_services.realtime.data.node import Node
from fastcore_services.realtime.data.session import Session

Details = Mapping[str, Any]


class QueryHandlers:
    """Responds to the admin API's queries about this worker's clients and channels. Create one in every worker."""

    def __init__(self, node: Node):
        self._node = node
        for kind in ("list_clients", "describe_client", "list_channels", "describe_channels"):
            node.messenger.register(kind, getattr(self, f"_{kind}"))
        node.messenger.register("dismiss", self._disconnect)

    # --- clients ---

    def _list_clients(self, details: Details) -> list[dict[str, Any]]:
        """Return one page of this worker's clients for `GET /connections`. `details` holds the query parameters."""
        sessions = self._node.sessions
        client_ids: Iterable[str] = (
            sessions if details["user"] is None else [session.id for session in self._sessions_of(details["user"])]
        )
        if details["slow"]:
            client_ids = [client for client in client_ids if sessions[client].client.lagging]
        if details["after"]:
            client_ids = [client for client in client_ids if client > details["after"]]
        # Pages are ordered by client ID.
        return [self._summary(sessions[client]) for client in nsmallest(details["limit"], client_ids)]

    def _sessions_of(self, user: str) -> Iterable[Session]:
        if user:
            return self._node.users.of(user)
        return [session for session in self._node.sessions.values() if not session.user]

    def _summary(self, session: Session) -> dict[str, Any]:
        return {
            "client": session.id,
            "user": session.user,
            "address": session.address,
            "connected_at": session.connected_at,
            "transport": session.wire.transport,
            "protocol": session.wire.protocol,
            "worker": self._node.name,
            "channels": len(session.subscriptions),
            "behind_bytes": session.client.lag_bytes,
        }

    def _describe_client(self, details: Details) -> dict[str, Any] | None:
        """Return the details of a client, or None if it is not connected to this worker."""
        session = self._node.sessions.get(details["client"])
        if session is None:
            return None
        subscriptions = [
            {
                "channel": subscription.channel,
                "positioned": subscription.is_positioned,
                "given": subscription.is_server_side,  # The endpoint renames this to `server_side`.
                "expires": subscription.expires,
            }
            for subscription in session.subscriptions
        ]
        info = bytes(session.info).decode()
        return {**self._summary(session), "info": info, "expires": session.expires, "subscriptions": subscriptions}

    def _disconnect(self, details: Details) -> int:
        """Disconnect one client or all clients of a user, and return how many were disconnected."""
        if details["user"] is not None:
            selected = list(self._sessions_of(details["user"]))
        else:
            session = self._node.sessions.get(details["client"])
            selected = [] if session is None else [session]
        # A request that arrives late does not apply to the clients that have connected since it was sent.
        selected = [session for session in selected if session.connected_at <= details.get("sent_at", math.inf)]
        close_reason = CloseReason(details["code"], details["reason"])
        for session in selected:
            session.disconnect(close_reason)
        return len(selected)

    # --- channels ---

    def _list_channels(self, details: Details) -> list[str]:
        """Return one page of this worker's channel names for `GET /channels`. `details` holds the query parameters."""
        counts = self._node.count_subscribers()
        rates = self._node.metrics.rates
        text = details["text"]
        names = [name for name in counts.keys() | rates.channels() if text in name]
        match details["order"]:
            case "clients":
                return nlargest(details["limit"], names, key=lambda name: counts.get(name, 0))
            case "rate":
                return nlargest(details["limit"], names, key=rates.of)
        return nsmallest(details["limit"], (name for name in names if name > details["after"]))

    def _describe_channels(self, details: Details) -> list[tuple[int, float]]:
        """Return the client count and publications per second of each channel in `details["names"]`."""
        counts = self._node.count_subscribers()
        rates = self._node.metrics.rates
        return [(counts.get(name, 0), rates.of(name)) for name in details["names"]]
