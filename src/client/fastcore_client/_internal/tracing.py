"""Propagation of W3C Trace Context and Baggage, and spans that follow OpenTelemetry's messaging conventions.

OpenTelemetry is used only if the application has already imported it. Without it, a job passes its trace context on to
the jobs that it enqueues.
"""

import contextlib
import functools
import sys
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Any

from fastcore_client._shared.trace_log import log_step, sampled_parent
from fastcore_client.context import running
from fastcore_client.job import TRACE_FIELDS, Job, task_jobs
from fastcore_client.outcome import Failed
from fastcore_client.received_job import ReceivedJob

API = "opentelemetry.trace"
TRACER = "fastcore.tasks"
# The limit for the copies of `tracestate` and `baggage` in one request. Both may come from an untrusted client, which
# could otherwise make a workflow too large to be accepted.
COPIED_BYTES_MAX = 1 << 20

_attempt_span: ContextVar[Any] = ContextVar("fastcore_attempt_span", default=None)


def traceparent() -> str | None:
    """Return the `traceparent` of the current span, falling back to that of the running job."""
    api: Any = sys.modules.get(API)
    if api is not None:
        span = api.get_current_span().get_span_context()
        if span.is_valid:
            # The format is that of W3C Trace Context, version 00.
            return f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"
    context = running()
    return None if context is None else context.traceparent


def is_tracing() -> bool:
    """Return whether jobs that are enqueued now need `send_span`."""
    api: Any = sys.modules.get(API)
    if api is not None:
        # A current span or baggage must be passed on even without a tracer provider.
        if sys.modules["opentelemetry.context"].get_current():
            return True
        # The API hands out a ProxyTracer until the program installs a tracer provider.
        if not isinstance(api.get_tracer(TRACER), api.ProxyTracer):
            return True
    context = running()
    return context is not None and bool(_carrier_of(context.job))


@contextlib.contextmanager
def send_span(jobs: Sequence[Job]) -> Iterator[None]:
    """Enclose the sending of `jobs` in a producer span, and store its trace context in them and in their steps."""
    carrier: dict[str, str] = {}
    steps = task_jobs(jobs)
    with _producer_span(steps) if API in sys.modules else contextlib.nullcontext():
        if API in sys.modules:
            _propagator().inject(carrier)
        elif (context := running()) is not None:  # Without OpenTelemetry, pass on the running job's trace context.
            carrier = _carrier_of(context.job)
        # Each step gets a copy of the fields. If the copies would be too large, only `traceparent` is kept.
        optional_bytes = sum(len(value) for name, value in carrier.items() if name != "traceparent")
        if len(steps) * optional_bytes > COPIED_BYTES_MAX:
            carrier = {name: value for name, value in carrier.items() if name == "traceparent"}
        if carrier:
            for job in (*jobs, *steps):
                job.custom = carrier | job.custom
        yield


def job_span(job: ReceivedJob) -> AbstractContextManager[None] | None:
    """Return a consumer span that is a child of the producer's span, or None if OpenTelemetry is not in use.

    The start of a job that belongs to a sampled trace is logged in either case.
    """
    if API in sys.modules:
        return _process_span(job)
    if "traceparent" in job.custom:
        _log_start(job)
    return None


def record_failure(outcome: Failed) -> None:
    """Mark the span of the running attempt as failed, with the error that the broker gets.

    Only the outcome decides, so that traces count the same failures as the broker does. An attempt that was snoozed,
    postponed, cancelled or interrupted by a shutdown has not failed.
    """
    span = _attempt_span.get()
    if span is None:
        return
    exception = {
        "exception.type": outcome.errtype,
        "exception.message": outcome.message,
        "exception.stacktrace": "\n".join(outcome.backtrace),
    }
    span.add_event("exception", exception)
    _set_error(span, outcome.errtype, outcome.message)


def _log_start(job: ReceivedJob) -> None:
    if parent := sampled_parent(job.custom.get("traceparent")):
        log_step(parent.trace_id, f"{job.jobtype} {job.jid} started attempt {job.attempt}", queue=job.queue)


@contextlib.contextmanager
def _process_span(job: ReceivedJob) -> Iterator[None]:
    from opentelemetry import context

    # Start from an empty context, so that the span's only parent is the one that the job carries.
    token = context.attach(_propagator().extract(_carrier_of(job), context.Context()))
    try:
        with _span("process", [job]) as span:
            _log_start(job)  # Inside the span, so that OpenTelemetry's own log format also has the trace ID.
            span_token = _attempt_span.set(span)
            try:
                yield
            finally:
                _attempt_span.reset(span_token)
    finally:
        context.detach(token)


@contextlib.contextmanager
def _producer_span(jobs: Sequence[Job]) -> Iterator[None]:
    with _span("send", jobs) as span:
        try:
            yield
        except Exception as error:  # The others, such as CancelledError, are the caller's decision to stop.
            span.record_exception(error)
            error_type = f"{type(error).__module__}.{type(error).__qualname__}"
            _set_error(span, error_type.removeprefix("builtins."), str(error))
            raise


def _set_error(span: Any, error_type: str, message: str) -> None:
    api: Any = sys.modules[API]
    span.set_attribute("error.type", error_type)
    span.set_status(api.Status(api.StatusCode.ERROR, message))


def _span(operation: str, jobs: Sequence[Job] | Sequence[ReceivedJob]) -> AbstractContextManager[Any]:
    """Return a span with the attributes of OpenTelemetry's conventions for messaging."""
    api: Any = sys.modules[API]
    name = operation
    attributes: dict[str, str | int] = {
        "messaging.system": "fastcore",
        "messaging.operation.type": operation,
        "messaging.operation.name": operation,
    }
    if len({job.queue for job in jobs}) == 1:
        name = f"{operation} {jobs[0].queue}"
        attributes["messaging.destination.name"] = jobs[0].queue
    if len({job.jobtype for job in jobs}) == 1:
        attributes["messaging.fastcore.task"] = jobs[0].jobtype
    if len(jobs) == 1:
        attributes["messaging.message.id"] = jobs[0].jid
    else:
        attributes["messaging.batch.message_count"] = len(jobs)
    kind = api.SpanKind.PRODUCER if operation == "send" else api.SpanKind.CONSUMER
    # The conventions link a consumer span to the context in which its message was created, even if that is its parent.
    parent = api.get_current_span().get_span_context()
    links = [api.Link(parent)] if operation == "process" and parent.is_valid else []
    # The callers record exceptions, because some of them are not errors.
    span: AbstractContextManager[Any] = api.get_tracer(TRACER).start_as_current_span(
        name, kind=kind, attributes=attributes, links=links, record_exception=False, set_status_on_exception=False
    )
    return span


def _carrier_of(job: ReceivedJob) -> dict[str, str]:
    """Return the fields of the job's trace context, in the form that OpenTelemetry's propagators read."""
    return {name: job.custom[name] for name in TRACE_FIELDS if isinstance(job.custom.get(name), str)}


@functools.cache
def _propagator() -> Any:
    from opentelemetry.baggage.propagation import W3CBaggagePropagator
    from opentelemetry.propagators.composite import CompositePropagator
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    return CompositePropagator([TraceContextTextMapPropagator(), W3CBaggagePropagator()])
