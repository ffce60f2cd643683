"""Weighted round-robin across queues, for both stores.

This is stride scheduling. Each queue has a virtual time, which advances by 1 / weight per job, and the queue with the
lowest one is served next. An idle queue is moved up to the others when it returns, so it cannot save up turns.
"""

import heapq
from collections import Counter
from collections.abc import Mapping

from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.store.interface import CLAIM_BYTES_MAX, JobStore, RejectedError, StoreUnavailableError

WEIGHT_MAX = 1000
STRIDE = 720_720_000  # Virtual time per job at weight 1. It is divisible by all small weights.


class RoundRobin:
    """The position in the rotation of one set of queues. `weights` maps each queue's name to its weight.

    All workers that fetch from the same set share an instance. Otherwise, workers that run only one job before they are
    replaced would all start with the same queue.
    """

    def __init__(self, store: JobStore, weights: Mapping[str, int]):
        self._store = store
        self._queues = tuple(weights)
        self._strides = {queue: STRIDE // weight for queue, weight in weights.items()}
        self._times = dict.fromkeys(weights, 0)
        self._clock = 0
        """The lowest virtual time among the queues that had jobs at the last fetch."""

    def __len__(self) -> int:
        return len(self._queues)

    def claim(self, worker: Worker, n: int, now: int) -> list[bytes]:
        """Lease up to `n` jobs to `worker`, and return their JSON in the order in which they should run."""
        store = self._store
        active = []
        for queue in self._queues:
            due = store.next_due((queue,), now)
            if due is not None and due <= now:
                active.append(queue)
        if not active:  # The call still counts as a heartbeat, and records the queues that the worker serves.
            return store.claim(worker, self._queues, n, now)
        jobs: list[bytes] = []
        while active and len(jobs) < n and sum(map(len, jobs)) <= CLAIM_BYTES_MAX:
            previous_clock = self._clock
            is_alone = len(active) == 1
            turns = self._next_turns(active, n - len(jobs))
            shares = Counter(turns)
            try:
                payloads_by_queue = store.claim_shares(worker, self._queues, shares, now)
            except RejectedError, StoreUnavailableError:
                if not jobs:
                    raise
                break  # The jobs that are already leased must reach the worker.
            # A queue that has not filled its share is exhausted. Refund the turns that it was charged but did not use.
            for queue, share in shares.items():
                unused = share - len(payloads_by_queue[queue])
                if not unused:
                    continue
                if not is_alone:
                    self._times[queue] -= unused * self._strides[queue]
                elif not payloads_by_queue[queue]:  # A queue without competitors was charged for one job only.
                    self._times[queue] -= self._strides[queue]
                active.remove(queue)
            if not any(payloads_by_queue.values()):
                # Nothing was leased, so undo the clock's advance. A queue that has lost the capacity of a shared limit
                # to another queue then stays next in line.
                self._clock = previous_clock
            # Interleave the jobs in the order of their turns.
            remaining = {queue: iter(payloads) for queue, payloads in payloads_by_queue.items()}
            for queue in turns:
                payload = next(remaining[queue], None)
                if payload:
                    jobs.append(payload)
        return jobs

    def _next_turns(self, active: list[str], n: int) -> list[str]:
        """Return the queue of each of the next `n` jobs, and advance the virtual times.

        The times advance before the store is called, so that concurrent fetches get different turns.
        """
        times = self._times
        strides = self._strides
        # This is stride scheduling: the queue with the lowest virtual time is next. No queue starts behind the clock,
        # so an idle one cannot save up turns. A sorted list is a valid heap.
        heap = sorted((max(times[queue], self._clock), position, queue) for position, queue in enumerate(active))
        self._clock = heap[0][0]
        if len(active) == 1:
            # Charge for one job only, because a queue that has no competitor takes nothing from the others.
            times[active[0]] = self._clock + strides[active[0]]
            return active * n
        turns = []
        for _ in range(n):
            time, position, queue = heap[0]
            times[queue] = time + strides[queue]
            heapq.heapreplace(heap, (times[queue], position, queue))
            turns.append(queue)
        return turns
