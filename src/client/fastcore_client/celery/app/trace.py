"""Runs one attempt of a task with its hooks, signals and callbacks, for a worker or for `Task.apply`."""

import logging
import socket
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

import fastcore_client
from fastcore_client._internal import deploys
from fastcore_client._internal.annotations import signature_of
from fastcore_client._internal.checkpoints import Steps
from fastcore_client._internal.operation import run
from fastcore_client.celery import canvas, exceptions, serialization, signals, states
from fastcore_client.celery.app.message import MEMBER, encode_call
from fastcore_client.celery.local import calls
from fastcore_client.celery.result import CUSTOM_STATE
from fastcore_client.celery.utils.time import to_datetime

if TYPE_CHECKING:
    from fastcore_client.celery.app.task import Task

log = logging.getLogger("fastcore.tasks.worker")

NEXT_CALL = "call of the next retry"
REVOKED = "revoked"
"""The names of checkpoints. A stored job cannot change, so these hold what a new Celery message would."""


class Context:
    """What a task knows about its call, as `self.request`. Custom headers are attributes too."""

    args = None
    kwargs = None
    id = None
    task = None
    correlation_id = None
    root_id = None
    parent_id = None
    group = None
    chord = None
    chain = None
    callbacks = None
    errbacks = None
    delivery_info = None
    eta = None
    expires = None
    headers = None
    hostname = None
    origin = None
    timelimit = None
    called_directly = True
    ignore_result = False
    is_eager = False
    retries = 0

    def __init__(self, *args: Any, **kwargs: Any):
        self.attempt: dict[str, Any] = {}
        """What `retry` and `update_state` have been told. The copies from `push_request` share it."""
        self.update(*args, **kwargs)

    def __repr__(self) -> str:
        return f"<Context: {vars(self)!r}>"

    def update(self, *args: Any, **kwargs: Any) -> None:
        vars(self).update(*args, **kwargs)

    def get(self, name: str, default: Any = None) -> Any:
        return getattr(self, name, default)


class ExceptionInfo:
    """An exception and its traceback, as hooks and signals receive them in `einfo`."""

    def __init__(self, error: BaseException):
        self.exc_info = (type(error), error, error.__traceback__)
        self.type, self.exception, self.tb = self.exc_info
        self.traceback = "".join(traceback.format_exception(error))

    def __str__(self) -> str:
        return self.traceback


def new_request(attributes: Mapping[str, Any], **more: Any) -> Any:
    """Return the request for a new attempt."""
    return Context({**attributes, **more}, called_directly=False, hostname=f"celery@{socket.gethostname()}", attempt={})


