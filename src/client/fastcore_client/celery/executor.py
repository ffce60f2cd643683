"""Runs jobs through Celery's tracer, and tells the application about the jobs that end without it."""

import contextlib
import inspect
import logging
import os
import signal
import threading
import time
from collections.abc import Callable
from typing import Any, Literal, NamedTuple

import msgspec
from celery import signals, states
from celery.exceptions import (
    Ignore,
    NotRegistered,
    Reject,
    Retry,
    SoftTimeLimitExceeded,
    TimeLimitExceeded,
    WorkerLostError,
)
from celery.utils.imports import symbol_by_name
from celery.worker.request import Request
from msgspec.structs import replace

from fastcore_client._compat import celery as internals
from fastcore_client._internal import deploys
from fastcore_client._internal.execution import outcome_from_error
from fastcore_client._internal.frameworks import TimeLimit
from fastcore_client._shared.job_options import YEAR
from fastcore_client.app import App
from fastcore_client.celery import chords, messages, publishing, revocation, task_bodies
from fastcore_client.celery.brokers import outlast_outage
from fastcore_client.celery.errors import check_strategy
from fastcore_client.celery.lifecycle import PREFORK, Worker
from fastcore_client.celery.rate_limits import RateLimit
from fastcore_client.celery.successors import Successors, running_successors, sending_body_of
from fastcore_client.client import Client
from fastcore_client.context import Context, current
from fastcore_client.job import DEAD_LETTER_TASK
from fastcore_client.outcome import Done, Failed, Outcome, Released
from fastcore_client.received_job import Checkpoint, ReceivedJob

log = logging.getLogger("fastcore.tasks.worker")

CHORD_POLLING_TASK = "celery.chord_unlock"  # Its first argument is the id of the chord's group.
KILL_SECONDS = 1.0  # The time from a hard limit until the process of a task that ignores it is killed.


class HardTimeLimit(BaseException):
    """Raised inside a task at its `time_limit`. It cannot be caught as an Exception, but it spares the process."""

    def __init__(self, message: str = "the task exceeded its time_limit"):
        super().__init__(message)


class _Prepared(NamedTuple):
    """What a process needs to run one of Celery's tasks."""

    task: Any
    request_class: Any
    trace: Callable[[Any], tuple[Any, Any, Any]]
    rate_limit: RateLimit


class _ReportedRequest(Request):  # type: ignore[misc]
    """Ends the `super()` calls of a task's own Request class, for a failure that has been reported already."""

    def on_timeout(self, *_: Any, **__: Any) -> None:
        pass

    def on_failure(self, *_: Any, **__: Any) -> None:
        pass


