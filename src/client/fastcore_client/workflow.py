"""Workflows: chains (sequential jobs), groups (parallel jobs) and chords (a group with a callback), nested freely.

A workflow is sent as one graph of steps. The broker advances it, so no worker blocks on another and the producer may
exit. See docs/tasks/workflows.md.
"""

import copy
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, overload
from uuid import UUID

from fastcore_client._internal.durations import Duration, time_after, to_timestamp
from fastcore_client._internal.operation import Operation, arun, run
from fastcore_client._shared.requests import to_json
from fastcore_client.errors import TooLargeError
from fastcore_client.handle import Handle
from fastcore_client.job import (
    WORKFLOW_BYTES_MAX,
    WORKFLOW_JOBTYPE,
    WORKFLOW_STEPS_MAX,
    Job,
    format_time,
    new_enqueue_token,
    new_jid,
    task_jobs,
)
from fastcore_client.options import Options, check_name
from fastcore_client.workflow_handle import WorkflowHandle

if TYPE_CHECKING:
    from fastcore_client.app import App
    from fastcore_client.task import Task

R = TypeVar("R")
S = TypeVar("S")
H = TypeVar("H", bound=Handle[Any], covariant=True)

DEPTH_MAX = 200
"""Maximum number of levels of chains and groups inside each other. A chain in a chain adds none."""

Edges = Mapping[str, int]
"""The fields that link a step to earlier ones: `after`, `on_end` and `on_failure`. See PROTOCOL.md."""


class _Enqueueable(Generic[H]):
    """The ways to enqueue a task call or a workflow."""

    __slots__ = ()

    def calls(self) -> "Iterator[Draft[Any]]":
        """Yield every task call that this contains."""
        raise NotImplementedError

    def build(self, at: float | None = None, app: "App | None" = None) -> tuple[Job, H]:
        """Return the job to send to the broker of `app`, and its handle. `at` is the Unix time at which it starts."""
        raise NotImplementedError

    def enqueue(self, *, in_: Duration | None = None, at: datetime | None = None, connection: Any = None) -> H:
        """Enqueue the job or the whole workflow, and return its handle. Raises the same errors as `Task.enqueue`.

        Args:
            in_: Delay, in seconds or as a timedelta.
            at: Time at which to start. Cannot be combined with `in_`.
            connection: Enqueue in this PostgreSQL connection's transaction, like `Task.enqueue_with`.
        """
        return run(self._enqueue_op(in_, at, connection))

    async def aenqueue(self, *, in_: Duration | None = None, at: datetime | None = None, connection: Any = None) -> H:
        """Enqueue the job or workflow like `enqueue`, without blocking the event loop."""
        return await arun(self._enqueue_op(in_, at, connection))

    def _find_app(self) -> "App | None":
        """Return the App of the tasks, or None if there are no tasks. Raises ValueError if they have several."""
        tasks = [call.task for call in self.calls()]
        for task in tasks:
            if task.app is not tasks[0].app:
                raise ValueError(
                    f"the tasks of a workflow must belong to the same App, but {tasks[0].name} and {task.name} do not"
                )
        return tasks[0].app if tasks else None

    def _enqueue_op(self, in_: Duration | None, at: datetime | None, connection: Any) -> Operation[H]:
        if in_ is not None and at is not None:
            raise ValueError("pass either `in_` (a delay) or `at` (a start time), not both")
        app = self._find_app()
        if app is None:  # The workflow has only empty groups, so there is nothing to send.
            _, handle = self.build()
            return handle
        start = None
        if in_ is not None:
            start = time_after(app.clock(), in_)
        elif at is not None:
            start = to_timestamp(at)
        job, handle = self.build(start, app)
        handle.created = yield from app.send_op(job, connection)
        return handle


class Draft(_Enqueueable[Handle[R]], Generic[R]):
    """A task call that has not been enqueued yet. Created by `Task.job`. `a | b` is the same as `chain(a, b)`."""

    __slots__ = ("args", "kwargs", "task")

    def __init__(self, task: "Task[..., Any]", args: Sequence[Any], kwargs: Mapping[str, Any]):
        self.task = task
        self.args = args
        self.kwargs = kwargs

    def __repr__(self) -> str:
        return f"{self.task.name}(...)"

    def __or__(self, other: "Part[S]") -> "Workflow[S]":
        return chain(self, other)

    def on_error(self, callback: "Part[Any]") -> "Workflow[R]":
        """Return a workflow of this job with an error callback. See `Workflow.on_error`."""
        return chain(self).on_error(callback)

    def calls(self) -> "Iterator[Draft[Any]]":
        yield self

    def build(self, at: float | None = None, app: "App | None" = None) -> tuple[Job, Handle[R]]:
        job = self.task.build_job(self.args, self.kwargs, at)
        return job, Handle(self.task, job.jid)

    def _compile(self, steps: list[dict[str, Any]], edges: Edges, at: float | None) -> int:
        """Append this call to `steps`, linked to earlier ones by `edges`, and return its index there."""
        # An error callback receives the failure, and a later step the previous result. An `on_end` callback gets
        # nothing.
        has_input = "on_failure" in edges or ("after" in edges and "on_end" not in edges)
        takes_result = has_input and self.task.job_options.takes_result
        job = self.task.build_job(self.args, self.kwargs, at, injected=int(takes_result))
        job.at = None  # The workflow has the start time. It is passed above because `expires` is relative to it.
        if takes_result:
            job.custom = job.custom | {"takes_result": True}
        steps.append({"job": job, **edges})
        return len(steps) - 1


