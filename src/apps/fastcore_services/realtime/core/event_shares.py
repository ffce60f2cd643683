"""Gives each user, or address of anonymous users, a bounded share of the lifecycle webhook's queue.

All workers put their entries on one schedule, which the application works off in order and at its own pace. A worker
therefore lets an account have only a few entries on it, and holds back the others until the schedule has passed those.
"""

from collections import Counter, deque
from collections.abc import Iterator
from itertools import islice

from fastcore_services.common.runtime.budget import Budget

QUEUED_MAX = 256  # Entries of one account and worker that may be on the schedule before those of other accounts.
WAITING_MAX = 10_000  # An account of which a worker holds back this many entries must not cause more.
QUEUED_SECONDS_MAX = 60.0  # Older entries no longer count, which bounds the bookkeeping while the application is down.
SERVER = ""
"""The account of the changes that no client causes, such as the repairs after a crash. It is never held back."""

Entry = tuple[str, bytes, int]
"""An account, the name of an entry, and its delay in milliseconds."""


class EventShares:
    """Up to `capacity` entries that wait in a worker. Times are monotonic seconds."""

    def __init__(self, capacity: int):
        self._budget = Budget(capacity)
        self._waiting: dict[str, dict[bytes, int]] = {}
        """Each account's names and delays. Several accounts may have the same name, so that none waits for another."""
        self._queued: Counter[str] = Counter()
        self._batches: deque[tuple[float, Counter[str]]] = deque()
        """When the entries in `_queued` were put on the schedule, oldest first."""

    def __len__(self) -> int:
        return self._budget.used

    @property
    def has_queued(self) -> bool:
        return bool(self._batches)

    def add(self, account: str, name: bytes, delay: int) -> bool:
        """Keep an entry, and return True unless the account has used its share of the capacity."""
        if name not in self._waiting.get(account, ()) and not self._budget.acquire(account):
            return False
        self._waiting.setdefault(account, {})[name] = delay
        return True

    def is_flooding(self, account: str) -> bool:
        return len(self._waiting.get(account, ())) >= WAITING_MAX or not self._budget.available(account)

    def take(self, *, ignores_shares: bool = False) -> Iterator[Entry]:
        """Remove and yield the entries that may go on the schedule. A later change needs an entry of its own."""
        for account in list(self._waiting):
            allowed = len(self._waiting[account])
            if account != SERVER and not ignores_shares:
                allowed = max(0, min(allowed, QUEUED_MAX - self._queued[account]))
            for name in list(islice(self._waiting[account], allowed)):
                yield account, name, self._remove(account, name)

    def _remove(self, account: str, name: bytes) -> int:
        delay = self._waiting[account].pop(name)
        if not self._waiting[account]:
            del self._waiting[account]
        self._budget.release(account)
        return delay

    def record_queued(self, entries: list[Entry], now: float) -> None:
        """Count entries that have been put on the schedule against their accounts."""
        counts = Counter(account for account, _, _ in entries)
        self._queued.update(counts)
        self._batches.append((now, counts))

    def record_lag(self, seconds: float, now: float) -> None:
        """Stop counting the entries that the schedule has passed, given how long its oldest one has been due."""
        passed_until = now - min(seconds, QUEUED_SECONDS_MAX)
        while self._batches:
            queued_at, counts = self._batches[0]
            if queued_at >= passed_until:
                break
            self._batches.popleft()
            for account, count in counts.items():
                self._queued[account] -= count
                if not self._queued[account]:
                    del self._queued[account]
