"""The context of a running job, and the exceptions with which a task controls retries."""

import asyncio
import inspect
import os
import threading
import time
from collections.abc import Awaitable, Callable
from contextvars import ContextVar, Token
from typing import TYPE_CHECKING, Any, ClassVar, ParamSpec, TypeVar, cast, overload

from fastcore_client._internal.checkpoints import Steps
from fastcore_client._internal.durations import Duration, to_seconds
from fastcore_client._internal.forks import WORKER_VARIABLE
from fastcore_client._internal.operation import Operation, arun, run
from fastcore_client._internal.pickling import reduce_exception
from fastcore_client.errors import StepError, TasksError
from fastcore_client.received_job import ReceivedJob

if TYPE_CHECKING:
    from fastcore_client.app import App
    from fastcore_client.realtime.job_streams import JobStream
    from fastcore_client.realtime.streams import Writer

P = ParamSpec("P")
R = TypeVar("R")

RESERVE_SECONDS = 1800  # Seconds that a job may run if it does not set the `timeout` option.
PROGRESS_SECONDS = 0.5  # Minimum interval between progress updates, so that tasks can report in a tight loop.
PROGRESS_BACKOFF_SECONDS = 30.0  # How long progress updates are suspended after one has failed.


class Retry(Exception):
    """Raise in a task to fail the job and retry it after `in_` seconds, overriding its backoff policy.

    This uses up one retry; with none left, the job fails permanently. `raise Retry(in_=30) from error` records `error`
    as the failure.
    """

    def __init__(self, reason: str = "", *, in_: Duration = 0.0):
        super().__init__(reason)
        self.in_ = max(0.0, to_seconds(in_, "the retry delay"))


class Discard(Exception):
    """Raise in a task to fail the job permanently, without further retries."""


class Snooze(Exception):
    """Raise in a task to run the job again after `seconds`, without recording a failure or using up a retry."""

    def __init__(self, seconds: Duration):
        self.seconds = max(0.0, to_seconds(seconds, "the snooze delay"))
        super().__init__(f"{self.seconds:g} s")

    __reduce__ = reduce_exception


