"""Runs a job with its context and middleware, and converts the result or exception to an outcome."""

import asyncio
import inspect
import sys
import traceback
import types
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, AsyncExitStack, nullcontext, suppress
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec import Raw

from fastcore_client._internal import deploys, django_project, eventloop, sentry
from fastcore_client._internal.failures import log_failure
from fastcore_client._internal.forks import exit_process, is_greenlet_exit
from fastcore_client._internal.middleware import RunMiddleware, apply_middleware
from fastcore_client._internal.tracing import job_span, record_failure
from fastcore_client._shared.masking import mask_secrets
from fastcore_client._shared.requests import to_json
from fastcore_client.context import Context, Discard, Retry, Snooze
from fastcore_client.errors import JobCancelled, SerializationError, StepError, WorkerShutdown
from fastcore_client.job import DEAD_LETTER_TASK
from fastcore_client.outcome import Done, Failed, Outcome, Released
from fastcore_client.received_job import ReceivedJob
from fastcore_client.task import Task

if TYPE_CHECKING:
    from fastcore_client.app import App

# Limits for reporting a failed job to the broker: the length of the exception's name, the length of its message, the
# number of backtrace lines, and the length of each line.
ERRTYPE_MAX = 100
MESSAGE_MAX = 1000
BACKTRACE_MAX = 50
LINE_MAX = 1000

# These exceptions signal a worker shutdown, not a task failure.
_SHUTDOWN_EXCEPTIONS = (KeyboardInterrupt, SystemExit)
_COMMON_RESULTS = frozenset((type(None), bool, int, float, str, list, dict))
_GENERATORS = (types.GeneratorType, types.AsyncGeneratorType)
_SDK_PACKAGE = "fastcore_client"
_NULL_CONTEXT: AbstractContextManager[Any] = nullcontext()


class UnknownTaskError(Exception):
    """The App has no task for the job's type."""


class _UnserializableResultError(SerializationError):
    """The task has succeeded, so it must not be retried."""


def execute(app: "App", job: ReceivedJob) -> Outcome:
    """Run a job in the calling thread or greenlet and return its outcome.

    An `async def` task runs on the shared event loop while the caller blocks. Only KeyboardInterrupt, SystemExit and
    GreenletExit propagate; other exceptions become outcomes.
    """
    with Context(app, job) as context, sentry.job_scope(job), attempt_span(app, job):
        try:
            return attempt(app, context)
        except _SHUTDOWN_EXCEPTIONS:
            raise
        except BaseException as error:
            if is_greenlet_exit(error):
                raise
            # Catch BaseException so that gevent.Timeout, which does not derive from Exception, also fails the job.
            return fail(app, context, error)


async def execute_async(app: "App", job: ReceivedJob) -> Outcome:
    """Run a job on the current event loop and return its outcome.

    A synchronous task blocks the loop; see `is_async`. If this coroutine is cancelled, CancelledError propagates.
    """
    with Context(app, job) as context, sentry.job_scope(job), attempt_span(app, job):
        try:
            _reset_stream(context)
            task = _find_or_postpone(app, job)
            result = await _run_async(task, context)
            return outcome_from_result(task, job, result)
        except _SHUTDOWN_EXCEPTIONS:
            raise
        except asyncio.CancelledError as error:
            current_task = asyncio.current_task()
            if current_task is not None and current_task.cancelling():
                raise
            # The job itself was not cancelled, so the CancelledError came from something that the task awaited. Treat
            # it as an ordinary failure.
            return await fail_async(app, context, error)
        except BaseException as error:
            if is_greenlet_exit(error):
                raise
            return await fail_async(app, context, error)


def attempt_span(app: "App", job: ReceivedJob) -> AbstractContextManager[None]:
    """Return the span that encloses an attempt and the handling of its failure."""
    if app.hooks.executor is not None:  # Celery has its own instrumentation.
        return _NULL_CONTEXT
    return job_span(job) or _NULL_CONTEXT


def attempt(app: "App", context: Context) -> Outcome:
    """Run the job of an entered context, and return its outcome if it succeeds. Exceptions propagate."""
    if app.hooks.executor is not None:
        return app.hooks.executor.attempt(context)
    job = context.job
    # Such a job is the broker's notice that another job is dead.
    if job.jobtype == DEAD_LETTER_TASK:
        if job.custom.get("ending", "dead") != "dead":  # The SDK has no hook for a cancellation.
            return Done(job.jid, job.token)
        dead_job = msgspec.convert(job.args[0], ReceivedJob)
        if not app.hooks.dead_letter:  # The notice is retried, so that a worker with the hook can receive it.
            raise UnknownTaskError(
                f"{dead_job.jobtype} job {dead_job.jid} is dead, but this worker's app has no on_dead_letter hook; "
                f"register one in every app that serves the queue {job.queue!r}"
            )
        app.hooks.run_dead_letter(dead_job)
        return Done(job.jid, job.token)
    _reset_stream(context)
    task = _find_or_postpone(app, job)
    return outcome_from_result(task, job, run(task, context))


