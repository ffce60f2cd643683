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
        max_per_target: The permits that the calls of one target, such as a function, may hold. 0 means all.
    """

    def __init__(self, total: int, max_waiting: int = sys.maxsize, max_per_target: int = 0):
        self._running, self._waiting = Budget(total), Budget(max_waiting)
        self._max_per_target = max_per_target or total
        self._held_by_target: Counter[str] = Counter()
        self._waiters: OrderedDict[tuple[Hashable, str], deque[gevent.event.Event]] = OrderedDict()

    def acquire(self, client: Hashable, timeout: float, target: str = "") -> bool:
        """Take a permit. Return False if the client may not wait, or if it gets none within `timeout` seconds."""
        call = (client, target)
        if self._take(call):
            return True
        if not self._waiting.acquire(client):
            return False
        granted = gevent.event.Event()
        self._waiters.setdefault(call, deque()).append(granted)
        granted.wait(timeout)
        if not granted.is_set():
            self._remove_waiter(call, granted)
        return granted.is_set()

    def release(self, client: Hashable, target: str = "") -> None:
        """Return a permit, and pass free permits to the next waiting clients that may have one."""
        self._running.release(client)
        self._held_by_target[target] -= 1
        while self._running.used < self._running.total and (call := next(filter(self._take, self._waiters), None)):
            self._waiters.move_to_end(call)
            granted = self._waiters[call][0]
            self._remove_waiter(call, granted)
            granted.set()

    def _take(self, call: tuple[Hashable, str]) -> bool:
        client, target = call
        is_taken = self._held_by_target[target] < self._max_per_target and self._running.acquire(client)
        self._held_by_target[target] += is_taken
        return is_taken

    def _remove_waiter(self, call: tuple[Hashable, str], granted: gevent.event.Event) -> None:
        self._waiting.release(call[0])
        self._waiters[call].remove(granted)
        if not self._waiters[call]:
            del self._waiters[call]
