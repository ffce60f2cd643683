"""Control commands from the server API. Every worker receives each command and applies it to its own clients."""

import glob
import math
import re
import resource
import time
from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

from gevent.event import AsyncResult
from msgspec.structs import replace

from fastcore import __version__
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.core.claims import Grant, grant, json_field, seconds_left
from fastcore_services.realtime.core.codes import CloseReason, CommandError
from fastcore_services.realtime.core.messages import UNSET, RefreshResult, SubscribeRequest, encode
from fastcore_services.realtime.data import connection_handlers, subscription_handlers
from fastcore_services.realtime.data.emulation import client_id
from fastcore_services.realtime.engine.base import EngineError

if TYPE_CHECKING:
    from fastcore_services.realtime.data.node import Node
    from fastcore_services.realtime.data.session import Session

Details = Mapping[str, Any]

_INNERMOST_BRACES = re.compile(r"(?<![\\[]){([^{}]*)}")


class Confirmation:
    """A worker's reply to a command, which takes effect through the operations of sessions."""

    def __init__(self) -> None:
        self.has_failed = False

    def after_operations(self, sessions: list[Session]) -> bool | AsyncResult[bool]:
        """Return whether the command has succeeded, or a future for that if some of the sessions are still busy."""
        busy = [session for session in sessions if session.is_busy]
        if not busy:
            return not self.has_failed
        result: AsyncResult[bool] = AsyncResult()
        remaining = len(busy)

        def count_down() -> None:
            nonlocal remaining
            remaining -= 1
            if not remaining:
                result.set(not self.has_failed)

        for session in busy:
            session.call_when_done(count_down)
        return result


class ControlCommands:
    """Applies server API requests, such as `subscribe` and `disconnect`, to this worker's clients.

    Each handler receives the request's fields as `details`, and replies once the request has taken effect.
    """

    def __init__(self, node: Node):
        self._node = node
        self._started = time.monotonic()
        for kind in ("subscribe", "unsubscribe", "disconnect", "refresh", "channels", "info"):
            node.messenger.register(kind, getattr(self, f"_{kind}"))

    def _subscribe(self, details: Details) -> object:
        """Subscribe the selected clients to a channel, and reply with whether all of them have been subscribed."""
        since = details["recover_since"]
        request = SubscribeRequest()
        channel_grant = grant(details)
        # The backend requested the publications after `since`. Enable recovery for this subscription, even if the
        # channel's options do not let clients request it.
        if since:
            request = SubscribeRequest(recover=True, **since)
            channel_grant = replace(channel_grant, override={"force_recovery": True, **channel_grant.override})
        confirmation = Confirmation()
        sessions = self._selected_sessions(details)
        for session in sessions:
            session.submit(_subscribe, session, details["channel"], request, channel_grant, confirmation)
        return confirmation.after_operations(sessions)

    def _unsubscribe(self, details: Details) -> object:
        sessions = self._selected_sessions(details)
        for session in sessions:
            subscription_handlers.revoke(session, details["channel"])
        # Delivery has stopped, but an operation that is under way may be about to subscribe the client.
        return Confirmation().after_operations(sessions)

    def _disconnect(self, details: Details) -> object:
        sessions = [session for session in self._selected_sessions(details) if session.id not in details["whitelist"]]
        for session in sessions:
            session.disconnect(CloseReason(**details["disconnect"]))
        return Confirmation().after_operations(sessions)

    def _refresh(self, details: Details) -> object:
        sessions = self._selected_sessions(details)
        for session in sessions:
            session.submit(_refresh, session, details["expire_at"], json_field(details, "info"))
        return Confirmation().after_operations(sessions)

    def _selected_sessions(self, details: Details) -> list[Session]:
        """Return this worker's sessions that match the `user`, `client` and `session` of a server API request.

        A request that arrives late does not apply to the clients that have connected since it was sent.
        """
        user = details["user"] or ""
        client = details["client"]
        token = details["session"]
        # A session token starts with its client's ID. If the request also names a client, the two must agree.
        if token:
            token_client = client_id(token)
            if not token_client or client not in ("", token_client):
                return []
            client = token_client
        if user or client:
            sessions = self._node.find_sessions(user, client)
        else:
            # An empty user ID selects the anonymous clients.
            sessions = [session for session in self._node.sessions.values() if not session.user]
        sent_at = details.get("sent_at", math.inf)  # Only a replayed request has this time.
        return [session for session in sessions if session.connected_at <= sent_at]

    def _channels(self, details: Details) -> dict[str, int]:
        """Return this worker's number of subscribers by channel, for the channels that match the glob `pattern`."""
        patterns = _expand(details.get("pattern") or "*")
        counts = self._node.count_subscribers()

        def is_wanted(name: str) -> bool:
            return any(fnmatchcase(name, pattern) for pattern in patterns)

        return {name: count for name, count in counts.items() if is_wanted(name)}

    def _info(self, details: Details) -> dict[str, Any]:
        """Return this worker's entry in the reply to the server API's `info` method."""
        sessions = self._node.sessions
        usage = resource.getrusage(resource.RUSAGE_SELF)
        stats = self._node.fanout.stats()
        return {
            "uid": self._node.id,
            "name": self._node.name,
            "version": __version__,
            "num_clients": len(sessions),
            "num_users": len(self._node.users),
            "num_subs": sum(len(session.subscriptions) for session in sessions.values()),
            "num_channels": len(self._node.count_subscribers()),
            "uptime": int(time.monotonic() - self._started),
            "process": {"cpu": round(usage.ru_utime + usage.ru_stime, 3), "rss": usage.ru_maxrss * 1024},
            "deliveries": stats["deliveries"],
            "lagging": stats["lagging"],
            "backbone": self._node.engine.health().state,
            "slow": stats["slow"] + stats["overrun"],
        }


