"""Calls the refresh and sub_refresh webhooks for the connections and subscriptions that have expired."""

import time
from collections import deque
from typing import TYPE_CHECKING

import gevent
import gevent.pool

from fastcore_services.realtime.config.webhooks import Webhooks
from fastcore_services.realtime.core import codes, webhook_results
from fastcore_services.realtime.core.codes import CommandError, DisconnectError
from fastcore_services.realtime.core.webhook_results import Extension
from fastcore_services.realtime.data import connection_handlers, subscription_handlers
from fastcore_services.realtime.data.subscription import Subscription

if TYPE_CHECKING:
    from fastcore_services.realtime.data.session import Session

FAILURE_PAUSE_SECONDS = 1
RETRY_SECONDS = 2  # Expiries are checked every second, so a call for a target that is this overdue is a retry.

Target = tuple["Session", Subscription | None]
"""A session and one of its subscriptions. None stands for the connection itself."""

# The longest time that a connection or subscription outlives its expiry while the webhook fails. Each client gets
# between half and all of it, so that clients are not dropped at the same moment.
GRACE_SECONDS = 120


class Refresher:
    """The queue of one refresh webhook. It holds each target at most once, and a bounded number of greenlets serve it.

    A target whose call has failed is still expired, so the next check of expiries queues it again. Retries have a
    lower priority, so that targets for which the webhook keeps failing do not delay the others.
    """

    def __init__(self, name: str, settings: Webhooks):
        self._name = name
        self._queue: deque[Target] = deque()
        self._retries: deque[Target] = deque()
        self._unfinished: set[Target] = set()
        self._greenlets = gevent.pool.Pool(max(1, settings.max_concurrent // 2))

    def stop(self) -> None:
        self._greenlets.kill()

    def check(self, session: Session, subscription: Subscription | None, overdue: float) -> bool:
        """Queue a target that expired `overdue` seconds ago, and return True, unless its grace period is over."""
        # The client ID is random, so it spreads the deadlines without any state per session.
        random_fraction = int(session.id[:4], 16) / 0x10000  # From 0 to 1.
        shortening = random_fraction / 2
        if overdue >= GRACE_SECONDS * (1 - shortening):
            return False
        target = (session, subscription)
        if target not in self._unfinished:
            self._unfinished.add(target)
            queue = self._queue if overdue < RETRY_SECONDS else self._retries
            queue.append(target)
        if (self._queue or self._retries) and not self._greenlets.full():
            self._greenlets.spawn(self._serve_queue)
        return True

    def _serve_queue(self) -> None:
        while queue := self._queue or self._retries:
            target = queue.popleft()
            try:
                self._refresh(*target, is_retry=queue is self._retries)
            finally:
                self._unfinished.discard(target)

    def _refresh(self, session: Session, subscription: Subscription | None, *, is_retry: bool) -> None:
        """Ask the webhook to extend an expired subscription, or the connection if `subscription` is None."""
        expires = (subscription or session).expires
        if not _is_current(session, subscription, expires):
            return
        has_expired = 0 < expires <= time.time()  # 0 means never.
        if not has_expired:
            return
        channel = subscription.channel if subscription else ""
        try:
            extension = session.node.webhooks.call(self._name, session, webhook_results.extension, channel=channel)
        except DisconnectError as error:
            session.log_refusal(self._name, error.close_reason.code, error.detail, channel)
            session.disconnect(error.close_reason)
        except CommandError as rejection:
            if not rejection.error.temporary:
                session.log_refusal(self._name, rejection.error.code, rejection.detail, channel)
                # End the access directly. With `submit`, the client could delay that by keeping its queue busy.
                _apply(session, subscription, expires, extension=None)
            elif is_retry:
                gevent.sleep(FAILURE_PAUSE_SECONDS)  # This limits the rate of calls to a backend that is down.
        else:
            session.submit(_apply, session, subscription, expires, extension)


def _is_current(session: Session, subscription: Subscription | None, expires: int) -> bool:
    """Return whether the target still exists, and no token or server API request has changed its expiry."""
    exists = subscription is None or session.subscription(subscription.channel) is subscription
    return exists and not session.is_closed and (subscription or session).expires == expires


def _apply(session: Session, subscription: Subscription | None, expires: int, extension: Extension | None) -> None:
    """Extend the subscription, or the connection if that is None. Without an `extension`, end it instead.

    `expires` is the expiry that the webhook was asked about. If it has changed since, the answer is ignored.
    """
    if not _is_current(session, subscription, expires):
        return
    if subscription is not None:
        if extension is None:
            subscription_handlers.expire(session, subscription)
        else:
            subscription_handlers.extend(session, subscription, extension.expires, extension.info or subscription.info)
    elif extension is None:
        session.disconnect(codes.CONNECTION_EXPIRED)
    else:
        session.expires = extension.expires
        session.meta = extension.meta or session.meta
        session.update_next_expiry()
        connection_handlers.change_info(session, extension.info or session.info)
