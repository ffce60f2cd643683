"""A bounded job queue that one client cannot monopolize."""

import time
from collections import deque
from collections.abc import Callable, Hashable
from ipaddress import IPv6Address
from typing import NamedTuple

import gevent


class _Job(NamedTuple):
    run: Callable[[], None]
    reject: Callable[[], None]
    deadline: float


class FairQueue:
    """Runs jobs in greenlets, in round-robin order of clients, and for each client in round-robin order of users.

    Args:
        capacity: Maximum number of waiting jobs. Beyond it, a job of the client with the most jobs is rejected.
        max_wait: Seconds after which a waiting job is rejected instead of started.
    """

    def __init__(self, concurrency: int, capacity: int, max_wait: float):
        self._idle, self._capacity, self._max_wait = concurrency, capacity, max_wait
        self._waiting: dict[Hashable, dict[str, deque[_Job]]] = {}
        self._counts: dict[Hashable, int] = {}

    def submit(self, address: str, user: str, run: Callable[[], None], reject: Callable[[], None]) -> None:
        """Arrange for either `run` or `reject` to be called. All addresses of an IPv6 /64 count as one client."""
        if self._idle:
            self._start(run)
            return
        client = IPv6Address(address).packed[:8] if ":" in address else address
        job = _Job(run, reject, time.monotonic() + self._max_wait)
        self._waiting.setdefault(client, {}).setdefault(user, deque()).append(job)
        self._counts[client] = self._counts.get(client, 0) + 1
        if sum(self._counts.values()) > self._capacity:
            heaviest = max(reversed(self._counts), key=self._counts.__getitem__)
            users = self._waiting[heaviest]
            self._take(heaviest, max(reversed(users), key=lambda name: len(users[name]))).reject()

    def _start(self, run: Callable[[], None]) -> None:
        self._idle -= 1
        gevent.spawn(run).rawlink(self._start_next)

    def _start_next(self, finished: object) -> None:
        self._idle += 1
        while self._idle and self._waiting:
            client, users = next(iter(self._waiting.items()))
            job = self._take(client, next(iter(users)))
            if time.monotonic() < job.deadline:
                self._start(job.run)
            else:
                job.reject()

    def _take(self, client: Hashable, user: str) -> _Job:
        """Remove the user's oldest job, and move the user and the client to the end of the order."""
        users, count = self._waiting.pop(client), self._counts.pop(client)
        jobs = users.pop(user)
        if len(jobs) > 1:
            users[user] = jobs
        if users:
            self._waiting[client], self._counts[client] = users, count - 1
        return jobs.popleft()
