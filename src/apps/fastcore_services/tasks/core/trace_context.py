"""Copies the W3C Trace Context and Baggage of an HTTP or gRPC request into the jobs that it enqueues."""

from collections.abc import Callable

import msgspec
from msgspec import Raw

from fastcore_client._shared.logformat import parse_trace_id
from fastcore_client.job import TRACE_FIELDS, WORKFLOW_JOBTYPE
from fastcore_services.tasks.core.job import to_json

FIELD_BYTES_MAX = {"traceparent": 128, "tracestate": 1024, "baggage": 8192}
"""A longer header is dropped. W3C Baggage requires 8192 bytes, and Trace Context 512."""
STEPS_BYTES_MAX = 1 << 16  # The steps of a larger workflow receive only `traceparent`.

_members = msgspec.json.Decoder(dict[str, Raw]).decode
_read_custom = msgspec.json.Decoder(dict[str, Raw] | None).decode
_objects = msgspec.json.Decoder(list[dict[str, Raw]]).decode


def read_trace_context(header: Callable[[str], str | None]) -> dict[str, str]:
    """Return a request's valid trace headers. `header` returns a header's value by name."""
    fields = {}
    for name in TRACE_FIELDS:
        value = header(name)
        if value and len(value) <= FIELD_BYTES_MAX[name] and value.isascii():
            fields[name] = value
    # `tracestate` has no meaning without a valid `traceparent`, but baggage is independent of both.
    if parse_trace_id(fields.get("traceparent")) is None:
        return {name: value for name, value in fields.items() if name == "baggage"}
    return fields


def with_trace_context(job: bytes, fields: dict[str, str]) -> bytes:
    """Add `fields` to the `custom` object of a job and of its steps, unless the job has a trace context of its own."""
    if not fields:
        return job
    try:
        members = _members(job)
        custom = _read_custom(members.get("custom", b"null")) or {}
        if "traceparent" in custom:
            return job
        if bytes(members.get("jobtype", b"")) == to_json(WORKFLOW_JOBTYPE):
            steps = _objects(members.get("args", b"[]"))
            inherited = _for_steps(fields, len(steps))
            for step in steps:
                if "job" in step:
                    step["job"] = Raw(to_json(_add(_members(step["job"]), inherited)))
            members["args"] = Raw(to_json(steps))
        return to_json(_add(members, fields))
    except msgspec.DecodeError, RecursionError:
        return job  # `read_job` reports the error.


def _for_steps(fields: dict[str, str], count: int) -> dict[str, str]:
    if count * sum(map(len, fields.values())) <= STEPS_BYTES_MAX:
        return fields
    return {name: value for name, value in fields.items() if name == "traceparent"}


def _add(members: dict[str, Raw], fields: dict[str, str]) -> dict[str, Raw]:
    return members | {"custom": Raw(to_json({**fields, **(_read_custom(members.get("custom", b"null")) or {})}))}