class CeleryExecutor:
    """The `Executor` of a Celery application. `worker` is the sender of the worker's signals."""

    def __init__(self, app: App, celery: Any, worker: Worker):
        self._app = app
        self._celery = celery
        self._worker = worker
        self._accept = messages.accepted_types(celery)
        self._default_limits = celery.conf.task_time_limit, celery.conf.task_soft_time_limit
        self._prepared: dict[str, _Prepared] = {}
        self._mutex = threading.Lock()

    # --- time limits ---

    def time_limit(self, job: ReceivedJob) -> TimeLimit | None:
        """Return the time limit that the message, the task or the settings give a job."""
        hard, soft = self._limits(job)
        if hard and self._worker.pool_cls != PREFORK:
            # Killing the process would interrupt its other tasks. A job gets one exception, so it is the stronger one.
            return TimeLimit(hard, HardTimeLimit, cleanup=YEAR)
        if soft and (not hard or soft < hard):
            return TimeLimit(soft, SoftTimeLimitExceeded, cleanup=hard - soft if hard else YEAR)
        if hard:
            return TimeLimit(hard, HardTimeLimit, KILL_SECONDS)
        return None

    def _limits(self, job: ReceivedJob) -> tuple[float | None, float | None]:
        """Return a job's hard and soft limit in seconds. This runs outside the job, so it must not raise."""
        task = self._celery.tasks.get(job.jobtype)
        if task is None:
            return None, None
        default_hard, default_soft = self._default_limits
        try:
            sent_hard, sent_soft = messages.read_headers(job).get("timelimit") or (None, None)
            hard = sent_hard or task.time_limit or default_hard
            soft = sent_soft or task.soft_time_limit or default_soft
            return hard and float(hard), soft and float(soft)
        except (AttributeError, LookupError, TypeError, ValueError):  # The job is malformed.
            return default_hard, default_soft

    # --- tasks ---

    def attempt(self, context: Context) -> Outcome:
        """Run a job. An exception that escapes makes it dead, and the broker's notice then reports that."""
        reset_token = running_successors.set(Successors(context.job))
        try:
            return self._attempt(context)
        finally:
            running_successors.reset(reset_token)

    def _attempt(self, context: Context) -> Outcome:
        job = context.job
        if job.jobtype == DEAD_LETTER_TASK:
            self._deliver_notice(job)
            return Done(job.jid, job.token)
        prepared = self._prepare(job)
        message = messages.read_message(job, self._accept)
        if prepared is None:
            return self._refuse_unknown_task(job, message)
        if error := messages.decoding_error(message):
            return self._refuse(job, message, error, f"its message cannot be decoded: {error}")
        request = self._build_request(prepared.request_class, prepared.task, message)
        context.stream_name = messages.first_job_id(request.id)
        if job.redelivered or job.jid != context.stream_name:  # This withdraws what an earlier run has streamed.
            context.stream_if_configured()
        if job.redelivered and self._has_sent_retry(job, request):
            publishing.hand_over_stream(context, Successors(job).retry_job_id(request.id))
            return Done(job.jid, job.token)
        if revocation.is_revoked(self._app.broker, job, request.id):
            log.info("%s %s has been revoked", job.jobtype, request.id)
            internals.report_revocation(request, is_terminated=False, signal_number=None)
            _end_stream("cancelled")
            return Done(job.jid, job.token)
        if request.expires and request.revoked():  # This reports the expiry.
            _end_stream("cancelled")
            return Done(job.jid, job.token)
        if limited := prepared.rate_limit.correct(job, request.id):
            assert isinstance(self._app.broker, Client)
            publishing.push(self._app.broker, limited, request.id)
            publishing.hand_over_stream(context, limited.jid)
            return Done(job.jid, job.token)
        self._postpone_if_for_another_release(job, request)
        if kept_steps := job.custom.get(messages.KEPT_STEPS):
            job.checkpoints = [*(Checkpoint(*step) for step in kept_steps.items()), *job.checkpoints]
        if job.jobtype == CHORD_POLLING_TASK:
            with sending_body_of(request.args[0]):
                return self._trace(job, prepared, request)
        return self._trace(job, prepared, request)

    def _has_sent_retry(self, job: ReceivedJob, request: Any) -> bool:
        """Return whether an earlier delivery of the job has handed the task over to a retry or a replacement."""
        retry_id = Successors(job).retry_job_id(request.id)
        return outlast_outage(lambda: self._app.broker.track(retry_id)).state != "unknown"

    def _prepare(self, job: ReceivedJob) -> _Prepared | None:
        """Prepare the job's task at its first use in this process. Return None if the task is not registered."""
        name = job.jobtype
        if name not in self._prepared:
            task = self._celery.tasks.get(name)
            if task is None:
                return None
            with self._mutex:
                if name not in self._prepared:
                    self._prepared[name] = self._prepare_task(task)
        return self._prepared[name]

    def _prepare_task(self, task: Any) -> _Prepared:
        check_strategy(task)  # It may have been registered after the start.
        # `Context.step` needs the SDK's task for its codec.
        self._app.tasks.setdefault(task.name, self._app.external_task(task.name))
        task_bodies.extend(task, self._app.run_middleware)
        trace = internals.build_tracer(task, self._celery, self._worker.hostname)
        return _Prepared(task, symbol_by_name(task.Request), trace, RateLimit(task))

    def _build_request(self, request_class: Any, task: Any, message: Any) -> Any:
        chords.guard(task.backend)  # Each thread has its own.
        return request_class(message, app=self._celery, task=task, hostname=self._worker.hostname)

    def _trace(self, job: ReceivedJob, prepared: _Prepared, request: Any) -> Outcome:
        """Run a task, call the methods of its Request as Celery's pool does, and return the job's outcome."""
        if signals.task_received.receivers:
            signals.task_received.send(sender=self._worker, request=request)
        # For a success, the methods of Celery's own class only keep the statistics of its worker.
        has_own_class = prepared.request_class is not Request
        if has_own_class:
            request.on_accepted(os.getpid(), time.monotonic())
        result, seconds, error = prepared.trace(request)
        if has_own_class or error is not None:
            with contextlib.suppress(MemoryError):  # Celery would replace the process, and the failure is reported.
                request.on_success((error is not None, result, seconds))
        if error is None:
            return Done(job.jid, job.token)
        if isinstance(error, task_bodies.Snoozed):
            return Released(job.jid, job.token, error.seconds)
        if isinstance(error, Reject) and error.requeue:
            return Released(job.jid, job.token, interrupted=True)
        if isinstance(error, (Retry, Ignore)):
            return Done(job.jid, job.token)
        if prepared.task.throws and isinstance(error, prepared.task.throws):
            _end_stream("failed")
            return Done(job.jid, job.token)
        return _reported_failure(job, error)

    def _postpone_if_for_another_release(self, job: ReceivedJob, request: Any) -> None:
        """Raise Snooze during a deploy if the sender's version of the task takes arguments that this one does not."""
        parameters = messages.parameters_of(request.task)
        if parameters == job.custom.get(messages.PARAMETERS, parameters):
            return
        try:
            inspect.signature(request.task.run).bind(*request.args, **request.kwargs)
        except TypeError as error:
            deploys.postpone(self._app, job, error)

    def _refuse_unknown_task(self, job: ReceivedJob, message: Any) -> Outcome:
        """Fail a job as Celery does. If its sender has the task, first leave it to that release during a deploy."""
        error = NotRegistered(job.jobtype)
        if messages.PARAMETERS in job.custom:
            deploys.postpone(self._app, job, LookupError(f"unknown task {job.jobtype!r}"))
        task_id = message.headers["id"]
        signals.task_unknown.send(sender=self._worker, message=message, exc=error, name=job.jobtype, id=task_id)
        return self._refuse(job, message, error, "this worker has no such task; import its module")

    def _refuse(self, job: ReceivedJob, message: Any, error: Exception, reason: str) -> Outcome:
        """Fail a job for which there can be no request. Only its state is stored."""
        task_id = message.headers["id"]
        log.error("%s %s is dead, because %s", job.jobtype, task_id, reason)
        self._celery.backend.mark_as_failure(task_id, error)
        return _reported_failure(job, error)

    # --- the broker's notices ---

    def _deliver_notice(self, notice: ReceivedJob) -> None:
        """Report a job that has died or was cancelled. If that raises an exception, the notice is retried."""
        job = msgspec.convert(notice.args[0], ReceivedJob)
        ending = notice.custom.get("ending", "dead")
        try:
            message = messages.read_message(job, self._accept)
        except ValueError:  # The job is not for Celery.
            return
        task_id = message.headers["id"]
        task = self._celery.tasks.get(job.jobtype)
        if task is None or messages.decoding_error(message):
            # Without a request, only the state can be stored.
            if ending == "dead":
                self._celery.backend.mark_as_failure(task_id, self._cause_of_death(job))
            else:
                self._celery.backend.mark_as_revoked(task_id, "revoked")
            return
        request = self._build_request(_with_reported_base(symbol_by_name(task.Request)), task, message)
        stored = None if ending == "cancelled" else _stored_meta(request)
        if stored is not None and stored["status"] == states.SUCCESS:  # The job ended after the task had succeeded.
            if request.chord:
                task.backend.on_chord_part_return(internals.context_of(request), states.SUCCESS, stored["result"])
            return
        if ending == "dead":
            self._report_death(job, request)
        elif ending == "interrupted":
            internals.report_revocation(request, is_terminated=True, signal_number=signal.SIGTERM)
        else:
            internals.report_revocation(request, is_terminated=False, signal_number=None)

    def _report_death(self, job: ReceivedJob, request: Any) -> None:
        try:
            raise self._cause_of_death(job)
        except (TimeLimitExceeded, WorkerLostError) as error:
            exception_info = internals.report_failure(request, error)
            if isinstance(error, TimeLimitExceeded):
                request.on_timeout(soft=False, timeout=error.args[0])
        request.on_failure(exception_info)

    def _cause_of_death(self, job: ReceivedJob) -> Exception:
        """Return the exception with which Celery reports such a death."""
        assert job.failure is not None
        error: Exception
        if job.failure.errtype == HardTimeLimit.__name__:  # The supervisor uses the same name when it kills a job.
            hard, _ = self._limits(job)
            error = TimeLimitExceeded(hard)
        else:
            error = WorkerLostError(f"{job.failure.errtype}: {job.failure.message}")
        return error


def _end_stream(outcome: Literal["failed", "cancelled"]) -> None:
    """End the stream of a task that has not succeeded, although its job does."""
    if stream := current().stream_if_configured():
        stream.end(outcome)


def _stored_meta(request: Any) -> dict[str, Any] | None:
    """Return a task's `status` and `result` in the result backend, or None if they are not stored."""
    if request.ignore_result:
        return None
    try:
        meta: dict[str, Any] = request.task.backend.get_task_meta(request.id, cache=False)
    except (AttributeError, NotImplementedError):  # There is no result backend.
        return None
    return meta


def _reported_failure(job: ReceivedJob, error: Exception) -> Outcome:
    """Return the outcome of a job that is dead, and whose failure the application knows."""
    failed = outcome_from_error(job, error)
    assert isinstance(failed, Failed)
    return replace(failed, final=True, notified=True)


def _with_reported_base(request_class: Any) -> Any:
    """Return a Request class in which only the task's own `on_timeout` and `on_failure` have an effect."""
    if request_class is Request:
        return _ReportedRequest
    return type(request_class.__name__, (request_class, _ReportedRequest), {})
