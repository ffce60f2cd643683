"""A job index that serves fairness keys in turn.

A share is the set of jobs with the same queue, priority and fairness key. Each share has one turn in a waiting line.
When the turn comes up, the share's oldest job is claimed, and the turn moves to the back. The turn of a share that has
only delayed jobs is delayed too, so a claim never scans keys. The jobs without a key get a turn only while their queue
also has jobs with one.
"""

import hashlib
from collections.abc import Iterator

from fastcore.jobindex import Depth, JobIndex
from fastcore.jobindex import Job as IndexEntry

QUEUES_MAX = (1 << 24) - 1
"""The largest capacity of a `JobIndex`, in queues. Indexing a job that is already on disk must never fail."""


def short_name(queue: str, key: str) -> str:
    """Return a name for the pair that is short enough for a `JobIndex`."""
    return hashlib.blake2b(f"{len(queue)} {queue}{key}".encode(), digest_size=16).hexdigest()


def share_name(queue: str, priority: int, key: str) -> str:
    return short_name(queue, f"{priority} {key}")


class FairIndex:
    """An index of waiting jobs. Queues without fairness keys are handled by a plain `JobIndex`, at no extra cost."""

    def __init__(self) -> None:
        self.unkeyed = JobIndex(max_queues=QUEUES_MAX)
        """The jobs without a fairness key. It also lists all queues, and records which are paused."""
        self.keyed = JobIndex(max_queues=QUEUES_MAX)
        """The jobs with a fairness key. It has only the queues that contain such jobs."""
        self._shares = JobIndex(max_queues=QUEUES_MAX)
        """The same jobs as `keyed`, with one queue per share."""
        self._turns = JobIndex(max_queues=QUEUES_MAX)
        """The shares of each queue and priority, ordered by when they were last served or will next have a due job."""

    def __len__(self) -> int:
        return len(self.unkeyed) + len(self.keyed)

    def __contains__(self, jid: str) -> bool:
        return jid in self.unkeyed or jid in self.keyed

    def add(self, jid: str, queue: str, priority: int, run_at: int, key: str, now: int) -> None:
        """Add a job with the fairness key `key`, which is empty if it has none."""
        if not key:
            self.unkeyed.add(jid, queue, priority, run_at)
            return
        self.unkeyed.set_weight(queue, 1)  # Creates the queue, so that it is listed.
        share = share_name(queue, priority, key)
        due = max(run_at, now)
        self.keyed.add(jid, queue, priority, run_at)
        self._shares.add(jid, share, priority=0, run_at=run_at)
        turn = self._turns.get(share)
        # The share has one turn, which must come no later than its first job is due.
        if turn is None or turn.run_at > due:
            self._turns.discard(share)
            self._turns.add(share, queue, priority, due)

    def add_first(self, jid: str, queue: str, priority: int, run_at: int, key: str) -> None:
        """Return a claimed job that could not start. It goes before jobs of its age, and its share regains its turn."""
        self.add(jid, queue, priority, run_at - 1, key, 0)
        if self.has_keys(queue):
            share = share_name(queue, priority, key)
            self._turns.discard(share)
            self._turns.add(share, queue, priority, 0)

    def add_unkeyed_turn(self, queue: str, priority: int, now: int) -> None:
        """Put the jobs without a key in line, unless they already are. Otherwise, the next claim does this."""
        share = share_name(queue, priority, "")
        if share not in self._turns:
            self._turns.add(share, queue, priority, now)

    def discard(self, jid: str) -> bool:
        """Remove a job, and return whether it was in the index."""
        if self.unkeyed.discard(jid):
            return True
        entry = self.keyed.get(jid)
        share_entry = self._shares.get(jid)
        if entry is None or share_entry is None:
            return False
        self.keyed.remove(jid)
        self._shares.remove(jid)
        # If the share has other jobs, its turn may now come too early. `_take_turn` then postpones it.
        # In `_shares`, an entry's `queue` is the name of its share.
        if self._shares.next_run_at(share_entry.queue) is None:
            self._shares.drop(share_entry.queue)
            self._turns.discard(share_entry.queue)
            if not self.has_keys(entry.queue):
                self.keyed.drop(entry.queue)
        return True

    def has_keys(self, queue: str) -> bool:
        """Return whether the queue has a job with a fairness key."""
        return self.keyed.next_run_at(queue) is not None

    def claim(self, queue: str, now: int, n: int) -> Iterator[list[IndexEntry]]:
        """Remove up to `n` due jobs, and yield them in batches.

        Jobs that use up a turn are removed one at a time, so no share loses its turn if the caller stops early.
        """
        while n > 0 and self.has_keys(queue) and not self.unkeyed.paused(queue):
            entry = self._take_turn(queue, now)
            if entry is None:
                return
            yield [entry]
            n -= 1
        if n > 0:  # Without fairness keys there are no turns to take, so the rest comes in one batch.
            entries = self.unkeyed.claim(queue, now, n)
            if entries:
                yield entries

    def _take_turn(self, queue: str, now: int) -> IndexEntry | None:
        """Remove and return the next job of the first share in line that has a due job."""
        unkeyed_heads = self._unkeyed_heads(queue, now)
        # The jobs without a key take turns too, as one share per priority.
        for head in unkeyed_heads.values():
            self.add_unkeyed_turn(queue, head.priority, now)
        while turns := self._turns.claim(queue, now):
            share = str(turns[0].id)
            priority = turns[0].priority
            entry = unkeyed_heads.get(share)
            if entry is None:
                member = self._shares.peek(share, now)
                if member is not None:
                    entry = IndexEntry(member.id, queue, priority, member.run_at)
            if entry is not None:
                self._turns.add(share, queue, priority, now)  # The share goes to the end of the line.
                self.discard(str(entry.id))
                return entry
            # The share has no due job, so its turn is postponed until it has one, or dropped if it is empty.
            due = self._shares.next_run_at(share)
            if due is not None:
                self._turns.add(share, queue, priority, due)
        return None

    def _unkeyed_heads(self, queue: str, now: int) -> dict[str, IndexEntry]:
        """Return the due jobs without a key that can be next, by share: the most urgent one and the oldest one."""
        oldest = self.unkeyed.next_run_at(queue)
        if oldest is None or oldest > now:
            return {}
        heads = {}
        # The first pass finds the most urgent of all due jobs, and the second finds the oldest one.
        for due in (now, oldest):
            # A page is in order of priority, so this is the most urgent job that was due by then.
            page, _ = self.unkeyed.page(queue, None, 1, due=due)
            head = page[0]
            heads[share_name(queue, head.priority, "")] = head
        return heads

    def next_run_at(self, queue: str) -> int | None:
        """Return the earliest due time in the queue, or None if it is empty or paused."""
        due = self.unkeyed.next_run_at(queue)
        keyed = self.keyed.next_run_at(queue)
        if keyed is None or self.unkeyed.paused(queue):
            return due
        return keyed if due is None else min(due, keyed)

    def depth(self, queue: str, now: int) -> Depth:
        unkeyed = self.unkeyed.depth(queue, now)
        keyed = self.keyed.depth(queue, now)
        return Depth(unkeyed.ready + keyed.ready, unkeyed.delayed + keyed.delayed)

    def sources(self) -> list[tuple[JobIndex, str]]:
        """Return the (index, queue) pairs that together hold all jobs, in a stable order."""
        sources = []
        for queue in sorted(self.unkeyed.queues()):
            sources += [(self.unkeyed, queue), (self.keyed, queue)]
        return sources

    def drop(self, queue: str) -> None:
        """Remove a queue and its jobs, in a time that depends only on its number of shares."""
        if self.keyed.drop(queue):
            turns, _ = self._turns.page(queue, None, len(self._turns))
            for turn in turns:
                # The id of a turn is the name of its share.
                self._shares.drop(str(turn.id))
        self.unkeyed.drop(queue)
        self._turns.drop(queue)

    def clear(self) -> None:
        for index in (self.unkeyed, self.keyed, self._shares, self._turns):
            index.clear()
