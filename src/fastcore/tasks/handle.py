"""What became of a job, asked from its broker."""

import asyncio
import math
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar

from fastcore.tasks.commands import Track
from fastcore.tasks.errors import JobFailed

if TYPE_CHECKING:
    from fastcore.tasks.task import Task

R = TypeVar("R")


class Progress(NamedTuple):
    percent: int
    desc: str


class Handle(Generic[R]):
    """Of a job by its `id`; `Task.handle(id)` makes one in any process."""

    __slots__ = ("_before", "_task", "created", "id")

    def __init__(
        self, task: "Task[..., R]", id: str, before: "Sequence[Handle[Any]]" = (), created: bool | None = None
    ):
        self._task, self.id, self._before = task, id, before
        self.created = created
        """True if this call created the job, False if it was a duplicate, and None for `Task.handle`."""

    def __repr__(self) -> str:
        return f"<job {self.id} of {self._task.name}>"

    @property
    def state(self) -> str:
        """One of pending, scheduled, enqueued, working, failed (it will be retried), success, dead, cancelled, unknown.

        A job is pending if it is a later step of a workflow, or was just committed in a transaction. It is unknown if
        it never existed, or has ended and its result is not kept.
        """
        return self._known().state

    @property
    def progress(self) -> Progress:
        known = self._known()
        return Progress(known.percent or 0, known.desc or "")

    def get(self, timeout: float | None = None) -> R:
        """Its result, when it is done. timeout: seconds; None: for ever. Raises JobFailed when it is dead, cancelled or
        unknown, TimeoutError, and Unavailable when the broker is away for longer than a call may take."""
        return self._get(self._end_of(timeout))

    async def aget(self, timeout: float | None = None) -> R:
        """`get` for event loops."""
        return await asyncio.to_thread(self.get, timeout)

    def cancel(self) -> str:
        """ "cancelled": it waited, and will not run. "told": it runs, and its task sees `current().cancelled` soon; if
        it fails it is not tried again. "unknown": there is no such job any more."""
        return self._task.app.broker.cancel(self.id)[self.id]

    def _known(self) -> Track:
        return self._task.app.broker.track(self.id)

    def _end_of(self, timeout: float | None) -> float:
        """By the App's timer."""
        if not self._task.terms.track:
            raise ValueError(f"nobody keeps results of {self._task.name}: give it track=True, or seconds")
        return math.inf if timeout is None else self._task.app.timer() + timeout

    def _get(self, give_up: float) -> R:
        app = self._task.app
        known = self._known()
        if known.state == "unknown" and self._before:
            for one in self._before:
                one._get(give_up)  # it is pushed when these are done
            known = self._known()
        while not known.is_final:
            left = give_up - app.timer()
            if left <= 0:
                raise TimeoutError(f"job {self.id} of {self._task.name} is still {known.state}")
            known = app.broker.wait(self.id, left)
        if known.state == "success":
            result: R = self._task.signature.decode_result(known.result)
            return result
        if known.waits_for:  # An earlier job has failed, and its own error says more than its batch's.
            for one in self._before:
                if (earlier := one._known()).state in ("dead", "cancelled"):
                    raise failed(one.id, earlier)
        raise failed(self.id, known)


class Handles(list[Handle[R]]):
    """Of jobs that were enqueued together."""

    def get(self, timeout: float | None = None) -> list[R]:
        """Results in their order; as `Handle.get`, timeout for all of them."""
        ends = [one._end_of(timeout) for one in self]
        return [one._get(end) for one, end in zip(self, ends, strict=True)]


def failed(jid: str, known: Track) -> JobFailed:
    failure = known.failure or {}
    message = failure.get("message", "")
    if known.state == "unknown":
        message = f"nothing is known of job {jid}: it never was, or ended longer ago than its results are kept"
    elif known.state == "cancelled":
        message = f"job {jid} was cancelled, or has expired"
    return JobFailed(known.state, failure.get("errtype", ""), message, failure.get("backtrace", []))
