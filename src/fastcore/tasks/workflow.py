"""Jobs that belong together: one after the other, side by side, and something when all are done.

The broker carries them on: no worker waits for another, and whoever enqueued them may end.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from fastcore.tasks.handle import Handle, Handles
from fastcore.tasks.job import Job, new_enqueue_token

if TYPE_CHECKING:
    from fastcore.tasks.task import Task

R = TypeVar("R")


class Draft(Generic[R]):
    """A call that is not sent yet, and those that follow it: made by `Task.job` and `chain`."""

    __slots__ = ("args", "kwargs", "task", "then")

    def __init__(
        self, task: "Task[..., Any]", args: Sequence[Any], kwargs: Mapping[str, Any], then: "Sequence[Draft[Any]]" = ()
    ):
        self.task, self.args, self.kwargs, self.then = task, args, kwargs, then

    def __repr__(self) -> str:
        return " then ".join(f"{step.task.name}(...)" for step in self.steps)

    @property
    def steps(self) -> "list[Draft[Any]]":
        return [self, *self.then]

    def enqueue(self, *, in_: float | None = None, at: datetime | None = None) -> Handle[R]:
        """Now, in so many seconds, or at a moment. The handle is the last step's. Raises as `Task.enqueue`."""
        if in_ is not None and at is not None:
            raise ValueError("in_ and at must not be given together")
        app = self.task.app
        job, handle = self.made(app.clock() + in_ if in_ is not None else at.timestamp() if at is not None else None)
        handle.created = app.send(job)
        return handle

    def made(
        self, at: float | None = None, before: "Task[..., Any] | None" = None, above: Sequence[Handle[Any]] = ()
    ) -> tuple[Job, Handle[R]]:
        """The job to push, and the last step's handle. before: whose result it gets; above: what must be done first."""
        jobs: list[Job] = []
        track = self.steps[-1].task.terms.wire_track  # who asks for the last result must hear of an earlier failure
        for step in self.steps:
            job = _job(step, before, None if jobs else at)
            if track:
                job.custom.setdefault("track", track)
            handle: Handle[Any] = Handle(step.task, job.jid, above)
            jobs.append(job)
            before, above = step.task, [handle]
        if len(jobs) > 1:
            _require_distinct_ids(jobs)
            # If the request is resent after the first step has ended, the chain must not start again.
            jobs[0].custom |= {"then": jobs[1:], **new_enqueue_token(self.task.app.timeout)}
        return jobs[0], handle


def _job(step: Draft[Any], before: "Task[..., Any] | None", at: float | None) -> Job:
    """With a `custom` of its own."""
    task = step.task
    takes = before is not None and task.terms.takes_result
    job = task.job_of(step.args, step.kwargs, at, given=int(takes))
    job.custom = dict(job.custom)
    if takes:
        job.custom["takes_result"] = True
    return job


def _require_distinct_ids(jobs: Iterable[Job]) -> None:
    for jid, count in Counter(job.jid for job in jobs).most_common(1):
        if count > 1:
            raise ValueError(f"the jobs of a workflow must have distinct ids, but {count} have the id {jid!r}")


def chain(*steps: Draft[Any]) -> Draft[Any]:
    """One after the other: each gets the result of the one before as its first argument, unless its task has
    `takes_result=False`. When one is dead the rest waits, and goes on when it was replayed."""
    if not steps:
        raise ValueError("a chain has at least one step")
    first, *others = [one for step in steps for one in step.steps]
    return Draft(first.task, first.args, first.kwargs, others)


class Group(Generic[R]):
    """Jobs side by side."""

    def __init__(self, jobs: Iterable[Draft[R]]):
        self.jobs = list(jobs)

    def enqueue(self) -> Handles[R]:
        """All at once. Raises ManyRefused when some were not taken."""
        return self.jobs[0].task.app.enqueue_many(self.jobs) if self.jobs else Handles()


def group(*jobs: Draft[R]) -> Group[R]:
    return Group(jobs)


class Chord(Generic[R]):
    """Jobs side by side, and one more when they are done."""

    def __init__(self, jobs: Iterable[Draft[Any]], callback: Draft[R], complete: Draft[Any] | None):
        self.jobs, self.callback, self.complete = list(jobs), callback, complete

    def enqueue(self) -> Handle[R]:
        """The handle is the callback's. Raises ManyRefused when some were not taken; then the callback does not
        come."""
        app = self.callback.task.app
        jobs, handles = [], []
        for draft in self.jobs:
            job, handle = draft.made()
            jobs.append(job)
            handles.append(handle)
            if track := self.callback.steps[-1].task.terms.wire_track:
                for step in (job, *job.custom.get("then", ())):
                    step.custom.setdefault("track", track)
        before = self.jobs[0].steps[-1].task if self.jobs else self.callback.task
        last, handle_of_last = self.callback.made(before=before, above=handles)
        callbacks = {"success": last}
        if self.complete is not None:
            callbacks["complete"] = self.complete.made()[0]
        _require_distinct_ids(
            step for job in (*jobs, *callbacks.values()) for step in (job, *job.custom.get("then", ()))
        )
        bid = app.broker.new_batch(repr(self.callback), callbacks)
        for job in jobs:
            job.custom |= {"bid": bid, **new_enqueue_token(app.timeout)}  # A resent member must not count twice.
        app.send_many(jobs)
        app.broker.commit_batch(bid)
        handle_of_last.created = True
        return handle_of_last


def chord(jobs: Group[Any] | Iterable[Draft[Any]], callback: Draft[R], complete: Draft[Any] | None = None) -> Chord[R]:
    """jobs: single ones and chains, of which the last result counts. callback: comes when each is done, and gets the
    list of their results, in their order, as its first argument (unless its task has `takes_result=False`). complete:
    comes when each has ended, done or not, and gets nothing."""
    return Chord(jobs.jobs if isinstance(jobs, Group) else jobs, callback, complete)
