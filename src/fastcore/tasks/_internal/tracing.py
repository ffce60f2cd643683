"""Traces that go on from who enqueues to who runs (W3C Trace Context).

OpenTelemetry is used where the program has imported it, and is never imported here: without it nobody would look."""

import re
import sys
from contextlib import AbstractContextManager
from typing import Any

from fastcore.tasks.context import running
from fastcore.tasks.received_job import Received

_PARENT = re.compile(r"[0-9a-f]{2}-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})")


def traceparent() -> str | None:
    """Of the span that is current here, else of the job that runs here."""
    api: Any = sys.modules.get("opentelemetry.trace")
    if api is not None:
        span = api.get_current_span().get_span_context()
        if span.is_valid:
            return f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"
    context = running()
    return None if context is None else context.traceparent


def span_of(job: Received) -> AbstractContextManager[Any] | None:
    """A span for its run, below the one that enqueued it; None: nobody traces here."""
    api: Any = sys.modules.get("opentelemetry.trace")
    if api is None:
        return None
    above = None
    found = _PARENT.fullmatch(str(job.custom.get("traceparent")))
    if found is not None:
        trace, span, flags = (int(part, 16) for part in found.groups())
        parent = api.SpanContext(trace, span, is_remote=True, trace_flags=api.TraceFlags(flags))
        above = api.set_span_in_context(api.NonRecordingSpan(parent))
    told = {
        "messaging.operation.type": "process",
        "messaging.destination.name": job.queue,
        "messaging.message.id": job.jid,
    }
    made: AbstractContextManager[Any] = api.get_tracer("fastcore.tasks").start_as_current_span(
        f"process {job.jobtype}", context=above, kind=api.SpanKind.CONSUMER, attributes=told
    )
    return made
