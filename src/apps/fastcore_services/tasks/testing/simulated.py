"""An in-process broker with a simulated clock, for testing applications. See docs/tasks/testing.md."""

import functools
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from typing import Self

from fastcore_client import App, SoftTimeLimitError
from fastcore_client.context import running
from fastcore_client.received_job import ReceivedJob
from fastcore_services.tasks.store.interface import Filter, State, StoreRules, all_jobs
from fastcore_services.tasks.testing.in_process import InProcessBroker, to_received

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

        A task can call this to simulate taking that long. No other jobs run during such a call, and it raises
        SoftTimeLimitError when the job's timeout is reached.
        """
        length = timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds)
        self._advance_to(self.ms + round(length.total_seconds() * 1000))

    def to(self, moment: datetime) -> None:
        """Advance the clock to `moment`. A naive datetime is local time. Raises ValueError if it is in the past."""
        self._advance_to(round(moment.timestamp() * 1000))


class Broker(InProcessBroker):
    """An in-memory broker that receives the app's jobs and runs them one at a time in the calling thread.

    Example:
        with Broker(app) as broker:
            handle = send.enqueue_in(3600, "ann")
            broker.clock.forward(hours=1)
            assert handle.state == "success"

    Args:
        start: Initial time of the simulated clock. Defaults to the current time.
        queues: Queues to fetch from, like `fastcore worker --queue`. Defaults to every queue in which a task of the
            app is declared or enqueued.
    """

    def __init__(self, app: App, start: datetime | None = None, *, queues: Sequence[str] | None = None):
        seconds = time.time() if start is None else start.timestamp()
        self.clock = Clock(round(seconds * 1000), self._advance_to)
        super().__init__(app, lambda: self.clock.ms, StoreRules(), queues)

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            stack.callback(self.close)
            stack.enter_context(self._app.using(self, self.clock))
            # Register the app's periodic jobs with the broker, as a real worker does at startup.
            self._app.set_schedules()
            self._exit_stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._exit_stack.close()

    # --- simulated time ---

    def _run_until(self, has_ended: Callable[[], bool], timeout: float) -> None:
        """Run jobs and advance the clock until `has_ended()`, or until `timeout` simulated seconds have passed."""
        end = self.clock.ms + round(min(timeout * 1000, YEAR_MS))  # The timeout may be infinite.
        real_deadline = time.monotonic() + timeout
        while True:
            self._drain()
            with self._mutex:
                if has_ended():
                    return
                # The clock stands still while another thread runs a job, or that job's lease would expire.
                if self._wait_for_other_threads(max(0, real_deadline - time.monotonic())):
                    continue
                is_anything_due = self._step(end)
                if not is_anything_due:
                    return

    def _advance_to(self, end: int) -> None:
        """Move the clock to `end`, in Unix milliseconds, and run the jobs that become due on the way.

        If a task calls this, no other job runs, and SoftTimeLimitError is raised when the task's deadline is reached.
        """
        if end < self.clock.ms:
            raise ValueError(
                "the clock can only move forward; the target must not be before the current simulated time"
            )
        context = running()
        if context is None:
            self._run_jobs_with(functools.partial(self._run_jobs_until, end))
            return
        # The caller is a running task. Jobs run one at a time, so advance the clock without starting other jobs.
        before_deadline = round(context.deadline * 1000) - 1  # One millisecond later, the job's lease may expire.
        times_out = self.clock.ms < before_deadline < end - 1  # The deadline is still ahead, and comes before `end`.
        while self._step(before_deadline if times_out else end):
            pass
        if times_out:
            raise SoftTimeLimitError

    def _run_jobs_until(self, end: int) -> None:
        self._drain()
        while self._step(end):
            self._drain()

    def _step(self, end: int) -> bool:
        """Advance the clock to the next time at which a job or maintenance is due, but not past `end`.

        Returns False if nothing is due by `end`, which is in Unix milliseconds.
        """
        with self._mutex:
            now = self.clock.ms
            times = (self._store.next_at(), self._store.next_due(self._queues(), now))
            upcoming = [at for at in times if at is not None and at > now]
            at = min(upcoming, default=end + 1)  # If nothing is upcoming, any time after `end` gives the right result.
            self.clock.ms = max(now, min(at, end))
            self._store.tick(self.clock.ms)
            return at <= end

    # --- inspection ---

    def jobs(self, state: State = "ready") -> list[ReceivedJob]:
        """Return the jobs in `state`, which is "ready", "held_back", "scheduled", "retries", "leased" or "dead"."""
        with self._mutex:
            return [to_received(job) for job in all_jobs(self._store, state, Filter(), self.clock.ms)]
