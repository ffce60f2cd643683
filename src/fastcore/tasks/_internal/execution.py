"""Running a job: its task, with middleware and context, and what is reported of it."""

import asyncio
import inspect
import traceback
import types
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any

from greenlet import GreenletExit
from msgspec import Raw

from fastcore.tasks._internal import eventloop
from fastcore.tasks._internal.masking import mask_secrets
from fastcore.tasks._internal.middleware import Entered, around
from fastcore.tasks._internal.tracing import span_of
from fastcore.tasks._internal.values import to_json
from fastcore.tasks.context import Context, Discard, Retry, Snooze
from fastcore.tasks.outcome import Done, Failed, Outcome, Released
from fastcore.tasks.received_job import Received
from fastcore.tasks.task import Task

if TYPE_CHECKING:
    from fastcore.tasks.app import App

#: What the wire keeps.
ERRTYPE_MAX, MESSAGE_MAX, BACKTRACE_MAX, LINE_MAX = 100, 1000, 50, 1000

#: Whoever runs the worker ends it: that is not the task's doing.
_OUTSIDE = (KeyboardInterrupt, SystemExit, GreenletExit)
_COMMON_RESULTS = frozenset((type(None), bool, int, float, str, list, dict))
_GENERATORS = (types.GeneratorType, types.AsyncGeneratorType)
_OURS = "fastcore.tasks"
_NOTHING: AbstractContextManager[Any] = nullcontext()


class UnknownTask(Exception):
    pass


def execute(app: "App", job: Received) -> Outcome:
    """Runs it in this thread or greenlet. An `async def` task runs in the process's event loop for tasks, while this
    one waits. Raises nothing that the task does, but KeyboardInterrupt, SystemExit and GreenletExit."""
    with Context(app, job) as context:
        try:
            task = task_of(app, job)
            return done(task, job, run(task, context))
        except _OUTSIDE:
            raise
        except BaseException as error:  # gevent.Timeout is one
            return ended(job, error)


async def execute_async(app: "App", job: Received) -> Outcome:
    """As `execute`, in the running event loop; a task that is not `async def` holds it up. Cancelled, it raises
    CancelledError, and nothing is reported."""
    with Context(app, job) as context:
        try:
            task = task_of(app, job)
            args, kwargs = task.signature.decode(job)
            with _surroundings(app, context):
                result = task.function(*args, **kwargs)
                if type(result) not in _COMMON_RESULTS:
                    result = await _finish(result)
            return done(task, job, result)
        except _OUTSIDE:
            raise
        except asyncio.CancelledError as error:
            if (here := asyncio.current_task()) is not None and here.cancelling():
                raise
            return ended(job, error)  # something in the task was cancelled
        except BaseException as error:
            return ended(job, error)


def run(task: Task[..., Any], context: Context) -> Any:
    """Its result. Raises what it raises."""
    args, kwargs = task.signature.decode(context.job)
    with _surroundings(task.app, context):
        result = task.function(*args, **kwargs)
        if type(result) in _COMMON_RESULTS or not (inspect.isawaitable(result) or isinstance(result, _GENERATORS)):
            return result
        return eventloop.run(_finish(result))


async def _finish(result: Any) -> Any:
    """Await whatever a task returned. A decorator can hide that the function is `async def` or a generator."""
    while inspect.isawaitable(result):
        result = await result
    if isinstance(result, _GENERATORS):
        raise Discard("the task returned a generator, whose body has not run; a task must not be a generator")
    return result


def task_of(app: "App", job: Received) -> Task[..., Any]:
    try:
        return app.tasks[job.jobtype]
    except KeyError:
        known = ", ".join(sorted(app.tasks)[:10]) or "none"
        raise UnknownTask(f"this worker has no task {job.jobtype!r}; it has {known}") from None


def _surroundings(app: "App", context: Context) -> AbstractContextManager[Any]:
    span = span_of(context.job)
    if span is None:
        return around(app.around_runs, [context]) if app.around_runs else _NOTHING
    traced: list[Entered[Context]] = [lambda _: span, *app.around_runs]
    return around(traced, [context])


def done(task: Task[..., Any], job: Received, result: Any) -> Outcome:
    """The result is written down where somebody takes it."""
    custom = job.custom
    if not ("track" in custom or "then" in custom or "bid" in custom):
        return Done(job.jid, job.token)
    try:
        encoded = task.signature.encode_result(result, custom.get("codec", task.terms.codec))
        return Done(job.jid, job.token, Raw(to_json(encoded)))
    except Exception as error:  # a codec's as well
        why = f"it was done, but its result cannot be sent: {error}"
        return Failed(job.jid, job.token, "Unsendable", _plain(why, MESSAGE_MAX), final=True)


def ended(job: Received, error: BaseException) -> Outcome:
    """What raising this means."""
    if isinstance(error, Snooze):
        return Released(job.jid, job.token, error.seconds)
    retry_in = error.in_ if isinstance(error, Retry) else None
    if isinstance(error, Retry) and error.__cause__ is not None:
        error = error.__cause__
    kind = type(error)
    is_plain = kind.__module__ == "builtins" or kind.__module__.startswith(_OURS)
    name = kind.__qualname__ if is_plain else f"{kind.__module__}.{kind.__qualname__}"
    trace = error.__traceback__
    while trace is not None and str(trace.tb_frame.f_globals.get("__name__")).startswith(_OURS):
        trace = trace.tb_next  # how it was called says nothing of the task
    told = traceback.format_exception(kind, error, trace)
    lines = [line for text in told for line in text.rstrip("\n").split("\n")]
    try:
        message = str(error)
    except Exception as problem:
        message = f"its text cannot be made: {problem!r}"
    return Failed(
        job.jid,
        job.token,
        _plain(name[-ERRTYPE_MAX:], ERRTYPE_MAX),
        _plain(message, MESSAGE_MAX),
        [_plain(line, LINE_MAX) for line in lines[-BACKTRACE_MAX:]],
        retry_in,
        isinstance(error, Discard),
    )


def _plain(text: str, most: int) -> str:
    """What UTF-8 can say of it: a report that cannot be sent would take others with it."""
    return mask_secrets(text)[:most].encode("utf-8", "replace").decode()
