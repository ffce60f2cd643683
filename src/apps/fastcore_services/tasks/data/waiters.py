"""The registry of blocked requests, which wait for a job to become available or to end."""

import math
from collections.abc import Iterator

from fastcore.timers import Timer, TimerWheel
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.replies import DeferredReply
from fastcore_services.tasks.data.watches import Watches


class Waiter:
    """A client request that is waiting for a job to become available (FETCH) or to end (TRACK WAIT, WATCH)."""

    def __init__(self, client: ClientConnection, deferred: DeferredReply):
        self.client = client
        self.deferred = deferred
        self.timer: Timer | None = None
        self.is_polling = False
        """Whether the store is currently being polled for this request."""
        self.is_outdated = False
        """Whether the awaited job ended during the current poll, so that the store must be polled again."""
        self.timed_out = False
        """Whether the request has timed out."""


class WaiterRegistry:
    """Indexes blocked requests by client, queue, job id and deadline."""

    def __init__(self, now: int, watches: Watches):
        self._wheel = TimerWheel(now / 1000)
        self._watches = watches
        self._interrupted: list[Waiter] = []
        self._by_queue: dict[str, dict[Waiter, None]] = {}
        self._by_jid: dict[str, dict[Waiter, None]] = {}
        self._by_client: dict[ClientConnection, Waiter] = {}

    def __len__(self) -> int:
        return len(self._by_client)

    def add(self, client: ClientConnection, deferred: DeferredReply, now: int) -> Waiter:
        """Register the client's blocked request under its deadline, and under the queues and ids that it awaits."""
        waiter = Waiter(client, deferred)
        self._by_client[client] = waiter
        waiter.timer = self._wheel.set(now / 1000 + deferred.seconds, waiter)
        for names, index in ((deferred.queues, self._by_queue), (deferred.ids, self._by_jid)):
            for name in names:
                index.setdefault(name, {})[waiter] = None  # The dict is an ordered set, so the oldest comes first.
        return waiter

    def remove(self, client: ClientConnection) -> None:
        """Remove the client's blocked request, if it has one, from the timer wheel and from all indexes."""
        waiter = self._by_client.pop(client, None)
        if waiter is None:
            return
        if waiter.timer is not None:
            waiter.timer.cancel()
        deferred = waiter.deferred
        for names, index in ((deferred.queues, self._by_queue), (deferred.ids, self._by_jid)):
            for name in names:
                del index[name][waiter]
                if not index[name]:
                    del index[name]

    def disconnect(self, client: ClientConnection) -> None:
        """Remove a closed connection's blocked request and watched jobs."""
        self.remove(client)
        self._watches.disconnect(client)

    def interrupt(self, client: ClientConnection) -> bool:
        """Make the client's blocked WATCH expire now, and return whether it has one."""
        waiter = self._by_client.get(client)
        if waiter is None or not waiter.deferred.is_watch:
            return False
        self._interrupted.append(waiter)
        return True

    def has(self, waiter: Waiter) -> bool:
        return self._by_client.get(waiter.client) is waiter

    def queues(self) -> list[str]:
        """Return the queues that have blocked fetches."""
        return list(self._by_queue)

    def for_queue(self, queue: str) -> list[Waiter]:
        """Return the requests blocked on `queue`, oldest first."""
        return list(self._by_queue.get(queue, ()))

    def for_ended(self, ended: set[str]) -> Iterator[Waiter]:
        """Empty `ended`, the store's set of the ids that have ended, and yield the requests that wait for them.

        The caller may serve each request at once, even if that adds ids to the set.
        """
        while ended:
            yield from self._for_job(ended.pop())

    def _for_job(self, jid: str) -> list[Waiter]:
        """Record that this job has ended, and return the requests that wait for it."""
        watchers = self._watches.notify(jid)
        waiters = list(self._by_jid.get(jid, ()))
        for client in watchers:
            waiter = self._by_client.get(client)
            if waiter and waiter.deferred.is_watch:
                waiters.append(waiter)
        return waiters

    def expire(self, now: int) -> list[Waiter]:
        """Mark the blocked requests whose deadline has passed as timed out, and return them without removing them."""
        found: list[Waiter] = self._wheel.advance(now / 1000)
        if self._interrupted:  # An interrupted request times out at once, unless it has been answered meanwhile.
            still_blocked = filter(self.has, self._interrupted)
            found = list(dict.fromkeys([*found, *still_blocked]))  # The dict removes duplicates and keeps the order.
            self._interrupted.clear()
        for waiter in found:
            waiter.timed_out = True
        return found

    def next_wakeup(self, due: int | None, checked_at: int) -> float:
        """Return when to check the blocked requests next, in Unix seconds, or infinity if there are none.

        `due` is when their queues next have a job. A job that was already due in the last check, at `checked_at`, is
        being fetched or cannot be, so it must not cause a busy loop. Both times are in Unix milliseconds.
        """
        timeout = self._wheel.next_wakeup() or math.inf
        if due is None or due <= checked_at:
            return timeout
        return min(timeout, due / 1000)