def _reset_stream(context: Context) -> None:
    """Withdraw what an earlier attempt may have streamed, even if this one writes late or never."""
    if context.job.failure is not None or context.job.redelivered:
        context.stream_if_configured()


def fail(app: "App", context: Context, error: BaseException) -> Outcome:
    """Log an attempt that raised `error`, call the failure hooks, and return the attempt's outcome."""
    outcome = _outcome_of_attempt(app, context.job, error)
    if isinstance(outcome, Failed):
        record_failure(outcome)
        log_failure(context, outcome, error)
        app.hooks.run_failure(context.job, _cause(error))
    return outcome


async def fail_async(app: "App", context: Context, error: BaseException) -> Outcome:
    """Handle a failure like `fail`, without running synchronous hooks on the event loop."""
    outcome = _outcome_of_attempt(app, context.job, error)
    if isinstance(outcome, Failed):
        record_failure(outcome)
        log_failure(context, outcome, error)
        if app.hooks.failure:
            with suppress(asyncio.CancelledError):  # The time limit ends the wait, but the job has failed already.
                await asyncio.to_thread(app.hooks.run_failure, context.job, _cause(error))
    return outcome


def _outcome_of_attempt(app: "App", job: ReceivedJob, error: BaseException) -> Outcome:
    """Return the outcome of an attempt that raised `error`. It is final if `retry_for` excludes the error."""
    outcome = outcome_from_error(job, error)
    if isinstance(outcome, Failed) and not isinstance(error, Retry):
        # If this app lacks the task, the failure is not final, because a worker of another release may know it.
        with suppress(KeyError):
            if not isinstance(error, app.tasks[job.jobtype].retry_for):
                return msgspec.structs.replace(outcome, final=True)
    return outcome


def _cause(error: BaseException) -> BaseException:
    """Return the error to record, which for a Retry is the one that caused it."""
    if isinstance(error, Retry):
        return error.__cause__ or error
    return error


def is_async(app: "App", job: ReceivedJob) -> bool:
    """Return whether the job's task is an `async def` function."""
    try:
        return find_task(app, job).signature.is_async
    except UnknownTaskError:
        return False


def run(task: Task[..., Any], context: Context) -> Any:
    """Call the task through its middleware and return its result. Exceptions propagate."""
    if task.signature.is_async:
        return eventloop.run(_run_async(task, context))
    args, kwargs = _decode_arguments(task, context.job)
    middleware = task.app.run_middleware
    result = None  # Middleware may suppress the task's exception.
    with apply_middleware([layer.around_sync for layer in middleware], [context]) if middleware else _NULL_CONTEXT:
        try:
            result = task.function(*args, **kwargs)
        finally:
            if context.is_fork:  # A process that the task has forked must not go on as a worker.
                exit_process(sys.exception())
        # The test for common types is only a shortcut.
        if type(result) not in _COMMON_RESULTS and (inspect.isawaitable(result) or isinstance(result, _GENERATORS)):
            # A decorator has hidden that the task is async, so the async forms of the middleware have not run yet.
            awaitable = result
            result = None  # The awaitable must not be returned if middleware suppresses its exception.
            two_form_middleware = [layer for layer in middleware if layer.has_two_forms]
            result = eventloop.run(_call_async(lambda: awaitable, two_form_middleware, context))
    return result


async def _run_async(task: Task[..., Any], context: Context) -> Any:
    args, kwargs = _decode_arguments(task, context.job)
    if not task.app.run_middleware:
        return await _finish(task.function(*args, **kwargs), context)
    return await _call_async(lambda: task.function(*args, **kwargs), task.app.run_middleware, context)


def _decode_arguments(task: Task[..., Any], job: ReceivedJob) -> tuple[Sequence[Any], Mapping[str, Any]]:
    args, kwargs = task.signature.decode(job, task.job_options.strict)
    try:
        task.signature.bind(args, kwargs)
    except TypeError as error:  # If the job is not postponed, the call raises Python's own error.
        deploys.postpone(task.app, job, error)
    return args, kwargs


async def _call_async(call: Callable[[], Any], middleware: list[RunMiddleware[Context]], context: Context) -> Any:
    async with AsyncExitStack() as stack:
        for each in middleware:
            await each.enter_async(stack, context)
        return await _finish(call(), context)


