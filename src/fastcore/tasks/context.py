"""The context of a running job, and the exceptions with which a task controls retries."""

import asyncio
import time
from contextvars import ContextVar, Token
from typing import TYPE_CHECKING

from fastcore.tasks.errors import TasksError
from fastcore.tasks.received_job import ReceivedJob

if TYPE_CHECKING:
    from fastcore.tasks.app import App

RESERVE_SECONDS = 1800  # Seconds that a job may run if it does not set the `timeout` option.
PROGRESS_SECONDS = 0.5  # Minimum interval between progress updates, so that tasks can report in a tight loop.
PROGRESS_BACKOFF_SECONDS = 30.0  # How long progress updates are suspended after one has failed.


class Retry(Exception):
    """Raise in a task to fail the job and retry it after `in_` seconds, overriding its backoff policy.

    This uses up one retry; with none left, the job fails permanently. `raise Retry(in_=30) from error` records `error`
    as the failure.
    """

    def __init__(self, reason: str = "", *, in_: float = 0.0):
        super().__init__(reason)
        self.in_ = in_


class Discard(Exception):
    """Raise in a task to fail the job permanently, without further retries."""


class Snooze(Exception):
    """Raise in a task to run the job again after `seconds`, without recording a failure or using up a retry."""

    def __init__(self, seconds: float):
        super().__init__(f"{seconds:g} s")
        self.seconds = seconds


class Context:
    """Information about one attempt of a job. Tasks obtain it from `current()`."""

    __slots__ = ("_app", "_next_progress", "_reset_token", "cancelled", "job", "started")

    def __init__(self, app: "App | None", job: ReceivedJob):
        self._app, self.job = app, job
        self.started = time.time() if app is None else app.clock()
        self.cancelled = False
        """Whether cancellation was requested. The task should then return or raise as soon as it can."""
        self._next_progress = 0.0
        self._reset_token: Token[Context | None]

    @property
    def id(self) -> str:
        """The job's id."""
        return self.job.jid

    @property
    def attempt(self) -> int:
        """The number of this attempt, starting at 1."""
        return self.job.attempt

    @property
    def deadline(self) -> float:
        """The Unix time, in seconds, at which the job's timeout expires."""
        return self.started + (self.job.reserve_for or RESERVE_SECONDS)

    @property
    def fencing_token(self) -> int:
        """A number that increases with every attempt.

        External systems can reject tokens lower than the highest they have seen, to fence off an attempt whose lease
        has expired.
        """
        return self.job.token or 0

    @property
    def traceparent(self) -> str | None:
        """The producer's W3C `traceparent`, or None if the job is not traced."""
        return self.job.custom.get("traceparent")

    def progress(self, percent: float, desc: str | None = None) -> None:
        """Report progress for `Handle.progress` and the web UI. Broker errors are ignored.

        At most two updates per second are sent, but 100 percent is always sent.

        Args:
            percent: From 0 to 100.
            desc: A description of the current step.
        """
        if self._app is None or (percent < 100 and self._app.timer() < self._next_progress):
            return
        self._next_progress = self._app.timer() + PROGRESS_SECONDS
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            self._send_progress(self._app, int(percent), desc)
        else:  # In an async task, send from a thread, so that the call to the broker does not block the event loop.
            loop.run_in_executor(None, self._send_progress, self._app, int(percent), desc)

    def _send_progress(self, app: "App", percent: int, desc: str | None) -> None:
        try:
            app.broker.progress(self.job.jid, percent, desc)
        except TasksError:  # A failed progress update must not fail the job.
            self._next_progress = app.timer() + PROGRESS_BACKOFF_SECONDS

    def __enter__(self) -> "Context":
        """Make `current()` return this context until the `with` block ends."""
        active_contexts[self.job.jid] = self
        self._reset_token = _running.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        _running.reset(self._reset_token)
        # If this attempt outlived its lease, the broker may have given the same job to this process again. Do not
        # remove the context of that newer attempt.
        if active_contexts.get(self.job.jid) is self:
            del active_contexts[self.job.jid]


_running: ContextVar[Context | None] = ContextVar("fastcore.tasks.context", default=None)
running = _running.get

active_contexts: dict[str, Context] = {}
"""The contexts of this process's running jobs, by jid. The worker uses them to deliver cancellations."""


def current() -> Context:
    """Return the running job's context. Outside a job, return a placeholder that ignores progress updates."""
    return running() or Context(None, ReceivedJob("", "", []))
