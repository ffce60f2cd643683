"""An in-process broker with a simulated clock, for testing applications. See docs/tasks/testing.md."""

import logging
import math
import random
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from typing import Self

from fastcore.disk import SimDisk
from fastcore.resp import Reader
from fastcore.tasks import App, RejectedError
from fastcore.tasks._internal.values import to_json
from fastcore.tasks.commands import Commands, JobStatus, from_json
from fastcore.tasks.outcome import Done, Failed, Released
from fastcore.tasks.received_job import ReceivedJob
from fastcore.tasks.testing import work
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.dispatch import BEAT_TIMEOUT_MAX, Dispatcher
from fastcore_services.tasks.data.replies import DeferredReply
from fastcore_services.tasks.data.server import TaskServer
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.interface import Filter, State, all_jobs

log = logging.getLogger("fastcore.tasks")

SEGMENT_BYTES = 1 << 20  # Size of a write-ahead log segment. One write can use at most a quarter of it.
YEAR_MS = 366 * 86_400_000


class Clock:
    """A simulated clock. Advancing it runs the jobs that become due, each at its scheduled time."""

    def __init__(self, now: int, advance_to: Callable[[int], None]):
        self.ms = now
        """The current time, in Unix milliseconds."""
        self._advance_to = advance_to

    def __call__(self) -> float:
        """Return the simulated time in Unix seconds, like `time.time()`."""
        return self.ms / 1000

    def now(self) -> datetime:
        """Return the simulated time in UTC."""
        return datetime.fromtimestamp(self.ms / 1000, UTC)

    def forward(self, *, days: float = 0, hours: float = 0, minutes: float = 0, seconds: float = 0) -> None:
        """Advance the simulated clock, and run the jobs that become due.

        A task can call this to simulate taking that long. No other jobs run during such a call.
        """
        length = timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds)
        self._advance_to(self.ms + round(length.total_seconds() * 1000))

    def to(self, moment: datetime) -> None:
        """Advance the clock to `moment`. A naive datetime is local time. Raises ValueError if it is in the past."""
        self._advance_to(round(moment.timestamp() * 1000))


class Broker(Commands):
    """An in-memory broker that receives the app's jobs and runs them one at a time in the calling thread.

    Example:
        with Broker(app) as broker:
            handle = send.enqueue_in(3600, "ann")
            broker.clock.forward(hours=1)
            assert handle.state == "success"

    Args:
        start: Initial time of the simulated clock. Defaults to the current time.
        queues: Queues to fetch from, in priority order. Defaults to the queues of the app's tasks.
    """

    def __init__(self, app: App, start: datetime | None = None, *, queues: Sequence[str] | None = None):
        self._app = app
        self._queues = tuple(queues) if queues is not None else app.queues
        self.clock = Clock(round((start.timestamp() if start is not None else time.time()) * 1000), self._advance_to)
        # A fixed seed makes test runs reproducible.
        rng = random.Random(0).random  # noqa: S311
        self._store = EmbeddedStore(SimDisk(), None, self.clock.ms, rng=rng, segment_bytes=SEGMENT_BYTES)
        server = TaskServer(self._store, clock=lambda: self.clock.ms)
        self._dispatcher, self._client = Dispatcher(self._store, server), ClientConnection(server)
        self._mutex = threading.RLock()
        """Serializes access, because tasks and tests may start threads."""
        self._running = False
        self.call("HELLO", to_json({"v": 2, "fastcore": 1, "wid": "test", "beat_timeout": BEAT_TIMEOUT_MAX}))

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            stack.callback(self._store.close)
            stack.enter_context(self._app.using(self, self.clock))
            # Register the app's periodic jobs with the broker, as a real worker does at startup.
            self._app.set_schedules()
            self._exit_stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._exit_stack.close()

    # --- protocol commands ---

    def call(self, command: str, argument: bytes = b"") -> bytes | None:
        """Execute a protocol command, such as PUSH, and return the broker's reply.

        A command that would block, such as FETCH on an empty queue, returns at once as if it had timed out.
        """
        with self._mutex:
            raw = self._dispatcher.execute(self._client, b"%b %b" % (command.encode(), argument), self.clock.ms)
        reader = Reader(replyError=RejectedError.from_reply)
        reader.feed(raw.timeout_reply if isinstance(raw, DeferredReply) else raw)
        reply: bytes | RejectedError | None = reader.gets()
        if isinstance(reply, RejectedError):
            raise reply
        return reply

    def report(
        self, done: Sequence[Done] = (), failed: Sequence[Failed] = (), released: Sequence[Released] = ()
    ) -> dict[str, str]:
        """Report jobs to the broker as succeeded, failed or given back, and log the tracebacks of the failed ones.

        Returns an error message, keyed by job id, for each report that the broker rejected.
        """
        for failure in failed:  # pytest shows these log records if the test fails.
            log.warning("job %s has failed\n%s", failure.jid, "\n".join(failure.backtrace))
        return super().report(done, failed, released)

    # --- simulated time ---

    def run_until_idle(self) -> int:
        """Run all due jobs, including those they enqueue, without advancing the clock. Return how many ran."""
        before, self._running = self._running, True
        try:
            return work(self._app, self, self._queues, batch_size=1)
        finally:
            self._running = before

    def wait(self, jid: str, timeout: float = math.inf) -> JobStatus:
        """Advance the clock until the job ends or `timeout` seconds have passed, and return the job's status.

        Raises:
            RuntimeError: No timeout was given, and the job did not end within a simulated year.
        """
        end = self.clock.ms + round(min(timeout * 1000, YEAR_MS))
        self.run_until_idle()
        while not (status := self.track(jid)).is_final and self._step(end):
            self.run_until_idle()
        if not status.is_final and timeout == math.inf:
            reason = self._store.explain(jid, self.clock.ms)
            raise RuntimeError(f"job {jid} did not finish within a year of simulated time: {reason}")
        return status

    def _advance_to(self, end: int) -> None:
        if end < self.clock.ms:
            raise ValueError(
                "the clock can only move forward; the target must not be before the current simulated time"
            )
        # The caller is a running task. Jobs run one at a time, so advance the clock without starting other jobs.
        if self._running:
            while self._step(end):
                pass
        else:
            self.run_until_idle()
            while self._step(end):
                self.run_until_idle()

    def _step(self, end: int) -> bool:
        """Advance the clock to the next time at which a job or maintenance is due, but not past `end`.

        Returns False if nothing is due by `end`, which is in Unix milliseconds.
        """
        with self._mutex:
            now = self.clock.ms
            times = (self._store.next_at(), self._store.next_due(self._queues, now))
            at = min((at for at in times if at is not None and at > now), default=end + 1)
            self.clock.ms = max(now, min(at, end))
            self._store.tick(self.clock.ms)
            return at <= end

    # --- inspection ---

    def jobs(self, state: State = "ready") -> list[ReceivedJob]:
        """Return the jobs in `state`, which is "ready", "scheduled", "retries", "leased" or "dead"."""
        jobs = all_jobs(self._store, state, Filter(), self.clock.ms)
        return [from_json(job.to_wire(0), type=ReceivedJob) for job in jobs]
