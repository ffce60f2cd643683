"""The thread that fetches jobs from the broker whenever a worker process has free capacity."""

import logging
import random
import threading
import time
from collections.abc import Callable
from typing import Any

import msgspec
from msgspec import Raw, Struct

from fastcore_client._shared.broker_address import Brokers
from fastcore_client._shared.requests import to_json
from fastcore_client._worker.critical_thread import critical_thread
from fastcore_client._worker.inflight import InFlightJobs
from fastcore_client._worker.job_table import FETCHED, RUNNING
from fastcore_client._worker.prefetch import Prefetch
from fastcore_client.client import Client
from fastcore_client.errors import RejectedError, TasksError
from fastcore_client.received_job import ReceivedJob

log = logging.getLogger("fastcore.tasks.worker")

# Maximum jobs per fetch. Each job is handed to the pool as a 2-byte index through a pipe, and a pipe write is atomic
# only up to 4096 bytes.
FETCHED_MAX = 2000
# Long-poll timeout of a fetch, in seconds. It is short, because only a missing reply shows that a broker is frozen.
WAIT = 2.0
RECOUNT_SECONDS = 0.1
RETRY_DELAYS = 0.05, 2.0  # Initial and maximum delay after a failed fetch, in seconds.

_JOBS = msgspec.json.Decoder(list[ReceivedJob])
_RAW = msgspec.json.Decoder(list[Raw])


class _JobHeader(Struct):
    """The fields needed to report a job as failed when the rest of its JSON cannot be decoded."""

    jid: str
    jobtype: str
    custom: dict[str, Raw]


