"""What each worker tells the control plane, whichever of them was asked: its clients and channels.

A page of a list is the first `limit` names behind `after`. A name that is among the first of all workers together is
among the first of each that has it, so no worker has to tell more.
"""

from collections.abc import Iterable, Mapping
from heapq import nlargest, nsmallest
from typing import TYPE_CHECKING, Any

from fastcore_services.realtime.core.codes import Farewell

if TYPE_CHECKING:
    from fastcore_services.realtime.data.node import Node
    from fastcore_services.realtime.data.session import Session

Details = Mapping[str, Any]


class Reports:
    """Made in every worker, for any may be asked."""

    def __init__(self, node: "Node"):
        self._node = node
        for kind in ("list_clients", "describe_client", "dismiss", "list_channels", "describe_channels"):
            node.on_order(kind, getattr(self, f"_{kind}"))

    # --- clients ---

    def _list_clients(self, details: Details) -> list[dict[str, Any]]:
        """details: user, slow (only those who cannot take what is due to them), after (an id), limit."""
        sessions = self._node.sessions
        found: Iterable[str] = sessions if details["user"] is None else [one.id for one in self._of(details["user"])]
        if details["slow"]:
            found = [client for client in found if sessions[client].client.lagging]
        if details["after"]:
            found = [client for client in found if client > details["after"]]
        return [self._summary(sessions[client]) for client in nsmallest(details["limit"], found)]

    def _of(self, user: str) -> "Iterable[Session]":
        if user:
            return self._node.users.of(user)
        return [session for session in self._node.sessions.values() if not session.user]

    def _summary(self, session: "Session") -> dict[str, Any]:
        return {
            "client": session.id,
            "user": session.user,
            "worker": self._node.name,
            "channels": len(session.subscriptions),
            "behind_bytes": session.client.behind,
        }

    def _describe_client(self, details: Details) -> dict[str, Any] | None:
        session = self._node.sessions.get(details["client"])
        if session is None:
            return None
        subscriptions = [
            {
                "channel": subscription.channel,
                "positioned": subscription.is_positioned,
                "given": subscription.is_given,
                "expires": subscription.expires,
            }
            for subscription in session.subscriptions.values()
        ]
        info = bytes(session.info).decode()
        return {**self._summary(session), "info": info, "expires": session.expires, "subscriptions": subscriptions}

    def _dismiss(self, details: Details) -> int:
        """One client, or all of a user."""
        if details["user"] is not None:
            chosen = list(self._of(details["user"]))
        else:
            session = self._node.sessions.get(details["client"])
            chosen = [] if session is None else [session]
        farewell = Farewell(details["code"], details["reason"])
        for session in chosen:
            session.dismiss(farewell)
        return len(chosen)

    # --- channels ---

    def _list_channels(self, details: Details) -> list[str]:
        """Names. details: text (that is in them), order (name, clients, rate), after (a name), limit."""
        counts, rates, text = self._counts(), self._node.figures.rates, details["text"]
        names = [name for name in counts.keys() | rates.channels() if text in name]
        match details["order"]:
            case "clients":
                return nlargest(details["limit"], names, key=lambda name: counts.get(name, 0))
            case "rate":
                return nlargest(details["limit"], names, key=rates.of)
        return nsmallest(details["limit"], (name for name in names if name > details["after"]))

    def _describe_channels(self, details: Details) -> list[tuple[int, float]]:
        """Clients and publications a second, for each of the names."""
        counts, rates = self._counts(), self._node.figures.rates
        return [(counts.get(name, 0), rates.of(name)) for name in details["names"]]

    def _counts(self) -> Mapping[str, int]:
        counts: dict[str, int] = {}
        for session in self._node.sessions.values():
            for name in session.subscriptions:
                counts[name] = counts.get(name, 0) + 1
        return counts