def _expand(pattern: str) -> list[str]:
    """Return the `fnmatch` patterns for a glob that may also have `{a,b}` and backslash escapes."""
    braces = _INNERMOST_BRACES.search(pattern)
    if not braces:
        # `fnmatch` has no backslash escapes, so each one becomes a character class where necessary.
        return [re.sub(r"\\(.)", lambda escape: glob.escape(escape[1]), pattern)]
    before = pattern[: braces.start()]
    after = pattern[braces.end() :]
    patterns = []
    for option in braces[1].split(","):
        patterns += _expand(before + option + after)
    return patterns


def _subscribe(
    session: Session, channel: str, request: SubscribeRequest, channel_grant: Grant, confirmation: Confirmation
) -> None:
    """Create a server-side subscription, and push it to the client. A failure is recorded in `confirmation`."""
    if session.subscription(channel) is not None or session.is_closed:
        return
    if len(session.subscriptions) >= session.node.settings.limits.channels:
        session.disconnect(codes.CHANNEL_LIMIT, subscription_handlers.TOO_MANY_CHANNELS)
        return
    try:
        result = subscription_handlers.add_subscription(session, channel, request, channel_grant, is_server_side=True)
    except CommandError as rejection:  # The node that validated the request may have other settings than this one.
        session.log_refusal("subscribe", rejection.error.code, rejection.detail, channel)
        confirmation.has_failed = True
        return
    except EngineError as failure:
        session.log_refusal("subscribe", codes.INTERNAL.code, str(failure), channel, failure.level)
        confirmation.has_failed = True
        return
    body: dict[str, Any] = {
        "recoverable": result.recoverable,
        "positioned": result.positioned,
        "epoch": result.epoch,
        "offset": result.offset,
    }
    if result.data is not UNSET:
        body["data"] = result.data
    session.push(channel, "subscribe", encode(body))
    for publication in result.publications:
        session.push(channel, "pub", bytes(publication))
    session.start_delivery()


def _refresh(session: Session, expires: int | None, info: bytes) -> None:
    """Apply the server API's `refresh` to a client. None and an empty `info` keep the current values."""
    connection_handlers.change_info(session, info or session.info)
    if expires is not None:
        session.expires = expires
        session.update_next_expiry()
        body = RefreshResult(expires=bool(expires), ttl=seconds_left(expires))
        session.send(b'{"push":{"refresh":%s}}' % encode(body))