class Fetcher:
    """Fetches jobs on a background thread and queues them for the pool.

    Args:
        weights: The queues' weights in the round-robin, or None for strict order.
        reject: Called with each job that cannot be decoded, and the reason.
        max_jobs: Stop after fetching this many jobs. None means no limit.
        on_max_jobs: Called when `max_jobs` is reached.
    """

    def __init__(
        self,
        brokers: Brokers,
        wid: str,
        hello: dict[str, Any],
        queues: tuple[str, ...],
        weights: dict[str, int] | None,
        inflight: InFlightJobs,
        prefetch: Prefetch,
        reject: Callable[[ReceivedJob, str], None],
        max_jobs: int | None,
        on_max_jobs: Callable[[], None],
    ):
        self._hello = hello
        self._queues = queues
        self._weights = weights
        self._epoch = 0
        self._inflight = inflight
        self._prefetch = prefetch
        self._reject = reject
        self._remaining = max_jobs
        self._on_max_jobs = on_max_jobs
        self._client = Client(brokers, wid=wid, hello=self._next_hello)
        self.divert: Callable[[list[ReceivedJob]], list[ReceivedJob]] = lambda jobs: jobs
        """Receives the fetched jobs, and returns those that run in this process."""
        self._wake = threading.Event()
        self._stopped = False
        self._thread = critical_thread(self._run, "fetcher")

    def start(self) -> None:
        self._thread.start()

    def wake(self) -> None:
        """Wake the fetcher thread, because this process may have capacity for more jobs."""
        self._wake.set()

    def stop(self) -> None:
        self._stopped = True
        self._wake.set()
        self._client.close()

    def _run(self) -> None:
        """Fetch jobs until stopped or until `max_jobs` is reached. After a failure, back off exponentially."""
        pause = 0.0
        while not self._stopped and self._remaining != 0:
            count = self._wait_for_capacity()
            if not count:
                continue
            try:
                self._fetch(count)
                pause = 0.0
            except TasksError as error:
                if self._stopped:
                    self._return_undelivered_jobs()
                    break
                # Log only rejections here. If the broker is unreachable, the supervisor logs that once for all child
                # processes.
                if isinstance(error, RejectedError):
                    log.error("the broker rejected this worker's request to fetch jobs: %s", error)
                    # The fetcher is still working, so the supervisor must not consider it stuck.
                    self._inflight.table.times[FETCHED] = time.monotonic()
                # Jitter keeps the workers from retrying at the same time.
                self._wake.wait(pause * random.uniform(0.5, 1.0))  # noqa: S311
                shortest, longest = RETRY_DELAYS
                pause = min(max(shortest, pause * 2), longest)
                # The next connection's HELLO makes the broker requeue any jobs whose fetch reply was lost.
                self._client.close()
        if self._remaining == 0:
            self._on_max_jobs()

    def _return_undelivered_jobs(self) -> None:
        """Make the broker requeue the jobs of the fetch that `stop` has interrupted.

        It does so anyway when this process exits, but the running jobs may delay that for hours.
        """
        _, longest_pause = RETRY_DELAYS
        while self._inflight.table.count(RUNNING):
            try:
                self._client.close()
                self._client.beat()  # The new connection's HELLO lists the jobs that this process holds.
                return
            except TasksError:
                time.sleep(longest_pause)

    def _next_hello(self) -> dict[str, Any]:
        """Return the HELLO fields for a new connection to the broker.

        `holds` lists this process's jobs, so that the broker can requeue any others whose fetch reply was lost. `epoch`
        numbers the connection, so that the broker ignores delayed fetches from earlier ones.
        """
        self._epoch += 1
        return {**self._hello, "holds": self._inflight.jids(), "epoch": self._epoch}

    def _wait_for_capacity(self) -> int:
        """Return how many jobs to fetch. If there is no free capacity, block until woken and return 0.

        Nothing is fetched while the process is fully busy. A running task could hold the GIL for a long time, and jobs
        that other workers could run would sit unread in the socket.
        """
        self._wake.clear()
        queued, running, free_entries = self._inflight.counts()
        busy = queued + running
        if busy >= self._inflight.slots or not free_entries:
            # Wait until there is capacity for more jobs. While fetched jobs are waiting to start, also recheck
            # periodically: the supervisor process may return those jobs to the broker without waking this thread.
            self._wake.wait(RECOUNT_SECONDS if queued else None)
            return 0
        # Lent slots must stay empty, because the process that this one replaces still uses them. They would start
        # prefetched jobs at once, so nothing is prefetched meanwhile.
        prefetch_count = 0 if self._inflight.lent else self._prefetch.count()
        capacity = min(self._inflight.slots - busy + prefetch_count, free_entries, FETCHED_MAX)
        return capacity if self._remaining is None else min(capacity, self._remaining)

    def _fetch(self, count: int) -> None:
        """Long-poll the broker for up to `count` jobs, and queue them for the pool."""
        started = time.monotonic()
        request = {"n": count, "queues": self._queues, "weights": self._weights, "wait": WAIT}
        reply = self._client.call("FETCHB", to_json(request), wait=WAIT)
        jobs = self._read(reply or b"[]")
        now = time.monotonic()
        self._inflight.table.times[FETCHED] = now
        if self._stopped:
            self._return_undelivered_jobs()
            return
        if jobs:
            self._inflight.enqueue(self.divert(jobs), self._prefetch.start_timeout)
            if self._remaining is not None:
                self._remaining -= len(jobs)
        elif now - started < WAIT / 2:
            # The long poll returned early without jobs, as it does once the broker has told this worker to stop
            # fetching. Pause to avoid a busy loop.
            self._wake.wait(1.0)

    def _read(self, reply: bytes) -> list[ReceivedJob]:
        """Decode the broker's reply to a fetch, and return the valid jobs.

        A job that cannot be decoded, for example because a number is out of range, is reported as failed and left out.
        """
        try:
            return _JOBS.decode(reply)
        except (msgspec.DecodeError, RecursionError):
            pass
        jobs = []
        # Decode the jobs one by one, so that an invalid job does not affect the others.
        for raw in _RAW.decode(reply):
            try:
                jobs.append(msgspec.json.decode(raw, type=ReceivedJob))
            except (msgspec.DecodeError, RecursionError) as error:
                # Decode only the fields that the broker needs to accept a report of the failure.
                header = msgspec.json.decode(raw, type=_JobHeader)
                token = int(bytes(header.custom["fencing_token"]))
                self._reject(ReceivedJob(header.jid, header.jobtype, [], custom={"fencing_token": token}), str(error))
        return jobs
