"""Enforces `limits.user_connections`. Each connection registers as present in an internal channel of its user."""

import time
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import gevent

from fastcore.limiter import RateLimiter
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.core.codes import CommandError, DisconnectError
from fastcore_services.realtime.data.messenger import IncompleteError
from fastcore_services.realtime.engine.base import EngineError

if TYPE_CHECKING:
    from fastcore_services.realtime.data.node import Node
    from fastcore_services.realtime.data.session import Session

QUERIES_PER_SECOND = 10  # Per user. A query reaches every worker of every node, so one user must not send many.
PROBE_SECONDS = 2.0  # Time in which another connection must reply to a ping.
QUERY_SECONDS = PROBE_SECONDS + 1  # The new client waits 5 s for the reply to its `connect`.
POLL_SECONDS = 0.05


class UserLimit:
    """Counts each user's connections on all workers. It does nothing without a limit or `webhooks.lifecycle`."""

    def __init__(self, node: Node):
        self._node = node
        self._limit = node.settings.limits.user_connections
        self._is_enabled = bool(self._limit or node.settings.webhooks.lifecycle)
        self._queries = RateLimiter(QUERIES_PER_SECOND, 1.0, QUERIES_PER_SECOND) if self._limit else None
        self._yields_to: dict[Session, set[str]] = {}
        """For each session that is being checked, the IDs of the clients that take precedence over it."""
        node.messenger.register("count_connected", self._count_connected)

    def add(self, session: Session) -> None:
        """Count a new connection against its user's limit.

        Raises:
            DisconnectError: The user already has as many connections as the limit allows.
            CommandError: It is temporarily unknown whether those connections still exist.
        """
        if not self._is_enabled or not session.user:
            return
        engine = self._node.engine
        channel = _channel(session.user)
        connected_at = time.time_ns()
        if not self._limit:  # The entry then only tells the lifecycle webhook whether the user has reconnected.
            with suppress(EngineError):  # Without the entry, a quick reconnect is merely reported as a disconnect.
                engine.presence.add(channel, session.id, b"%d" % connected_at, wait=False)
            return
        engine.presence.add(channel, session.id, b"%d" % connected_at)
        entries = engine.presence.get(channel)
        others = {client: int(since) for client, since in entries.items() if client != session.id}
        if len(others) < self._limit:
            return
        # The times only decide between simultaneous connections. A connection with a later time still counts once it
        # has been accepted, because clocks differ between nodes and it may have registered first.
        self._yields_to[session] = {
            client for client, since in others.items() if (since, client) < (connected_at, session.id)
        }
        try:
            if self._is_limit_reached(session, list(others)):
                detail = f"the user already has {self._limit} connections (limits.user_connections)"
                raise DisconnectError(codes.CONNECTION_LIMIT, detail)
        finally:
            del self._yields_to[session]

    def remove(self, session: Session) -> None:
        if self._is_enabled and session.user:
            self._node.engine.presence.remove(_channel(session.user), session.id)

    def last_connected(self, user: str) -> int:
        """Return the Unix time in milliseconds at which the user's newest open connection began, or 0."""
        return max(map(int, self._node.engine.presence.get(_channel(user)).values()), default=0) // 10**6

    def _is_limit_reached(self, session: Session, clients: list[str]) -> bool:
        """Return whether enough of `clients` are still connected to reach the limit.

        The presence entries of a killed worker or node remain for up to a minute, and the connection of a client that
        has changed networks remains until a ping times out. The refusal is final, so it may count only the connections
        that reply to a ping now.
        """
        assert self._queries is not None
        if not self._queries.hit(session.user):
            raise CommandError(codes.TOO_MANY_REQUESTS, "the user keeps connecting beyond limits.user_connections")
        messenger = self._node.messenger
        try:
            counts = messenger.query("count_connected", QUERY_SECONDS, clients=clients, new_client=session.id)
        except IncompleteError as error:
            counts = [*error.replies, None]
        if sum(count or 0 for count in counts) >= self._limit:
            return True
        # A worker replies with None if it cannot tell.
        if None in counts:
            raise CommandError(
                codes.INTERNAL,
                "limits.user_connections cannot be checked: a client is busy, or a worker is down",
            )
        return False

    def _count_connected(self, details: Mapping[str, Any]) -> int | gevent.Greenlet[..., int | None]:
        """Return a greenlet that counts how many of the given `clients` answer a ping, or 0 if none is here."""
        known = self._node.sessions
        sessions = [known[client] for client in details["clients"] if client in known]
        if not sessions:
            return 0
        return gevent.spawn(self._count_responsive, sessions, details["new_client"])

    def _count_responsive(self, sessions: list[Session], new_client: str) -> int | None:
        """Ping `sessions`, disconnect those that do not reply in time, and return the number of those that do.

        A session that was too busy to reply stays connected, and makes the result None.
        """
        unanswered = set(sessions)
        responsive = set["Session"]()
        busy = set["Session"]()
        pongs_before_ping: dict[Session, int] = {}
        # The polls are counted instead of timed, so that a stall of this worker does not count against its clients.
        for _ in range(round(PROBE_SECONDS / POLL_SECONDS)):
            for session in unanswered:
                if session.client.busy:  # This includes a session that is still connecting.
                    busy.add(session)
                elif session not in pongs_before_ping:
                    pongs_before_ping[session] = session.client.pongs
                    session.client.probe()
            gevent.sleep(POLL_SECONDS)
            responsive |= {session for session, count in pongs_before_ping.items() if session.client.pongs != count}
            # A session that is itself being checked, and yields to the new client, does not count against it.
            unanswered = {
                session
                for session in unanswered - responsive
                if not session.is_closed and new_client not in self._yields_to.get(session, ())
            }
            if not unanswered:
                break
        for session in unanswered - busy:
            session.disconnect(
                codes.NO_PONG, "the client did not reply to the ping that checks limits.user_connections"
            )
        if unanswered & busy:
            return None
        return sum(not session.is_closed for session in responsive)


def _channel(user: str) -> str:
    return f"\x00user {user}"
