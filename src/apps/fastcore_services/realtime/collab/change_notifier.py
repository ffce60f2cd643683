"""Calls `webhooks.collab_change` for the documents that have changed.

The store records a notification in the transaction of each change, so none is lost when a node dies. Every worker
claims due notifications with a lease, so normally only one of them sends each.
"""

import contextlib
from collections.abc import Callable

import gevent
import gevent.pool

from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.realtime.collab.store.base import Notification, Store

POLL_SECONDS = 0.5
CALLS_MAX = 8  # Concurrent webhook calls per worker.
LEASE_MARGIN_SECONDS = 5.0  # Time beyond the webhook's timeout in which a worker must record the result.
# The delay doubles with each failed attempt.
RETRY_SECONDS = 1.0
RETRY_SECONDS_MAX = 60.0


class ChangeNotifier:
    """Delivers a store's notifications in the background until `stop` is called."""

    def __init__(self, store: Store, send: Callable[[str], bool], timeout: float):
        """Start delivery. `send(room)` returns within `timeout` seconds whether the backend has accepted the call."""
        self._store = store
        self._send = send
        self._timeout = timeout
        self._calls = gevent.pool.Pool(CALLS_MAX)
        self._loop = background.spawn(self._run)

    def stop(self) -> None:
        """Let the running calls finish, so that another worker does not repeat them."""
        self._loop.kill()
        self._calls.join(self._timeout)
        self._calls.kill()

    def _run(self) -> None:
        """Claim as many due notifications as there are free calls, and deliver them, forever."""
        while True:
            self._calls.wait_available()
            limit = self._calls.free_count()
            claimed = []
            with contextlib.suppress(StoreUnavailableError):  # The store has logged the outage.
                if self._store.failure is None:
                    claimed = self._store.claim_notifications(limit, self._timeout + LEASE_MARGIN_SECONDS)
            for notification in claimed:
                self._calls.spawn(self._deliver, notification)
            if len(claimed) < limit:  # No more are due.
                gevent.sleep(POLL_SECONDS)

    def _deliver(self, notification: Notification) -> None:
        with contextlib.suppress(StoreUnavailableError):  # The notification is sent again when its lease ends.
            if self._send(notification.room):
                self._store.complete_notification(notification)
            else:
                delay = RETRY_SECONDS * 2 ** min(notification.attempts - 1, 16)
                self._store.postpone_notification(notification, min(delay, RETRY_SECONDS_MAX))