def read_request(job: fastcore_client.ReceivedJob, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    """Return the request for a job, given its arguments as the SDK has decoded them."""
    sent = serialization.decode(job.custom.get(MEMBER, {}))
    # As in Celery, each header is also an attribute. A job is its own root unless the sender has named one.
    attributes = {**sent.get("headers", {}), "root_id": job.jid, **sent}
    return new_request(
        attributes,
        id=job.jid,
        correlation_id=job.jid,
        task=job.jobtype,
        args=serialization.decode(list(args)),
        kwargs=serialization.decode(dict(kwargs)),
        retries=sent.get("retries", 0) + job.failures,
        delivery_info={"exchange": "", "routing_key": job.queue, "priority": sent.get("priority", 0)},
    )


def describe_call(task: "Task", request: Any) -> dict[str, Any]:
    """Return a copy of the parts of a request that a retry can change, in the form for `serialization.decode`."""
    args = list(request.args)
    kwargs = dict(request.kwargs)
    if not serialization.keeps_types(task.serializer):
        args, kwargs = encode_call(task, task.name, args, kwargs)
    headers = serialization.encode(request.headers, f"{task.name}: a header")
    return {"args": args, "kwargs": kwargs, "headers": headers, "retries": request.retries}


def _load_request(app: fastcore_client.App, job: fastcore_client.ReceivedJob) -> Any:
    """Return a new request for this attempt of a job, with the changes of its last retry."""
    args, kwargs = app.tasks[job.jobtype].signature.decode(job, is_strict=False)
    request = read_request(job, args, kwargs)
    if any(checkpoint.name == NEXT_CALL for checkpoint in job.checkpoints):
        call = serialization.decode(Steps(app, job).result(NEXT_CALL))
        headers = call["headers"] or {}  # As in Celery, each header is also an attribute of the request.
        # The stored count of retries excludes the job's failures, which the broker counts.
        request.update(headers | call, retries=call["retries"] + job.failures)
    return request


def _save_next_call(task: "Task", job: fastcore_client.ReceivedJob, call: dict[str, Any], delay: float) -> None:
    """Store the call that the retry must make as a checkpoint of the job, unless only its count of retries differs."""
    sdk = task.app.sdk
    current_call = describe_call(task, _load_request(sdk, job))
    call_before_retry = call | {"retries": call["retries"] - 1}
    if call_before_retry != current_call:
        steps = Steps(sdk, job)
        # `_load_request` adds the job's failures again, which will then include this attempt.
        steps.finish(NEXT_CALL, call | {"retries": call["retries"] - job.failures - 1})
        try:
            run(steps.store_op(NEXT_CALL))
        except fastcore_client.RejectedError as error:  # The lease has ended, so the attempt is repeated.
            raise fastcore_client.Snooze(delay) from error


def run_job(task: "Task", /, *_: Any, **__: Any) -> Any:
    """Run the SDK's current job. Return its result, or raise the exception that gives it the task's outcome."""
    context = fastcore_client.current()
    job = context.job
    request = _load_request(task.app.sdk, context.job)
    if _is_other_weekday(job):  # Cron cannot require both a day of the month and a weekday, so that is checked here.
        return None
    if any(checkpoint.name == REVOKED for checkpoint in job.checkpoints):
        task.app.sdk.broker.cancel(job.jid)
        signals.task_revoked.send(task, request=request, terminated=False, signum=None, expired=False)
        return None
    # The broker can delay only a whole workflow, not one of its steps or a run of a schedule.
    delay = serialization.decode(job.custom.get(MEMBER, {}).get("delay"))
    if delay and not job.failures:
        request.eta = context.step("eta", lambda: to_datetime(delay).isoformat())
        wait_seconds = _seconds_until(request.eta)
        if wait_seconds > 0:
            raise fastcore_client.Snooze(wait_seconds)
    try:
        task.check_arguments(request.args, request.kwargs)
    except TypeError as error:
        # The arguments do not fit the parameters, perhaps because another release has sent them.
        request.attempt["is_misfit"] = True
        if type(task).__call__.__module__.startswith("fastcore_client."):  # A custom __call__ may adapt them.
            deploys.postpone(task.app.sdk, job, error)
    # The broker retries a job whose process was killed at its time limit, so that its failure is handled here.
    was_killed = job.failure is not None and job.failure.errtype in serialization.TIME_LIMITS
    later_steps = list(request.chain or ())
    state, value, _einfo = trace(task, request, propagates=False, was_killed=was_killed)
    retry = request.attempt.get("retry")
    if request.attempt.get("is_split"):
        state = states.FAILURE
        value = NotImplementedError(f"{task.name}: later steps cannot follow different retries")
    elif retry is not None:
        _save_next_call(task, job, request.attempt["next_call"], _seconds_until(retry.when))
        cause = retry.exc or retry
        serialization.attach_arguments(cause, None)
        raise fastcore_client.Retry(in_=_seconds_until(retry.when)) from cause
    if later_steps and not request.chain:  # The task has ended its chain by clearing `request.chain`.
        task.app.sdk.broker.cancel(*later_steps)
    if state == states.SUCCESS:
        return request.attempt["result"]
    if state == states.REJECTED and value.requeue and task.acks_late:
        raise fastcore_client.Snooze(0)
    # An ignored step of a workflow fails too, because nothing else keeps the later steps from running.
    if state in (states.FAILURE, states.REJECTED) or job.custom.get("workflow_id"):
        serialization.attach_arguments(value, job.jid if request.chord else None)
        raise value
    # The task has raised Ignore, so its result keeps the state that `update_state` has set.
    return {CUSTOM_STATE: request.attempt.get("state", [states.PENDING, None])}


def _is_other_weekday(job: fastcore_client.ReceivedJob) -> bool:
    """Return whether this is a run of a crontab whose day of the week does not match. See `crontab.to_cron`."""
    if not (sent := job.custom.get(MEMBER, {})).get("weekdays"):
        return False
    created = datetime.fromisoformat(job.created_at).astimezone(ZoneInfo(sent["timezone"]))
    return created.isoweekday() % 7 not in sent["weekdays"]


def _seconds_until(when: Any) -> float:
    return to_datetime(when).timestamp() - time.time()


def trace(task: "Task", request: Any, propagates: bool, was_killed: bool = False) -> tuple[str, Any, Any]:
    """Run one attempt, and return its state, its return value or exception, and the ExceptionInfo if there is one.

    Args:
        propagates: Raise the task's exception at once, without calling the hooks for it.
        was_killed: Fail with TimeLimitExceeded instead of calling the task.
    """
    signal_arguments = {"task_id": request.id, "task": task, "args": request.args, "kwargs": request.kwargs}
    state = None
    value = None
    einfo = None
    calls.set((*calls.get(), (task, request)))
    try:
        signals.task_prerun.send(task, **signal_arguments)
        try:
            if was_killed:
                hard_limit_if_any = (request.timelimit or ())[:1]
                raise exceptions.TimeLimitExceeded(*hard_limit_if_any)
            value = _call(task, request)
        except exceptions.Ignore as error:
            state = states.IGNORED
            value = error
        except exceptions.Reject as error:
            state = states.REJECTED
            value = error
        except Exception as error:
            if propagates or isinstance(error, fastcore_client.Snooze):  # Snooze only postpones the job.
                raise
            state = states.RETRY if isinstance(error, exceptions.Retry) else states.FAILURE
            value = error
            einfo = ExceptionInfo(error)
            _report_error(task, request, error, einfo)
        else:
            state = states.SUCCESS
            _call_hook(task.on_success, request, value, request.id, request.args, request.kwargs)
            signals.task_success.send(task, result=value)
        if state in states.READY_STATES:
            _call_hook(task.after_return, request, state, value, request.id, request.args, request.kwargs, None)
        return state, value, einfo
    finally:
        signals.task_postrun.send(task, **signal_arguments, retval=value, state=state)
        task.pop_request()


def _call(task: "Task", request: Any) -> Any:
    """Call the task, serialize its result, and send its callbacks."""
    if task.track_started:
        task.update_state(state=states.STARTED, meta={"hostname": request.hostname})
    hard_limit, soft_limit = request.timelimit or (None, None)
    started = time.monotonic()
    try:
        task.before_start(request.id, request.args, request.kwargs)
        request.attempt["is_starting"] = True  # It makes `Task.__call__` use this request instead of a new one.
        value = task(*request.args, **request.kwargs)
    except exceptions.SoftTimeLimitExceeded as error:
        if hard_limit and not soft_limit:  # The job's timeout was the hard limit.
            raise exceptions.TimeLimitExceeded(hard_limit) from error
        raise
    except TypeError as error:
        if request.attempt.get("is_misfit"):  # `run_job` has found that the arguments do not fit the parameters.
            deploys.postpone(task.app.sdk, fastcore_client.current().job, error)
        raise
    # Celery kills a task at its hard limit. Here the task gets an exception, so it must fail even if it caught that.
    if hard_limit and not soft_limit and time.monotonic() - started >= hard_limit:
        raise exceptions.TimeLimitExceeded(hard_limit)
    if not request.is_eager:
        request.attempt["result"] = _encode_result(task, value)
    for callback in request.callbacks or ():
        task.app.signature(callback).apply_async((value,))
    return value


def _encode_result(task: "Task", value: Any) -> Any:
    """Return the task's result in the form that the broker stores, or None if nothing will read it."""
    custom = fastcore_client.current().job.custom
    # A result is read only if the job is tracked, or is a step of a workflow.
    if "track" not in custom and "workflow_id" not in custom:
        return None
    try:
        keeps_types = serialization.keeps_types(task.app.conf.result_serializer)
        return value if keeps_types else serialization.encode(value, f"{task.name}: the result")
    except exceptions.EncodeError as error:
        if "track" in custom:
            raise
        return serialization.unreadable(error)  # It is an error only if the workflow's next step takes it.


def _report_error(task: "Task", request: Any, error: Exception, einfo: ExceptionInfo) -> None:
    """Call the hooks, signals and error callbacks for an attempt that has asked for a retry or has failed."""
    if isinstance(error, exceptions.Retry):
        _call_hook(task.on_retry, request, error.exc, request.id, request.args, request.kwargs, einfo)
        signals.task_retry.send(task, request=request, reason=error, einfo=einfo)
        return
    if request.is_eager and not isinstance(error, task.throws):  # The worker logs the failures of jobs.
        log.error("%s %s failed", task.name, request.id, exc_info=error)
    call_errbacks(task.app, request, error, einfo.traceback)
    _call_hook(task.on_failure, request, error, request.id, request.args, request.kwargs, einfo)
    details = {"args": request.args, "kwargs": request.kwargs, "traceback": einfo.tb, "einfo": einfo}
    signals.task_failure.send(task, task_id=request.id, exception=error, **details)


def call_errbacks(app: Any, request: Any, error: BaseException, traceback_text: str | None) -> None:
    """Call each error callback that takes (request, exc, traceback) here, and enqueue the others with the task's id."""
    for errback in request.errbacks or ():
        errback = app.signature(errback)
        # A chain or a group is a subclass of Signature. It has no function to call, so it is always enqueued.
        task = app.find_task(errback.task) if type(errback) is canvas.Signature else None
        parameters = signature_of(task.run).parameters.values() if task else ()
        takes_varargs = any(parameter.kind is parameter.VAR_POSITIONAL for parameter in parameters)
        if len(parameters) > 1 or takes_varargs:
            _call_hook(errback, request, request, error, traceback_text)
        else:
            send = errback.apply if request.is_eager else errback.apply_async
            _call_hook(send, request, (request.id,))


def _call_hook(hook: Callable[..., object], request: Any, *args: Any) -> None:
    """Call `hook(*args)`. Its exception propagates from an eager call, and is only logged in a worker."""
    try:
        hook(*args)
    except Exception:
        if request.is_eager:
            raise
        log.exception("the hook %r failed for %s %s", hook, request.task, request.id)