async def _finish(result: Any, context: Context) -> Any:
    """Await a task's return value until it is no longer awaitable, and return it. Raise Discard if it is a generator.

    The value is inspected instead of the function, because a decorator can hide that a function is async or a
    generator.
    """
    try:
        while inspect.isawaitable(result):
            result = await result
    finally:
        if context.is_fork:  # A process that the task has forked must not go on as a worker.
            exit_process(sys.exception())
    if isinstance(result, _GENERATORS):
        raise Discard("the task returned a generator, whose body has not run; a task must not be a generator")
    return result


def _find_or_postpone(app: "App", job: ReceivedJob) -> Task[..., Any]:
    try:
        return find_task(app, job)
    except UnknownTaskError as error:
        deploys.postpone(app, job, error)
        raise


def find_task(app: "App", job: ReceivedJob) -> Task[..., Any]:
    """Return the job's task, importing it first if it belongs to Django's Tasks API. Raises UnknownTaskError."""
    try:
        return app.tasks[job.jobtype]
    except KeyError:
        if django_project.load_task(job):
            return app.tasks[job.jobtype]
        known = ", ".join(sorted(app.tasks)[:10]) or "none"
        raise UnknownTaskError(f"unknown task {job.jobtype!r}; registered tasks: {known}") from None


def outcome_from_result(task: Task[..., Any], job: ReceivedJob, result: Any) -> Outcome:
    """Return the outcome to report to the broker for a task that returned `result`.

    The result is included only if it can be read later: the job has the `track` option or is part of a workflow.
    Raises SerializationError if it cannot be encoded.
    """
    custom = job.custom
    is_result_readable = "track" in custom or "workflow_id" in custom
    if not is_result_readable:
        return Done(job.jid, job.token)
    try:
        options = task.job_options
        encoded = task.signature.encode_result(result, custom.get("codec", options.codec), options.strict)
        return Done(job.jid, job.token, Raw(to_json(encoded)))
    except Exception as error:  # A codec may raise any exception.
        reason = f"the task succeeded, but its result cannot be serialized: {error}"
        raise _UnserializableResultError(reason) from error


def _error_type_name(kind: type[BaseException]) -> str:
    """Return the name of an exception class, with its module unless it is built in or the SDK's."""
    if kind.__module__ == "builtins" or kind.__module__.startswith(_SDK_PACKAGE):
        return kind.__qualname__
    return f"{kind.__module__}.{kind.__qualname__}"


def _backtrace_lines(error: BaseException) -> list[str]:
    """Return the lines of the error's traceback, starting at the first frame outside the SDK."""
    trace = error.__traceback__
    while trace is not None and str(trace.tb_frame.f_globals.get("__name__")).startswith(_SDK_PACKAGE):
        trace = trace.tb_next  # Omit the SDK's own frames.
    lines = []
    for text in traceback.format_exception(type(error), error, trace):
        lines += text.rstrip("\n").split("\n")
    return lines


def outcome_from_error(job: ReceivedJob, error: BaseException) -> Outcome:
    """Return the outcome of a task that raised `error`."""
    if isinstance(error, Snooze):
        return Released(job.jid, job.token, error.seconds)
    if isinstance(error, JobCancelled | WorkerShutdown):  # The broker does not requeue a job that was cancelled.
        return Released(job.jid, job.token, interrupted=True)
    if isinstance(error, _UnserializableResultError):
        return Failed(job.jid, job.token, "SerializationError", _sanitize(str(error), MESSAGE_MAX), final=True)
    retry_in = error.in_ if isinstance(error, Retry) else None
    error = _cause(error)
    name = _error_type_name(type(error))
    lines = _backtrace_lines(error)
    try:
        message = str(error)
    except Exception as problem:
        message = f"str() of the exception failed: {problem!r}"
    return Failed(
        job.jid,
        job.token,
        _sanitize(name[-ERRTYPE_MAX:], ERRTYPE_MAX),
        _sanitize(message, MESSAGE_MAX),
        [_sanitize(line, LINE_MAX) for line in lines[-BACKTRACE_MAX:]],
        retry_in,
        final=isinstance(error, Discard | StepError),
    )


def _sanitize(text: str, max_length: int) -> str:
    """Prepare error text for the broker: mask secrets, truncate it to `max_length`, and replace invalid Unicode.

    Job outcomes are sent in batches, so one string that cannot be encoded would make the whole batch fail.
    """
    return mask_secrets(text)[:max_length].encode("utf-8", "replace").decode()
