"""Keeps a count of stored records that have a TTL, because the storage engine does not report when they expire."""

import heapq

BUCKET_MS = 60_000


class ExpiryCounter:
    """Counts unexpired records, in one-minute buckets of expiry time.

    The count is an upper bound: a record is counted until the end of its bucket, even if it was overwritten.
    """

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}
        self._ends: list[int] = []
        """The keys of `_counts`, as a heap."""
        self._total = 0

    def add(self, until: int, now: int) -> None:
        """Count a record that expires at the time `until`."""
        end = until + -until % BUCKET_MS  # Round up to the end of the bucket.
        if end not in self._counts:
            # Called only for its side effect of removing the counts of expired records, which bounds memory use.
            self.count(now)
            heapq.heappush(self._ends, end)
        self._counts[end] = self._counts.get(end, 0) + 1
        self._total += 1

    def count(self, now: int) -> int:
        while self._ends and self._ends[0] <= now:
            self._total -= self._counts.pop(heapq.heappop(self._ends))
        return self._total
