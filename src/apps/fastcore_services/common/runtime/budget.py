"""A worker's total of one resource, and the rule for a client's share of it.

A client may hold three quarters of what the other clients leave, as in cext/include/fc/base/budget.h.
"""

import socket
import sys
from collections import Counter, OrderedDict, deque
from collections.abc import Hashable

import gevent.event


def account_of(address: str) -> str:
    """Return a key for an IPv4 address or an IPv6 /64, which one client usually controls."""
    if ":" not in address or "." in address:
        return address
    return socket.inet_pton(socket.AF_INET6, address.partition("%")[0])[:8].hex()


_NOBODY = object()  # Any hashable value can name a client, including None.


class Budget:
    """Counts what each client holds. `total` may change at any time, and no share exceeds `share_max`."""

    def __init__(self, total: int, share_max: int = sys.maxsize):
        self.total, self.used, self._share_max = total, 0, share_max
        self._held: Counter[Hashable] = Counter()

    def available(self, client: Hashable) -> int:
        """Return how much the client may add to what it holds."""
        held = self._held[client]
        left = self.total - self.used + held
        return max(0, min(left - left // 4, self._share_max) - held)

    def acquire(self, client: Hashable, amount: int = 1) -> bool:
        """Charge `amount` and return True, unless it exceeds the client's share."""
        if amount > self.available(client):
            return False
        self.used += amount
        self._held[client] += amount
        return True

    def release(self, client: Hashable, amount: int = 1) -> None:
        self.used -= amount
        self._held[client] -= amount
        if not self._held[client]:
            del self._held[client]


class Permits:
    """A budget of concurrent calls. Clients that have used their share wait, and get free permits in turn.

    Args:
        max_waiting: The budget of waiting calls.
    """

    def __init__(self, total: int, max_waiting: int = sys.maxsize):
        self._running, self._waiting = Budget(total), Budget(max_waiting)
        self._waiters: OrderedDict[Hashable, deque[gevent.event.Event]] = OrderedDict()

    def acquire(self, client: Hashable, timeout: float) -> bool:
        """Take a permit. Return False if the client may not wait, or if it gets none within `timeout` seconds."""
        if self._running.acquire(client):
            return True
        if not self._waiting.acquire(client):
            return False
        granted = gevent.event.Event()
        self._waiters.setdefault(client, deque()).append(granted)
        granted.wait(timeout)
        if not granted.is_set():
            self._remove_waiter(client, granted)
        return granted.is_set()

    def release(self, client: Hashable) -> None:
        """Return a permit, and pass free permits to the next waiting clients that may have one."""
        self._running.release(client)
        while self._running.used < self._running.total:
            if (waiter := next(filter(self._running.acquire, self._waiters), _NOBODY)) is _NOBODY:
                return
            self._waiters.move_to_end(waiter)
            granted = self._waiters[waiter][0]
            self._remove_waiter(waiter, granted)
            granted.set()

    def _remove_waiter(self, client: Hashable, granted: gevent.event.Event) -> None:
        self._waiting.release(client)
        self._waiters[client].remove(granted)
        if not self._waiters[client]:
            del self._waiters[client]
