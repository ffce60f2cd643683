"""The registry of workers. A worker exists from its HELLO until it disconnects or times out."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

# Maximum number of queue names in one FETCH command. It also caps the queue names remembered for each worker.
QUEUES_MAX = 1000
DESCRIPTION_FIELDS = ("hostname", "pid", "labels", "slots")
"""The fields of HELLO with which a worker describes itself. They are not validated."""


def cancellation_topic(wid: str) -> str:
    """Return the name that a store adds to its `ended` set when it cancels a job that is leased to worker `wid`."""
    return f"\tcancelled {wid}"  # No job id contains a tab.


@dataclass(slots=True, eq=False)
class Worker:
    """A worker process, which may have several connections. Times are Unix milliseconds."""

    wid: str
    timeout: int
    """Milliseconds of inactivity after which the worker is considered dead."""
    seen: int
    hello: dict[str, Any] = field(default_factory=dict)
    started: int = 0
    connections: int = 0
    jobs: set[str] = field(default_factory=set)
    """Ids of the jobs leased to the worker."""
    cancelled: set[str] = field(default_factory=set)
    """Ids of the leased jobs that have been cancelled."""
    queues: set[str] = field(default_factory=set)
    """Queues that the worker has fetched from."""
    state: str = ""
    """What the worker has been asked to do: "quiet" (stop fetching jobs), "terminate" (exit) or "" (keep running)."""
    rss_kb: int = 0
    epoch: int = 0
    """The highest reconnect counter that the worker has sent in its HELLO handshakes, or 0 if it sends none.

    Connections that were opened with a lower counter are outdated and receive no jobs.
    """
    excused_until: int = 0
    """Until then, the worker may have closed its connections because the broker was stalled, and need not be dead."""
    recorded: int = 0
    """The last heartbeat time (`seen`) that has been written to PostgreSQL."""
    rejection: str = ""
    """Why PostgreSQL rejected the worker's last heartbeat, or empty if it did not."""

    def add_queues(self, queues: Iterable[str]) -> None:
        """Record that the worker fetches from `queues`.

        To bound memory use, previously recorded names are forgotten if the total would exceed QUEUES_MAX.
        """
        self.queues.update(queues)
        if len(self.queues) > QUEUES_MAX:
            self.queues = set(queues)

    @property
    def expires_at(self) -> int:
        return self.seen + self.timeout

    @property
    def quiet(self) -> bool:
        return self.state != ""


ANONYMOUS = Worker("", timeout=0, seen=0)
"""Holds the leases of all clients that fetch without a worker ID. It is never registered, so it never times out.

As in Faktory, any connection can report such a job's outcome, and only `reserve_for` ends the lease otherwise.
"""


def may_report(worker: Worker | None, holder: str) -> bool:
    """Return whether `worker` may report the outcome of a job that is leased to the worker ID `holder`."""
    return holder == ANONYMOUS.wid or (worker is not None and worker.wid == holder)


class WorkerRegistry:
    """The live workers by id, with timeout detection."""

    def __init__(self) -> None:
        self.by_wid: dict[str, Worker] = {}
        self._next_expiry: int | None = None

    def hello(self, wid: str, hello: dict[str, Any], timeout: int, now: int) -> Worker:
        """Record that the worker with the ID `wid` has opened a connection, and return it. A new worker is registered.

        `hello` holds the fields of its HELLO handshake, and `timeout` is its heartbeat timeout in milliseconds.
        """
        worker = self.by_wid.setdefault(wid, Worker(wid, timeout, now, started=now))
        worker.timeout = timeout
        worker.hello = hello
        worker.seen = now
        worker.connections += 1
        self._track_expiry(worker)
        return worker

    def ensure_registered(self, worker: Worker) -> Worker:
        """Return the registry's entry for this worker's ID.

        If the entry was removed after a timeout, add `worker` again.
        """
        found = self.by_wid.get(worker.wid)
        if found is None:
            found = worker
            self.by_wid[worker.wid] = worker
            self._track_expiry(worker)
        return found

    def recovered(self, wid: str, timeout: int, now: int) -> Worker:
        """Register a worker that held a lease before the broker restarted, to give it time to reconnect."""
        worker = self.by_wid.setdefault(wid, Worker(wid, timeout, now, started=now))
        self._track_expiry(worker)
        return worker

    def _track_expiry(self, worker: Worker) -> None:
        self._next_expiry = (
            worker.expires_at if self._next_expiry is None else min(self._next_expiry, worker.expires_at)
        )

    def next_expiry(self) -> int | None:
        """Return the earliest time at which a worker could time out, or None if there are no workers.

        The value is cached, so it can be too early if heartbeats have arrived since it was computed.
        """
        return self._next_expiry

    def dead(self, now: int) -> list[Worker]:
        """Return the workers that have timed out. They stay registered until the caller removes them."""
        if self._next_expiry is None or self._next_expiry > now:
            return []
        found = [worker for worker in self.by_wid.values() if worker.expires_at <= now]
        self._next_expiry = min((worker.expires_at for worker in self.by_wid.values()), default=None)
        return found