class Workflow(_Enqueueable[WorkflowHandle[R]], Generic[R]):
    """Jobs and their dependencies, not enqueued yet. Created by `chain`, `group` and `chord`.

    A workflow is immutable. It can be enqueued any number of times, and can be part of another workflow.
    """

    def __init__(self, parts: "Iterable[Part[Any]]"):
        self._parts = list(parts)
        self._name: str | None = None
        self.workflow_options: Options | None = None
        for part in self._parts:
            if not isinstance(part, Draft | Workflow):
                raise TypeError(f"a workflow must consist of task.job(...), chains, groups and chords, not {part!r}")
            if isinstance(part, Workflow) and part.workflow_options is not None:
                raise ValueError(f"options() must be called on the outermost workflow, not on its part {part!r}")
        depths = [part._depth for part in self._parts if isinstance(part, Workflow)]
        self._depth: int = 1 + max(depths, default=0)
        if self._depth > DEPTH_MAX:
            raise ValueError(f"chains and groups must be nested at most {DEPTH_MAX} levels deep")

    def __or__(self, other: "Part[S]") -> "Workflow[S]":
        return chain(self, other)

    def on_error(self, callback: "Part[Any]") -> "Workflow[R]":
        """Return this workflow with a callback that runs if a step fails permanently, expires or is cancelled.

        The callback runs once, when no other step of this workflow can run, but not if the whole workflow is cancelled.
        Unless its task has `takes_result=False`, its first argument is a dict with the keys "workflow_id", "jid",
        "jobtype", "errtype" and "message", which describe the failed step.
        """
        return _WithCallback(self, callback, "on_failure")

    def options(
        self,
        *,
        id: str | UUID | None = None,
        name: str | None = None,
        track: Duration | None = None,
        dedupe_for: Duration | None = None,
    ) -> Self:
        """Return a copy with these options of the workflow as a whole. Job options are set on each task.

        Args:
            id: The workflow's id; the default is a random one. Until the workflow has finished, enqueuing the same id
                creates no second one.
            name: A label for the web console. The default is built from the names of the tasks.
            track: Seconds to keep the workflow and its results after it has finished. The default is one day.
            dedupe_for: Seconds after its success during which enqueuing the same `id` still creates no new workflow.
        """
        if name is not None:
            check_name(name, "the workflow's name")
        changed = copy.copy(self)
        old = self.workflow_options or Options()
        changed._name = name or self._name
        given: dict[str, Any] = {"id": id, "track": track, "dedupe_for": dedupe_for}
        merged = {option: getattr(old, option) if value is None else value for option, value in given.items()}
        changed.workflow_options = Options(**merged)
        return changed

    def calls(self) -> Iterator[Draft[Any]]:
        for part in self._parts:
            yield from part.calls()

    def build(self, at: float | None = None, app: "App | None" = None) -> tuple[Job, WorkflowHandle[R]]:
        """Return the one job that carries all steps as its arguments, and the workflow's handle."""
        steps: list[dict[str, Any]] = []
        result_step = self._compile(steps, {}, at)
        options = self.workflow_options or Options()
        own_app = self._find_app()
        app = app or own_app
        name = self._name or repr(self)[:200]
        custom = {"name": name, "result": result_step, **options.static_custom("")}
        if app:
            # The token lets the broker recognize a resent request, which would otherwise start the workflow again.
            custom |= new_enqueue_token(app.timeout)
        start = None if at is None else format_time(at)
        job = Job(jid=options.id or new_jid(), jobtype=WORKFLOW_JOBTYPE, args=steps, at=start, custom=custom)
        _check_limits(job)
        if not app:  # The workflow has only empty groups, so no task names an App.
            return job, WorkflowHandle.without_jobs(job.jid, _empty_result(steps))
        return job, WorkflowHandle(app, job.jid)

    def _compile(self, steps: list[dict[str, Any]], edges: Edges, at: float | None) -> int:
        """Append the steps, of which those that start first get `edges`. Return the number of the result's step."""
        raise NotImplementedError


Part = Draft[R] | Workflow[R]
"""A task call or a workflow."""


class _Chain(Workflow[Any]):
    def __repr__(self) -> str:
        return _summarize(self._parts, " | ")

    def _compile(self, steps: list[dict[str, Any]], edges: Edges, at: float | None) -> int:
        for part in self._parts:
            edges = {"after": part._compile(steps, edges, at)}
        return edges["after"]


