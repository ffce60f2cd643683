"""Sends heartbeats to the broker on behalf of a child process, and reports jobs that the child cannot report itself.

This runs in the supervisor process, where no task can block it.
"""

import contextlib
import logging
import queue
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct

from fastcore_client._internal.failures import CANCELLED, DEAD, RETRIED
from fastcore_client._shared.broker_address import Address, Brokers
from fastcore_client._shared.requests import to_json
from fastcore_client.client import Client
from fastcore_client.errors import RejectedError, TasksError, UnavailableError
from fastcore_client.job import format_time
from fastcore_client.outcome import Done, Failed, Released

log = logging.getLogger("fastcore.tasks.worker")

# Send at least this many heartbeats within the time after which the broker considers a silent worker dead.
BEATS_PER_TIMEOUT = 3
# Maximum seconds between heartbeats. A lost connection is reopened by the next heartbeat, and the broker may requeue a
# worker's jobs if the worker has not reconnected within 5 s.
BEAT_SECONDS_MAX = 2.0
FIRST_REPLY_SECONDS = 2.0  # Seconds to wait for the first reply before the broker counts as unreachable.
REQUEST_TIMEOUT_MIN = 3.0  # Minimum request timeout, in seconds.
CLOCK_SKEW_MAX = 60.0  # Assumed maximum clock skew between worker and broker, in seconds.
EPOCH_MAX = 2**31 - 1  # Supersedes all fetch connections of a child that has exited.
RETRY_DELAY = 1.0  # Seconds before a failed request is retried.


class Report(Struct):
    done: Sequence[Done] = ()
    failed: Sequence[Failed] = ()
    released: Sequence[Released] = ()
    last: bool = False
    """Whether this is the final report, sent after the child has exited."""
    has_jobs: bool = True
    """Whether the fate of jobs depends on this report. If not, the supervisor may exit without delivering it."""
    holds: list[str] | None = None
    """If not None, the broker requeues all of the worker's jobs but these."""


class LeaseExtension(Struct):
    """The argument of a TRACK SET command that extends a lease."""

    jid: str
    reserve_until: str


class Heartbeat(threading.Thread):
    """The supervisor thread that communicates with the broker for one child, and for its isolated jobs.

    Args:
        hello: The worker's fields for HELLO. After `beat_timeout` seconds without a heartbeat, the broker requeues
            the child's jobs.
        rss_kb: Returns the child's resident memory in KiB.
    """

    def __init__(
        self,
        brokers: Brokers,
        wid: str,
        hello: dict[str, Any],
        rss_kb: Callable[[], int],
    ):
        super().__init__(name=f"heartbeat-{wid}", daemon=True)
        timeout: float = hello["beat_timeout"]
        request_timeout = max(REQUEST_TIMEOUT_MIN, timeout / BEATS_PER_TIMEOUT)
        self._hello = hello
        self._client = Client(brokers, wid=wid, hello=self._hello, timeout=request_timeout)
        self._timeout = timeout
        self._rss_kb = rss_kb
        self.processes: dict[str, str | None] = {}
        """The tag of each live process that uses this worker id, and the id of its isolated job."""
        self.cancelled: list[str] = []
        """The ids of the cancelled jobs in the last reply."""
        self._outbox: queue.SimpleQueue[Report | LeaseExtension] = queue.SimpleQueue()
        self.state = ""
        """The state that the broker requests for the child: "" (keep running), "quiet" (stop fetching) or
        "terminate".
        """
        self.last_error = ""
        """The error message of the last failed heartbeat."""
        self.last_reply_at: float | None = None
        """Monotonic time of the last successful heartbeat."""
        self._queued = 0
        self._sent = 0
        """The numbers of queued and sent reports that have jobs. Each counter is written by only one thread."""
        self._started_at = time.monotonic()
        self.start()

    @property
    def broker(self) -> Address:
        """The broker that this process uses."""
        return self._client.address

    @property
    def must_flush(self) -> bool:
        """Whether the supervisor must wait for a report before exiting, even if the broker is unreachable."""
        return self._sent < self._queued

    def is_broker_reachable(self, now: float) -> bool:
        """Return whether the broker has responded recently. `now` is monotonic time."""
        if self.last_reply_at:
            return now - self.last_reply_at < self._timeout
        return now - self._started_at < FIRST_REPLY_SECONDS

    def report(self, report: Report) -> None:
        """Queue a report. It is retried until the broker accepts it."""
        self._queued += report.has_jobs
        self._outbox.put(report)

    def extend_lease(self, jid: str, seconds: float) -> None:
        """Extend the lease of an interrupted job by at least `seconds`, so that the task can clean up."""
        until = time.time() + seconds + CLOCK_SKEW_MAX
        self._outbox.put(LeaseExtension(jid, format_time(until)))

    def run(self) -> None:
        """Send heartbeats, and the queued messages in order between them, until the last report has been sent."""
        next_beat = 0.0
        message: Report | LeaseExtension | None = None  # It is kept until it has been sent.
        while True:
            now = time.monotonic()
            if now >= next_beat:
                next_beat = now + min(self._timeout / BEATS_PER_TIMEOUT, BEAT_SECONDS_MAX)
                self._beat()
            if message is None:
                with contextlib.suppress(queue.Empty):
                    message = self._outbox.get(timeout=max(0.0, next_beat - time.monotonic()))
            elif not self._send(message):
                time.sleep(RETRY_DELAY)
            else:
                if isinstance(message, Report):
                    if message.has_jobs:  # `must_flush` counts only such reports.
                        self._sent += 1
                    if message.last:
                        return
                message = None

    def _beat(self) -> None:
        try:
            self.state, self.cancelled = self._client.beat(rss_kb=self._rss_kb())
        except TasksError as error:
            self.last_error = str(error)
            return
        self.last_reply_at = time.monotonic()

    def _send(self, message: Report | LeaseExtension) -> bool:
        """Send a message to the broker. Return False if it must be retried."""
        if self.last_reply_at is None:
            # No heartbeat has succeeded yet, so the child process has not started to fetch jobs. The message can be
            # dropped, because there are no jobs to report.
            return True
        try:
            if isinstance(message, LeaseExtension):
                self._client.call("TRACK", b"SET " + to_json(message))
            elif message.done or message.failed or message.released:
                self._client.report(message.done, message.failed, message.released)
                for failed in message.failed:
                    if not failed.shared:  # The broker does not count a crash that several running jobs share.
                        self._log_failure(failed)
            if isinstance(message, Report) and message.last:
                self._client.bye()
            elif isinstance(message, Report) and message.holds is not None:
                # A new connection's HELLO makes the broker requeue the jobs that `holds` does not list. The highest
                # epoch supersedes all fetch connections of the child that has exited.
                hello = {**self._hello, "holds": message.holds, "epoch": EPOCH_MAX}
                with Client(self._client.addresses, wid=self._client.wid, hello=hello) as client:
                    client.beat()
        except UnavailableError:
            return False
        except RejectedError as error:
            log.error("the broker rejected a report of job results or a lease extension: %s", error)
            return isinstance(message, LeaseExtension)  # An extension is given up, but a report is retried.
        return True

    def _log_failure(self, failed: Failed) -> None:
        state = self._client.track(failed.jid).state
        fate = {"dead": DEAD, "cancelled": CANCELLED, "unknown": "no longer exists"}.get(state, RETRIED)
        extra = {"fields": {"job_id": failed.jid}}
        log.error("job %s failed and %s: %s: %s", failed.jid, fate, failed.errtype, failed.message, extra=extra)
