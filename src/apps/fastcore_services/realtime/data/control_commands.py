"""What your backend asks of the clients of a user, wherever they are: each worker is told, and does it to its own."""

import logging
import resource
import time
from collections import Counter
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

from fastcore import __version__
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.core.claims import Grant, grant, json_of
from fastcore_services.realtime.core.codes import Farewell, Refused
from fastcore_services.realtime.core.messages import UNSET, RefreshResult, SubscribeRequest, encode
from fastcore_services.realtime.data import connection_handlers, subscription_handlers
from fastcore_services.realtime.engine.base import EngineFailed

if TYPE_CHECKING:
    from fastcore_services.realtime.data.node import Node
    from fastcore_services.realtime.data.session import Session

log = logging.getLogger("fastcore.realtime")

Details = Mapping[str, Any]


class Orders:
    """details: the fields of the API's request (`fastcore_services.realtime.api`)."""

    def __init__(self, node: "Node"):
        self._node = node
        self._started = time.monotonic()
        for kind in ("subscribe", "unsubscribe", "disconnect", "refresh", "channels", "info"):
            node.on_order(kind, getattr(self, f"_{kind}"))

    def _subscribe(self, details: Details) -> None:
        since = details["recover_since"]
        request, given = SubscribeRequest(), grant(details)
        if since:  # The backend does not need the permission that clients need for recovery.
            request = SubscribeRequest(recover=True, **since)
            given = given._replace(override={"force_recovery": True, **given.override})
        for session in self._chosen(details):
            session.do(_subscribe, session, details["channel"], request, given)

    def _unsubscribe(self, details: Details) -> None:
        for session in self._chosen(details):
            subscription_handlers.revoke(session, details["channel"])

    def _disconnect(self, details: Details) -> None:
        said = details["disconnect"]
        farewell = Farewell(said["code"], said["reason"]) if said else codes.FORCE_DISCONNECT
        for session in self._chosen(details):
            if session.id not in details["whitelist"]:
                session.dismiss(farewell)

    def _refresh(self, details: Details) -> None:
        for session in self._chosen(details):
            session.do(_refresh, session, details["expire_at"], json_of(details, "info"))

    def _chosen(self, details: Details) -> "Iterable[Session]":
        """A session's id is that of its client: nobody here has one without the other."""
        return self._node.chosen(details["user"], details["client"] or details["session"])

    def _channels(self, details: Details) -> dict[str, int]:
        """Return this worker's number of subscribers by channel, for the channels that match the glob `pattern`."""
        pattern = details.get("pattern")
        found: Counter[str] = Counter()
        for session in self._node.sessions.values():
            found.update(session.subscriptions.keys())
        return {name: count for name, count in found.items() if not pattern or fnmatchcase(name, pattern)}

    def _info(self, details: Details) -> dict[str, Any]:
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
            "num_channels": len(self._channels({})),
            "uptime": int(time.monotonic() - self._started),
            "process": {"cpu": round(usage.ru_utime + usage.ru_stime, 3), "rss": usage.ru_maxrss * 1024},
            "deliveries": stats["deliveries"],
            "lagging": stats["lagging"],
            "slow": stats["slow"] + stats["overtaken"],
        }


def _subscribe(session: "Session", channel: str, request: SubscribeRequest, given: Grant) -> None:
    if channel in session.subscriptions or session.is_over:
        return
    if len(session.subscriptions) >= session.node.settings.limits.channels:
        session.dismiss(codes.CHANNEL_LIMIT)
        return
    try:
        result = subscription_handlers.enter(session, channel, request, given, is_given=True)
    except Refused:
        return  # the API looked at the channel before it asked
    except EngineFailed as failure:
        log.log(failure.level, "client %s: the API gives him %s: %s", session.id, channel, failure)
        return
    told = {
        "recoverable": result.recoverable,
        "positioned": result.positioned,
        "epoch": result.epoch,
        "offset": result.offset,
        **({} if result.data is UNSET else {"data": result.data}),
    }
    session.push(channel, "subscribe", encode(told))
    for publication in result.publications:
        session.push(channel, "pub", bytes(publication))
    session.begin_following()


def _refresh(session: "Session", expires: int | None, info: bytes) -> None:
    connection_handlers.change_info(session, info)
    if expires is not None:
        session.expires = expires
        session.note_expiry()
        told = RefreshResult(expires=bool(expires), ttl=connection_handlers.seconds_left(expires))
        session.client.send(b'{"push":{"refresh":%s}}' % encode(told))
