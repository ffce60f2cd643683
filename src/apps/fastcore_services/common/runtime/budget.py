"""A worker's total of one resource, and the rule for a client's share of it.

A client may hold three quarters of what the other clients leave, as in cext/include/fc/base/budget.h.
"""

import socket
import sys
from collections import OrderedDict, deque
from collections.abc import Hashable

from fastcore_services.common.runtime.latch import Latch


def account_of(address: str) -> str:
    """Return a key for an IPv4 address or an IPv6 /64, which one client usually controls."""
    if ":" not in address or "." in address:
        return address
    return socket.inet_pton(socket.AF_INET6, address.partition("%")[0])[:8].hex()


URGENT_TURNS = 16  # Urgent calls go first in all but one of this many turns, so that they cannot starve the others.

_Waiters = OrderedDict[Hashable, deque[Latch]]


class Budget:
    """Counts what each client holds. `total` may change at any time, and no share exceeds `share_max`."""

    def __init__(self, total: int, share_max: int = sys.maxsize):
        self.total = total
        self.used = 0
        self._share_max = share_max
        self._held: dict[Hashable, int] = {}

    def available(self, client: Hashable) -> int:
        """Return how much the client may add to what it holds."""
        held = self._held.get(client, 0)
        unused_by_others = self.total - self.used + held
        # A quarter of that stays free for further clients.
        share = min(unused_by_others - unused_by_others // 4, self._share_max)
        return max(0, share - held)

    def acquire(self, client: Hashable, amount: int = 1) -> bool:
        """Charge `amount` and return True, unless it exceeds the client's share."""
        if amount > self.available(client):
            return False
        self.used += amount
        self._held[client] = self._held.get(client, 0) + amount
        return True

    def release(self, client: Hashable, amount: int = 1) -> None:
        self.used -= amount
        held = self._held.pop(client, 0) - amount
        if held:
            self._held[client] = held


class Permits:
    """A budget of concurrent calls. Clients that have used their share wait, and get free permits in turn.

    Args:
        max_waiting: The budget of waiting calls.
    """

    def __init__(self, total: int, max_waiting: int = sys.maxsize):
        self.running = Budget(total)
        self.waiting = Budget(max_waiting)
        self._urgent: _Waiters = OrderedDict()
        self._ordinary: _Waiters = OrderedDict()
        self._turn = 0

    def acquire(self, client: Hashable, timeout: float, is_urgent: bool = False) -> bool:
        """Take a permit. Return False if the client may not wait, or if it gets none within `timeout` seconds."""
        if self.running.acquire(client):
            return True
        if not self.waiting.acquire(client):
            return False
        granted = Latch()
        waiters = self._urgent if is_urgent else self._ordinary
        waiters.setdefault(client, deque()).append(granted)
        granted.wait(timeout)
        if not granted.is_set:
            self._remove_waiter(waiters, client, granted)
        return granted.is_set

    def release(self, client: Hashable) -> None:
        """Return a permit, and pass free permits to the next waiting clients that may have one."""
        self.running.release(client)
        while self.waiting.used and self.running.used < self.running.total:
            self._turn = (self._turn + 1) % URGENT_TURNS
            # Ordinary calls go first in turn 0, so that urgent ones cannot starve them.
            queues = (self._urgent, self._ordinary) if self._turn else (self._ordinary, self._urgent)
            preferred, other = queues
            is_granted = self._grant(preferred) or self._grant(other)
            if not is_granted:  # Every waiting client has used up its share.
                return

    def _grant(self, waiters: _Waiters) -> bool:
        """Wake the oldest waiter of the first client that may run, and move that client to the back of the line.

        Returns whether there was such a client.
        """
        for client in waiters:
            if self.running.acquire(client):
                break
        else:
            return False
        waiters.move_to_end(client)
        granted = waiters[client][0]
        self._remove_waiter(waiters, client, granted)
        granted.set()
        return True

    def _remove_waiter(self, waiters: _Waiters, client: Hashable, granted: Latch) -> None:
        self.waiting.release(client)
        waiters[client].remove(granted)
        if not waiters[client]:
            del waiters[client]