class Context:
    """Information about one attempt of a job. Tasks obtain it from `current()`."""

    __slots__ = (
        "_app",
        "_next_progress",
        "_reset_token",
        "_steps",
        "_stream",
        "cancelled",
        "is_fork",
        "job",
        "started",
        "stream_name",
    )

    stopping: ClassVar[bool] = False
    """Whether the worker is shutting down. The task gets WorkerShutdown unless it ends within the grace period."""

    def __init__(self, app: "App | None", job: ReceivedJob):
        self._app = app
        self.job = job
        self.started = time.time() if app is None else app.clock()
        self.cancelled = False
        """Whether cancellation was requested. The task gets JobCancelled unless it ends within two seconds."""
        self.is_fork = False
        """Whether this process was forked by the task. It exits when the task returns or raises."""
        self.stream_name = job.jid
        """The ID under which `stream_response` finds the job's stream."""
        self._stream: JobStream | None = None
        self._next_progress = 0.0
        self._steps: Steps | None = None
        self._reset_token: Token[Context | None]

    @property
    def id(self) -> str:
        """The job's id."""
        return self.job.jid

    @property
    def workflow_id(self) -> str | None:
        """The id of the workflow that the job is a step of, or None."""
        return self.job.custom.get("workflow_id")

    @property
    def attempt(self) -> int:
        """The number of this attempt, starting at 1."""
        return self.job.attempt

    @property
    def redelivered(self) -> bool:
        """Whether an earlier attempt may have been cut short by a lost lease, a crash or a shutdown.

        That attempt may have done part of the work, and may not have run its `finally` blocks.
        """
        return self.job.redelivered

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

    @property
    def stream(self) -> "Writer":
        """The job's stream, which pages read through `stream_response(job_id)`. See docs/realtime/streams.md.

        Each attempt starts it again, and it ends with the job. Outside a job, its events are discarded.

        Raises:
            RuntimeError: The caller is a thread or a process that a job has started. Pass the stream to a thread.
        """
        if self._stream is not None:
            return self._stream
        from fastcore_client.realtime import job_streams, streams

        if self.is_fork:
            raise RuntimeError(streams.ONE_PROCESS)
        if self._app is None:
            if active_contexts or WORKER_VARIABLE in os.environ:
                raise RuntimeError(
                    "this thread or process does not know its job; pass `current().stream` from the task to a thread, "
                    "and let a process return its text"
                )
            job_streams.warn_once("the task was not called by a fastcore worker")
        return self.open_stream()

    def open_stream(self) -> "JobStream":
        """Return the job's stream with the methods that only the worker needs, and start it if necessary."""
        from fastcore_client.realtime.job_streams import JobStream

        with _stream_mutex:
            if self._stream is None:
                job = self.job
                # A stream that began after its attempt would never be ended.
                is_running = active_contexts.get(job.jid) is self
                name = self.stream_name if is_running else ""
                self._stream = JobStream(name, job, self._record_event)
                if is_running:
                    streaming_contexts[job.jid, job.token] = self
        return self._stream

    def stream_if_configured(self) -> "JobStream | None":
        """Return `open_stream()` if there is a real-time server. Use it for events that the task has not asked for."""
        from fastcore_client.realtime import settings

        return self.open_stream() if settings.is_configured() and not self.is_fork else None

    def _record_event(self, event: bytes) -> None:
        if self._steps is not None:
            self._steps.events.record(event, is_in_job_context=running() is self)

    def step(self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call `function` and store its result durably. If the job runs again, return that result without the call.

        The result is serialized like a task's. If the broker is down, the step waits until it returns. A step runs
        again if the worker is lost before its result is stored. Outside a job, this only calls the function.

        Args:
            name: Identifies the step across attempts and deploys. It must be unique within the job.

        Raises:
            StepError: The name is repeated, the job has too many steps, or the result cannot be stored.
            RejectedError: The job's lease has ended, so another worker may be running it.
        """
        if inspect.iscoroutinefunction(function):
            raise StepError(f"the function of step {name!r} is async; use `await current().astep(...)`")
        if (steps := self._get_steps()) is None:
            return function(*args, **kwargs)
        with steps.enter(name) as must_run:
            if must_run:
                steps.finish(name, function(*args, **kwargs))
            run(steps.store_op(name))
        return cast(R, steps.result(name))

    @overload
    async def astep(
        self, name: str, function: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def astep(self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    async def astep(self, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Run a step like `step`, without blocking the event loop. What `function` returns is awaited if possible."""

        async def call() -> Any:
            result = function(*args, **kwargs)
            return await result if inspect.isawaitable(result) else result

        if (steps := self._get_steps()) is None:
            return await call()
        with steps.enter(name) as must_run:
            if must_run:
                steps.finish(name, await call())
            await arun(steps.store_op(name))
        return steps.result(name)

    def finished_steps(self) -> dict[str, Any]:
        """Return the encoded results of the steps that this attempt and earlier ones have finished, by name."""
        if self._steps is None:
            return {checkpoint.name: checkpoint.result for checkpoint in self.job.checkpoints}
        return self._steps.results()

    def _get_steps(self) -> Steps | None:
        if self._steps is None and self._app is not None:
            self._steps = Steps(self._app, self.job, lambda events: self.open_stream().replay(events))
        return self._steps

    def progress(self, percent: float, desc: str | None = None) -> None:
        """Report progress for `Handle.progress`, the web console and the job's stream. Broker errors are ignored.

        At most two updates per second are sent, but 100 percent is always sent. In an `async def` task, the update is
        sent in the background, once the task awaits something; see `aprogress`.

        Args:
            percent: From 0 to 100.
            desc: A description of the current step.
        """
        app = self._app
        if app is None or not self._is_progress_due(app, percent):
            return
        self._stream_progress(percent, desc)
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:  # There is no event loop, so the caller is synchronous and may block.
            run(self._progress_op(app, int(percent), desc))
        else:
            sending = loop.create_task(arun(self._progress_op(app, int(percent), desc)))
            _progress_tasks.add(sending)  # The loop keeps only a weak reference to a task.
            sending.add_done_callback(_progress_tasks.discard)

    async def aprogress(self, percent: float, desc: str | None = None) -> None:
        """Report progress like `progress`, and wait until the broker has received it."""
        app = self._app
        if app is not None and self._is_progress_due(app, percent):
            self._stream_progress(percent, desc)
            await arun(self._progress_op(app, int(percent), desc))

    def _stream_progress(self, percent: float, desc: str | None) -> None:
        if stream := self.stream_if_configured():
            stream.report_progress(int(percent), desc)

    def _is_progress_due(self, app: "App", percent: float) -> bool:
        if percent < 100 and app.timer() < self._next_progress:
            return False
        self._next_progress = app.timer() + PROGRESS_SECONDS
        return True

    def _progress_op(self, app: "App", percent: int, desc: str | None) -> Operation[None]:
        try:
            yield from app.broker.progress_op(self.job.jid, percent, desc)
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


_progress_tasks: set[asyncio.Task[None]] = set()  # An event loop keeps only weak references to its tasks.
_running: ContextVar[Context | None] = ContextVar("fastcore_client.context", default=None)
running = _running.get

active_contexts: dict[str, Context] = {}
"""The contexts of this process's running jobs, by jid. The worker uses them to deliver cancellations."""
streaming_contexts: dict[tuple[str, int | None], Context] = {}
"""The contexts that have a stream, by jid and fencing token, until the broker has stored their outcome."""
_stream_mutex = threading.RLock()


def current() -> Context:
    """Return the running job's context. Outside a job, return a placeholder that ignores progress updates."""
    return running() or Context(None, ReceivedJob("", "", []))
