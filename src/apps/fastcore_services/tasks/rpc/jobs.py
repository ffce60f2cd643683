"""Conversion of `pb.Job` to the JSON that PUSH accepts."""

from typing import Any

from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.values import (
    compact_json,
    format_timestamp,
    invalid,
    parse_object,
    to_seconds,
    to_whole_seconds,
    value_to_python,
)

UNTIL = {pb.Unique.UNTIL_SUCCESS: "success", pb.Unique.UNTIL_START: "start", pb.Unique.UNTIL_END: "end"}
# Minimum number of seconds to keep a finished job's status. It cannot be 1, because the broker reads `track: 1` as
# "enabled, for the default 30 minutes".
TRACK_SECONDS_MIN = 2


def job_to_fields(job: Any, jid: str = "") -> dict[str, Any]:
    """Convert a protobuf job to the broker's JSON fields, or raise CallError if it is invalid.

    `jid` is the job's id. If it is empty, the broker generates one.
    """
    custom = parse_object(job.custom, "custom") | _options(job)
    fields: dict[str, Any] = {"jobtype": job.job_type, "args": _args(job)}
    if jid:
        fields["jid"] = jid
    if job.queue:
        fields["queue"] = job.queue
    if job.HasField("run_at"):
        fields["at"] = format_timestamp(job.run_at)
    if job.HasField("reserve_for"):
        fields["reserve_for"] = to_seconds(job.reserve_for)
    if job.HasField("retries"):
        fields["retry"] = job.retries
    if custom:
        fields["custom"] = custom
    return fields


def _args(job: Any) -> Any:
    match job.WhichOneof("arguments"):
        case "args":
            return compact_json(job.args, "args")
        case "args_list":
            return [value_to_python(value) for value in job.args_list.values]
    return []


def _options(job: Any) -> dict[str, Any]:
    """Convert a protobuf job's options, such as priority and backoff, to fields of the JSON job's `custom` object."""
    fields: dict[str, Any] = {}
    if job.HasField("priority"):
        fields["priority"] = job.priority
    if job.fairness_key:
        fields["fairness_key"] = job.fairness_key
    if job.HasField("backoff"):
        fields["backoff"] = _backoff(job.backoff)
    if job.HasField("expires_at"):
        fields["expires_at"] = format_timestamp(job.expires_at)
    if job.HasField("unique"):
        fields["unique_for"] = to_whole_seconds(job.unique.window)
        fields["unique_until"] = UNTIL.get(job.unique.until, "success")
        if job.unique.key:
            fields["unique_key"] = job.unique.key
    if job.HasField("dedupe_for"):
        fields["dedupe_for"] = to_whole_seconds(job.dedupe_for)
    if job.HasField("limit"):
        fields["limit"] = {"key": job.limit.key, **_limit(job.limit)}
    if job.HasField("track"):
        fields["track"] = max(TRACK_SECONDS_MIN, to_whole_seconds(job.track))
    if job.takes_result:
        fields["takes_result"] = True
    return fields


def _limit(limit: Any) -> dict[str, Any]:
    """Return the `concurrency`, `rate` and `per` fields of a protobuf `Limit` as a dict, omitting unset ones."""
    fields: dict[str, Any] = {}
    if limit.concurrency:
        fields["concurrency"] = limit.concurrency
    if limit.rate:
        fields["rate"] = limit.rate
    if limit.HasField("per"):
        fields["per"] = to_seconds(limit.per)
    return fields


def _backoff(backoff: Any) -> dict[str, Any]:
    """Convert a protobuf `Backoff` to the JSON form of the job option."""
    kind = backoff.WhichOneof("kind")
    if kind is None:
        raise invalid("backoff: the kind must be set to one of exponential, linear, fixed or delays")
    policy = getattr(backoff, kind)
    fields: dict[str, Any] = {"kind": kind}
    match kind:
        case "fixed":
            fields["delay"] = to_seconds(policy)
        case "delays":
            fields |= {"kind": "list", "delays": [to_seconds(delay) for delay in policy.delays]}
        case _:  # The exponential and linear policies each have only some of these durations.
            for name in ("first", "cap", "step"):
                if name in policy.DESCRIPTOR.fields_by_name and policy.HasField(name):
                    fields[name] = to_seconds(getattr(policy, name))
    if kind == "exponential":
        fields["jitter"] = not policy.exact
        if policy.base:
            fields["base"] = policy.base
    if backoff.HasField("max_age"):
        fields["max_age"] = to_seconds(backoff.max_age)
    return fields
