"""What a task can know of the job it runs for, and how it may end other than by returning or failing."""

import asyncio
import time
from contextvars import ContextVar, Token
from typing import TYPE_CHECKING

from fastcore.tasks.errors import TasksError
from fastcore.tasks.received_job import Received

if TYPE_CHECKING:
    from fastcore.tasks.app import App

RESERVE_SECONDS = 1800  # when nobody said how long a job may take
PROGRESS_SECONDS = 0.5  # between two that are sent: a task may tell of every row it has done
AWAY_SECONDS = 30.0  # in which a broker that did not answer is told of no progress


class Retry(Exception):
    """The job has failed and is tried again after so many seconds, whatever its backoff; when its tries are used up it
    is dead. `raise Retry(in_=30) from error` keeps the error."""

    def __init__(self, reason: str = "", *, in_: float = 0.0):
        super().__init__(reason)
        self.in_ = in_


class Discard(Exception):
    """The job has failed and trying again is of no use: it is dead, with this reason."""


class Snooze(Exception):
    """The job was not done, and that is no failure: it waits again, for so many seconds."""

    def __init__(self, seconds: float):
        super().__init__(f"{seconds:g} s")
        self.seconds = seconds


class Context:
    """Of one run of a job. A task that is called directly has one as well, of no job: progress goes nowhere."""

    __slots__ = ("_app", "_left", "_next_progress", "cancelled", "job", "started")

    def __init__(self, app: "App | None", job: Received):
        self._app, self.job = app, job
        self.started = time.time() if app is None else app.clock()
        self.cancelled = False
        """Somebody has cancelled the job: the sooner it returns, or raises, the better."""
        self._next_progress = 0.0
        self._left: Token[Context | None]

    @property
    def id(self) -> str:
        return self.job.jid

    @property
    def attempt(self) -> int:
        """1 for the first."""
        return self.job.attempt

    @property
    def deadline(self) -> float:
        """When its time is over, in seconds since 1970, as time.time() has them."""
        return self.started + (self.job.reserve_for or RESERVE_SECONDS)

    @property
    def fencing_token(self) -> int:
        """Greater than those of all runs before: what the task writes to can refuse a smaller one than it has seen, and
        so a run that was thought dead."""
        return self.job.token or 0

    @property
    def traceparent(self) -> str | None:
        """W3C Trace Context of who enqueued it."""
        return self.job.custom.get("traceparent")

    def progress(self, percent: float, desc: str | None = None) -> None:
        """For `Handle.progress` and the pages. At most two a second are sent, and always 100."""
        if self._app is None or (percent < 100 and self._app.timer() < self._next_progress):
            return
        self._next_progress = self._app.timer() + PROGRESS_SECONDS
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            self._tell(self._app, int(percent), desc)
        else:  # which must not wait for the broker
            loop.run_in_executor(None, self._tell, self._app, int(percent), desc)

    def _tell(self, app: "App", percent: int, desc: str | None) -> None:
        try:
            app.broker.progress(self.job.jid, percent, desc)
        except TasksError:  # the work matters more than its telling
            self._next_progress = app.timer() + AWAY_SECONDS

    def __enter__(self) -> "Context":
        """It runs here from now on."""
        runs[self.job.jid] = self
        self._left = _running.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        _running.reset(self._left)
        if runs.get(self.job.jid) is self:  # a job whose lease was lost may have come to this process again
            del runs[self.job.jid]


_running: ContextVar[Context | None] = ContextVar("fastcore.tasks.context", default=None)
running = _running.get

runs: dict[str, Context] = {}
"""Of this process, by jid: a worker that hears that a job is cancelled says so in its context."""


def current() -> Context:
    """Of the job that runs here."""
    return running() or Context(None, Received("", "", []))
