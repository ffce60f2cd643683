"""Propagation of W3C Trace Context from producers to workers.

OpenTelemetry is used only if the application has already imported it.
"""

import re
import sys
from contextlib import AbstractContextManager
from typing import Any

from fastcore.tasks.context import running
from fastcore.tasks.received_job import ReceivedJob

_PARENT = re.compile(r"[0-9a-f]{2}-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})")


def traceparent() -> str | None:
    """Return the `traceparent` of the current span, falling back to that of the running job."""
    api: Any = sys.modules.get("opentelemetry.trace")
    if api is not None:
        span = api.get_current_span().get_span_context()
        if span.is_valid:
            return f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"
    context = running()
    return None if context is None else context.traceparent


def job_span(job: ReceivedJob) -> AbstractContextManager[Any] | None:
    """Return a consumer span that is a child of the producer's span, or None if OpenTelemetry is not in use."""
    api: Any = sys.modules.get("opentelemetry.trace")
    if api is None:
        return None
    parent_context = None
    match = _PARENT.fullmatch(str(job.custom.get("traceparent")))
    if match is not None:
        trace, span, flags = (int(part, 16) for part in match.groups())
        parent = api.SpanContext(trace, span, is_remote=True, trace_flags=api.TraceFlags(flags))
        parent_context = api.set_span_in_context(api.NonRecordingSpan(parent))
    attributes = {
        "messaging.operation.type": "process",
        "messaging.destination.name": job.queue,
        "messaging.message.id": job.jid,
    }
    consumer_span: AbstractContextManager[Any] = api.get_tracer("fastcore.tasks").start_as_current_span(
        f"process {job.jobtype}", context=parent_context, kind=api.SpanKind.CONSUMER, attributes=attributes
    )
    return consumer_span
