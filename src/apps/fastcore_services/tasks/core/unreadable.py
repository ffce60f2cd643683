"""Substitutes for the jobs that the broker holds but cannot read.

No client can be told about such a job any more, and it must stop neither the broker nor the jobs behind it. The stores
therefore decode every record with `decode_job`, which always returns a job whose fields can be used. A substitute has a
`fault`. It can be listed like any job, and is dead-lettered when it is fetched or when its running attempt fails.
"""

import contextlib

import msgspec
from msgspec import Raw, Struct

from fastcore_client._shared.job_options import DEFAULT_PRIORITY, Custom
from fastcore_client.job import WORKFLOW_JOBTYPE, new_jid
from fastcore_services.tasks.core.job import (
    RESERVE_SECONDS,
    Failure,
    InvalidJobError,
    Job,
    read_job,
    to_json,
)

JOBTYPE = "unreadable"
"""The type of a substitute whose only argument is the text that could not be read."""
ERRTYPE = "BadJob"
TEXT_BYTES_MAX = 64 << 10
"""How much of a damaged record its substitute keeps. Escapes can make the text six times as long."""
_ARGUMENT_OPTIONS = ("kwargs", "typed", "codec")
"""The fields of `custom` that determine a task's arguments. They are kept when an invalid job is dead-lettered."""
_READ_ERRORS = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


class _StoredJson(Struct, gc=False):
    custom: Custom


_decode_record = msgspec.msgpack.Decoder(Job).decode
_check_json = msgspec.json.Decoder(_StoredJson).decode
_read_options = msgspec.json.Decoder(Custom).decode
_members = msgspec.json.Decoder(dict[str, Raw]).decode


def decode_job(jid: str, record: bytes) -> Job:
    """Decode the MessagePack `record` that is stored under `jid`, or return a substitute for it."""
    try:
        job = _decode_record(record)
    except _READ_ERRORS as error:
        job = Job(
            jid=jid,
            jobtype=JOBTYPE,
            queue="default",
            priority=DEFAULT_PRIORITY,
            run_at=0,
            retry=-1,  # As in Faktory, this means that the job is not retried, but is kept as dead.
            reserve=RESERVE_SECONDS,
            created=0,
            enqueued=0,
            members=b"",
            fault=str(error),
        )
        _replace_json(job, record)
        return job
    try:
        _check_json(b'{%b,"custom":{%b}}' % (job.members, job.custom))
    except _READ_ERRORS as error:
        job.fault = str(error)
        _repair_json(job)
    return job


def _repair_json(job: Job) -> None:
    """Remove what is invalid. The valid options stay, so that the job still records its end and frees its limit."""
    # If the JSON cannot be repaired, a substitute keeps this original text for the operator.
    damaged = b'{%b,"custom":{%b}}' % (job.members, job.custom)
    try:
        options = _members(b"{%b}" % job.custom)
    except _READ_ERRORS:
        job.custom = b""
        _replace_json(job, damaged)
        return
    valid_options = {name: value for name, value in options.items() if _is_valid_option(name, value)}
    job.custom = to_json(valid_options)[1:-1]  # `custom` is stored without its braces.
    try:
        _check_json(b'{%b,"custom":{}}' % job.members)
    except _READ_ERRORS:
        _replace_json(job, damaged)


def _is_valid_option(name: str, value: Raw) -> bool:
    try:
        _read_options(to_json({name: value}))
    except _READ_ERRORS:
        return False
    return True


def _replace_json(job: Job, damaged: bytes) -> None:
    text = damaged[:TEXT_BYTES_MAX].decode(errors="replace")
    job.jobtype = JOBTYPE
    job.members = to_json({"jid": job.jid, "jobtype": JOBTYPE, "queue": job.queue, "args": [text]})[1:-1]


def build_dead_job(jid: str | None, text: str, error: str, now: int) -> Job:
    """Build a dead job from invalid job JSON, keeping the valid fields so that its producer can still find it by id."""
    # First, try to keep the job's id, type and arguments. If one is missing or invalid, continue after this block.
    with contextlib.suppress(InvalidJobError, KeyError, msgspec.DecodeError, RecursionError):
        members = _members(text)
        members.setdefault("jid", Raw(to_json(jid)))
        kept: dict[str, object] = {name: members[name] for name in ("jid", "jobtype", "args")}
        # A job of the workflow type is a request to create a workflow and must never be stored, so change its type.
        if msgspec.json.decode(members["jobtype"]) == WORKFLOW_JOBTYPE:
            kept["jobtype"] = JOBTYPE
        is_custom_an_object = bytes(members.get("custom", b"")).startswith(b"{")
        if is_custom_an_object:  # Keep only the options that belong to the arguments.
            kept["custom"] = {
                name: raw for name, raw in _members(members["custom"]).items() if name in _ARGUMENT_OPTIONS
            }
        # Store the dead job under its original queue name. If that is missing or invalid, use the default queue.
        with contextlib.suppress(InvalidJobError, KeyError):
            return mark_dead(read_job(to_json({**kept, "queue": members["queue"]}), now), error, now)
        return mark_dead(read_job(to_json(kept), now), error, now)
    # Not even the id, type and arguments are usable, so the whole text becomes the argument of a substitute.
    wrapped = {"jobtype": JOBTYPE, "args": [text]}
    if jid is not None:
        with contextlib.suppress(InvalidJobError):  # If `jid` is invalid too, the substitute gets a new id.
            return mark_dead(read_job(to_json({"jid": jid, **wrapped}), now), error, now)
    return mark_dead(read_job(to_json({"jid": new_jid(), **wrapped}), now), error, now)


def mark_dead(job: Job, error: str, now: int) -> Job:
    job.failure = Failure.truncated(now, ERRTYPE, error)
    job.died = now
    return job
