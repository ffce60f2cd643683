"""Workflows: chains (sequential jobs), groups (parallel jobs) and chords (a group with a callback).

The broker advances workflows, so no worker blocks on another and the producer may exit.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from fastcore.tasks._internal.durations import Duration, time_after, to_timestamp
from fastcore.tasks.handle import Handle, Handles
from fastcore.tasks.job import Job, new_enqueue_token

if TYPE_CHECKING:
    from fastcore.tasks.task import Task

R = TypeVar("R")


class Draft(Generic[R]):
    """A task call or a chain of calls that has not been enqueued yet. Created by `Task.job` and `chain`."""

    __slots__ = ("args", "kwargs", "task", "then")

    def __init__(
        self, task: "Task[..., Any]", args: Sequence[Any], kwargs: Mapping[str, Any], then: "Sequence[Draft[Any]]" = ()
    ):
        self.task, self.args, self.kwargs, self.then = task, args, kwargs, then

    def __repr__(self) -> str:
        return " then ".join(f"{step.task.name}(...)" for step in self.steps)

    @property
    def steps(self) -> "list[Draft[Any]]":
        """The task calls of this chain, in the order in which they run. A single call is a chain with one step."""
        return [self, *self.then]

    def enqueue(self, *, in_: Duration | None = None, at: datetime | None = None) -> Handle[R]:
        """Enqueue the job or chain, and return the last step's handle. Raises the same errors as `Task.enqueue`.

        Args:
            in_: Delay, in seconds or as a timedelta.
            at: Time at which to run. Cannot be combined with `in_`.
        """
        if in_ is not None and at is not None:
            raise ValueError("pass either `in_` (a delay in seconds) or `at` (a start time), not both")
        app = self.task.app
        start = time_after(app.clock(), in_) if in_ is not None else to_timestamp(at) if at is not None else None
        job, handle = self.build(start)
        handle.created = app.send(job)
        return handle

    def build(
        self,
        at: float | None = None,
        previous: "Task[..., Any] | None" = None,
        dependencies: Sequence[Handle[Any]] = (),
    ) -> tuple[Job, Handle[R]]:
        """Build the job to send to the broker, and return it with a handle for the result of the chain's last step.

        The job is the chain's first step, and carries any later steps in its metadata.

        Args:
            at: Unix time at which the first step runs.
            previous: The task whose result the first step receives.
            dependencies: Handles of the jobs that must succeed first.
        """
        jobs: list[Job] = []
        # If the broker keeps the last step's status, have it keep every step's. A caller that waits for the chain's
        # result can then see which earlier step failed.
        track = self.steps[-1].task.job_options.wire_track
        for step in self.steps:
            job = _build_step(step, previous, None if jobs else at)
            if track:
                job.custom.setdefault("track", track)
            handle: Handle[Any] = Handle(step.task, job.jid, dependencies)
            jobs.append(job)
            previous, dependencies = step.task, [handle]
        if len(jobs) > 1:
            _require_distinct_ids(jobs)
            # Add a random token by which the broker recognizes a retry of this request. Without it, a retry that
            # arrives after the first step has ended would start the chain again.
            jobs[0].custom |= {"then": jobs[1:], **new_enqueue_token(self.task.app.timeout)}
        return jobs[0], handle


def _build_step(step: Draft[Any], previous: "Task[..., Any] | None", at: float | None) -> Job:
    """Build the job for one workflow step. Its `custom` metadata is a copy, so the caller may modify it."""
    task = step.task
    takes_result = previous is not None and task.job_options.takes_result
    job = task.build_job(step.args, step.kwargs, at, injected=int(takes_result))
    job.custom = dict(job.custom)
    if takes_result:
        job.custom["takes_result"] = True
    return job


def _require_distinct_ids(jobs: Iterable[Job]) -> None:
    for jid, count in Counter(job.jid for job in jobs).most_common(1):
        if count > 1:
            raise ValueError(f"the jobs of a workflow must have distinct ids, but {count} have the id {jid!r}")


def chain(*steps: Draft[Any]) -> Draft[Any]:
    """Combine jobs into a chain that runs them sequentially.

    Each step receives the previous result as its first argument, unless its task has `takes_result=False`. If a step
    fails permanently, the remaining steps wait until it is retried manually and succeeds.
    """
    if not steps:
        raise ValueError("a chain must have at least one step")
    first, *others = [call for step in steps for call in step.steps]
    return Draft(first.task, first.args, first.kwargs, others)


class Group(Generic[R]):
    """Jobs that run in parallel. Created by `group`."""

    def __init__(self, jobs: Iterable[Draft[R]]):
        self.jobs = list(jobs)

    def enqueue(self) -> Handles[R]:
        """Enqueue all jobs and return their handles. Raises BulkEnqueueError if some are rejected."""
        return self.jobs[0].task.app.enqueue_many(self.jobs) if self.jobs else Handles()


def group(*jobs: Draft[R]) -> Group[R]:
    """Combine jobs into a group that runs them in parallel."""
    return Group(jobs)


class Chord(Generic[R]):
    """Parallel jobs with a callback that runs after all have succeeded. Created by `chord`."""

    def __init__(self, jobs: Iterable[Draft[Any]], callback: Draft[R], complete: Draft[Any] | None):
        self.jobs, self.callback, self.complete = list(jobs), callback, complete

    def enqueue(self) -> Handle[R]:
        """Enqueue the parallel jobs, and return the handle of the callback job that runs after they all succeed.

        Raises:
            BulkEnqueueError: Some jobs were rejected. The callback will not run.
        """
        app = self.callback.task.app
        jobs, handles = [], []
        for draft in self.jobs:
            job, handle = draft.build()
            jobs.append(job)
            handles.append(handle)
            if track := self.callback.steps[-1].task.job_options.wire_track:
                for step in (job, *job.custom.get("then", ())):
                    step.custom.setdefault("track", track)
        previous = self.jobs[0].steps[-1].task if self.jobs else self.callback.task
        callback_job, callback_handle = self.callback.build(previous=previous, dependencies=handles)
        callbacks = {"success": callback_job}
        if self.complete is not None:
            callbacks["complete"] = self.complete.build()[0]
        _require_distinct_ids(
            step for job in (*jobs, *callbacks.values()) for step in (job, *job.custom.get("then", ()))
        )
        bid = app.broker.new_batch(repr(self.callback), callbacks)
        for job in jobs:
            # Add the batch id, and a random token by which the broker recognizes a retried request and counts the job
            # only once.
            job.custom |= {"bid": bid, **new_enqueue_token(app.timeout)}
        app.send_many(jobs)
        app.broker.commit_batch(bid)
        callback_handle.created = True
        return callback_handle


def chord(jobs: Group[Any] | Iterable[Draft[Any]], callback: Draft[R], complete: Draft[Any] | None = None) -> Chord[R]:
    """Combine parallel jobs with a callback that runs after all of them have succeeded.

    Args:
        jobs: Jobs or chains. The result of a chain is that of its last step.
        callback: Receives the list of results, in the order of `jobs`, as its first argument, unless its task has
            `takes_result=False`.
        complete: Runs after all jobs have ended, whether or not they succeeded. It receives no results.
    """
    return Chord(jobs.jobs if isinstance(jobs, Group) else jobs, callback, complete)