class _Group(Workflow[Any]):
    def __repr__(self) -> str:
        return f"group({_summarize(self._parts, ', ')})"

    def _compile(self, steps: list[dict[str, Any]], edges: Edges, at: float | None) -> int:
        members = [part._compile(steps, edges, at) for part in self._parts]
        steps.append({"join": members} if members else {"join": [], **edges})
        return len(steps) - 1


class _WithCallback(Workflow[Any]):
    def __init__(self, body: Part[Any], callback: Part[Any], trigger: str):
        super().__init__([body, callback])
        self._trigger = trigger

    def __repr__(self) -> str:
        return repr(self._parts[0])

    def _compile(self, steps: list[dict[str, Any]], edges: Edges, at: float | None) -> int:
        """Append the steps of the body, and then those of the callback. Return the index of the body's result step."""
        body, callback = self._parts
        result_step = body._compile(steps, edges, at)
        is_itself_a_callback = bool(edges.keys() - {"after"})
        if is_itself_a_callback:
            # Add an empty step that succeeds only if this part is triggered, and make the inner callback follow it.
            steps.append({"join": [], **edges})
            edges = {"after": len(steps) - 1}
        # With `edges`, the callback does not run if the body could not start because an earlier step has failed.
        callback._compile(steps, {**edges, self._trigger: result_step}, at)
        return result_step


def _summarize(parts: Sequence[Part[Any]], separator: str) -> str:
    shown = [repr(part) for part in parts[:4]]
    if len(parts) > len(shown):
        shown.append(f"{len(parts) - len(shown)} more")
    return separator.join(shown)


def _check_limits(workflow: Job) -> None:
    """Raise TooLargeError if the broker would reject the workflow for its size, or ValueError if an id repeats."""
    steps = len(workflow.args)
    if steps > WORKFLOW_STEPS_MAX:
        raise TooLargeError(f"a workflow must have at most {WORKFLOW_STEPS_MAX} jobs and groups, not {steps}")
    size = len(to_json(workflow))
    if size > WORKFLOW_BYTES_MAX:
        raise TooLargeError(f"a workflow and its arguments must have at most {WORKFLOW_BYTES_MAX} bytes, not {size}")
    ids = Counter(job.jid for job in (workflow, *task_jobs([workflow])))
    [(jid, count)] = ids.most_common(1)
    if count > 1:
        raise ValueError(f"a workflow and its jobs must have distinct ids, but {count} have the id {jid!r}")


def _empty_result(steps: list[dict[str, Any]]) -> list[Any]:
    """Return the result of a workflow that has only empty groups."""
    results: list[list[Any]] = []
    for step in steps:
        results.append([results[member] for member in step["join"]])
    return results[-1]


def _flatten(parts: tuple[Any, ...], kind: type[Workflow[Any]]) -> Iterator[Any]:
    """Yield the arguments of `chain` or `group`, replacing each workflow of the same `kind` with its parts."""
    is_one_iterable = len(parts) == 1 and isinstance(parts[0], Iterable)
    arguments = parts[0] if is_one_iterable else parts
    for part in arguments:
        # A workflow with options stays whole, so that `Workflow.__init__` rejects it instead of losing its options.
        if isinstance(part, kind) and part.workflow_options is None:
            yield from part._parts
        else:
            yield part


def chain(*steps: Part[Any] | Iterable[Part[Any]]) -> Workflow[Any]:
    """Combine jobs and workflows, given as arguments or as one iterable, into a workflow that runs them in order.

    Each job receives the previous result as its first argument, unless its task has `takes_result=False`. The chain's
    result is that of its last step.
    """
    if not (parts := list(_flatten(steps, _Chain))):
        raise ValueError("a chain must have at least one step")
    return _Chain(parts)


@overload
def group(*members: Draft[R]) -> Workflow[list[R]]: ...
@overload
def group(members: Iterable[Draft[R]], /) -> Workflow[list[R]]: ...
@overload
def group(*members: Part[Any] | Iterable[Part[Any]]) -> Workflow[list[Any]]: ...
def group(*members: Any) -> Workflow[Any]:
    """Combine jobs and workflows, given as arguments or as one iterable, into a workflow that runs them in parallel.

    Its result is the list of their results, in order. Inside a chain, every member receives the previous result. As in
    Celery, the members of a group that is itself a member are added individually.
    """
    return _Group(_flatten(members, _Group))


def chord(jobs: Part[Any] | Iterable[Part[Any]], callback: Part[R], complete: Part[Any] | None = None) -> Workflow[R]:
    """Combine parallel jobs with a callback that runs after all of them have succeeded: `group(jobs) | callback`.

    Args:
        jobs: A group, or its members.
        callback: Receives the list of results as its first argument, unless its task has `takes_result=False`.
        complete: Runs once after all members have ended, whether or not they succeeded. It receives no results.
    """
    members = group(jobs)
    if complete is None:
        return chain(members, callback)
    return chain(_WithCallback(members, complete, "on_end"), callback)
