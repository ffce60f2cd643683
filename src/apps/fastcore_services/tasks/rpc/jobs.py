"""Jobs of producers: from `pb.Job` to what PUSH takes, and back."""

from typing import Any

import msgspec
from msgspec import Raw, Struct

from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.values import (
    duration_of,
    invalid,
    json_of,
    object_of,
    plain,
    seconds_of,
    time_text,
    whole_seconds_of,
)

UNTIL = {pb.Unique.UNTIL_SUCCESS: "success", pb.Unique.UNTIL_START: "start", pb.Unique.UNTIL_END: "end"}
TRACK_LEAST = 2  # seconds: 1 is Faktory's yes, and means half an hour


def sent(job: Any, jid: str = "") -> dict[str, Any]:
    """Members of its JSON. jid: empty for one that comes later, and gets its own then. Raises Refused."""
    custom = object_of(job.custom, "custom") | _options(job)
    made: dict[str, Any] = {"jobtype": job.job_type, "args": _args(job)}
    if jid:
        made["jid"] = jid
    if job.queue:
        made["queue"] = job.queue
    if job.HasField("run_at"):
        made["at"] = time_text(job.run_at)
    if job.HasField("reserve_for"):
        made["reserve_for"] = seconds_of(job.reserve_for)
    if job.HasField("retries"):
        made["retry"] = job.retries
    if custom:
        made["custom"] = custom
    return made


def _args(job: Any) -> Any:
    match job.WhichOneof("arguments"):
        case "args":
            return json_of(job.args, "args")
        case "args_list":
            return [plain(value) for value in job.args_list.values]
    return []


def _options(job: Any) -> dict[str, Any]:
    """What the broker reads of `custom`."""
    made: dict[str, Any] = {}
    if job.HasField("priority"):
        made["priority"] = job.priority
    if job.HasField("backoff"):
        made["backoff"] = _backoff(job.backoff)
    if job.HasField("expires_at"):
        made["expires_at"] = time_text(job.expires_at)
    if job.HasField("unique"):
        made["unique_for"] = whole_seconds_of(job.unique.window)
        made["unique_until"] = UNTIL.get(job.unique.until, "success")
        if job.unique.key:
            made["unique_key"] = job.unique.key
    if job.HasField("dedupe_for"):
        made["dedupe_for"] = whole_seconds_of(job.dedupe_for)
    if job.HasField("limit"):
        made["limit"] = {"key": job.limit.key, **limit_members(job.limit)}
    if job.HasField("track"):
        made["track"] = max(TRACK_LEAST, whole_seconds_of(job.track))
    if job.then:
        made["then"] = [sent(one, one.id) for one in job.then]
    if job.takes_result:
        made["takes_result"] = True
    if job.batch:
        made["bid"] = job.batch
    return made


def limit_members(limit: Any) -> dict[str, Any]:
    """But for its key."""
    made = {name: getattr(limit, name) for name in ("concurrency", "rate") if getattr(limit, name)}
    return made | ({"per": seconds_of(limit.per)} if limit.HasField("per") else {})


def _backoff(backoff: Any) -> dict[str, Any]:
    kind = backoff.WhichOneof("kind")
    if kind is None:
        raise invalid("backoff: say which kind")
    told = getattr(backoff, kind)
    made: dict[str, Any] = {"kind": kind}
    match kind:
        case "fixed":
            made["delay"] = seconds_of(told)
        case "delays":
            made |= {"kind": "list", "delays": [seconds_of(delay) for delay in told.delays]}
        case _:
            made |= {
                name: seconds_of(getattr(told, name))
                for name in ("first", "cap", "step")
                if name in told.DESCRIPTOR.fields_by_name and told.HasField(name)
            }
    if kind == "exponential":
        made["jitter"] = not told.exact
        if told.base:
            made["base"] = told.base
    if backoff.HasField("max_age"):
        made["max_age"] = seconds_of(backoff.max_age)
    return made


class _Scheduled(Struct):
    """Of a schedule's job."""

    jobtype: str
    args: Raw
    queue: str = ""
    reserve_for: float | None = None
    retry: int | None = None
    custom: Raw = Raw()


_read_scheduled = msgspec.json.Decoder(_Scheduled).decode


def job_of(text: bytes) -> Any:
    """What is said in `custom` stays there, where `sent` takes it from as well."""
    told = _read_scheduled(text)
    job = pb.Job(
        job_type=told.jobtype, queue=told.queue, args=bytes(told.args), retries=told.retry, custom=bytes(told.custom)
    )
    if told.reserve_for:
        job.reserve_for.CopyFrom(duration_of(told.reserve_for))
    return job
