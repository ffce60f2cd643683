"""What is sent and answered of jobs."""

from typing import Any

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType

from fastcore.tasks.masking import MASKED
from fastcore_services.tasks.core.job import BadJob, Job
from fastcore_services.tasks.core.timestamps import text_of
from fastcore_services.tasks.store.interface import Track

START = 200  # characters of its arguments that a list shows of a job

STATE_OF: dict[str, str] = {"enqueued": "ready", "working": "leased", "failed": "retries"}
"""What a track says, as lists say it; the others are called the same."""


class SentJob(Struct):
    """A job as PROTOCOL.md describes it, with options such as `priority` in `custom`. Unknown members are rejected. A
    job without a `jid` gets a random one."""

    jobtype: str
    args: list[Any]
    jid: str | UnsetType = UNSET
    queue: str = "default"
    at: str | UnsetType = UNSET
    """RFC 3339; it waits until then."""
    retry: int = 25
    reserve_for: int = 1800
    custom: dict[str, Any] = {}


_SENT_MEMBERS = frozenset((*SentJob.__struct_fields__, "backtrace", "created_at", "enqueued_at"))


def check_sent_job(text: bytes) -> None:
    """Reject the parts of a job that would have no effect. `read_job` reports all other errors. Raises BadJob."""
    if MASKED.encode() in text:
        raise BadJob("the job contains a masked secret; send the secret itself")
    try:
        pending = [msgspec.json.decode(text)]
    except (msgspec.DecodeError, RecursionError):
        return
    while pending:
        job = pending.pop()
        if not isinstance(job, dict):
            continue
        if unknown := sorted(job.keys() - _SENT_MEMBERS):
            raise BadJob(
                f"unknown job member {unknown[0]!r}: use `at` for a start time, and `custom` for options such as"
                " `priority` and for your own data"
            )
        if isinstance(custom := job.get("custom"), dict) and isinstance(custom.get("then"), list):
            pending += custom["then"]


class Taken(Struct, omit_defaults=True):
    taken: int
    """The number of jobs that were created."""
    jids: list[str | None]
    """In the order of the request; null for a job that was rejected."""
    errors: dict[str, str]
    """Why a job was rejected, by its index."""
    duplicates: list[int] = []
    """The indexes of the jobs that were not created, because their ids are in use. Omitted if there are none."""


class ListedJob(Struct):
    jid: str
    jobtype: str
    queue: str
    priority: int
    arguments: str
    """How its args begin."""
    created_at: str
    run_at: str
    failures: int
    crashes: int
    died_at: str | UnsetType = UNSET
    wid: str | UnsetType = UNSET
    """The worker that has it."""
    failure: dict[str, Any] | UnsetType = UNSET
    """The last one."""


class WholeJob(Struct, kw_only=True):
    """Of one that has ended, and is tracked, there is only its state, progress and result."""

    jid: str
    state: str
    """ready, scheduled, retries, leased, dead; success or cancelled: it has ended; pending: it is a later step of a
    workflow, or was just committed in a transaction."""
    reasons: list[str] | UnsetType = UNSET
    """Why it does not run; the first is enough."""
    jobtype: str | UnsetType = UNSET
    queue: str | UnsetType = UNSET
    priority: int | UnsetType = UNSET
    args: Raw | UnsetType = UNSET
    custom: Raw | UnsetType = UNSET
    more: dict[str, Raw] | UnsetType = UNSET
    """Members that mean nothing to the broker."""
    created_at: str | UnsetType = UNSET
    enqueued_at: str | UnsetType = UNSET
    run_at: str | UnsetType = UNSET
    expires_at: str | UnsetType = UNSET
    died_at: str | UnsetType = UNSET
    retry: int | UnsetType = UNSET
    reserve_for: int | UnsetType = UNSET
    failures: int | UnsetType = UNSET
    crashes: int | UnsetType = UNSET
    failure: dict[str, Any] | UnsetType = UNSET
    wid: str | UnsetType = UNSET
    started_at: str | UnsetType = UNSET
    reserve_until: str | UnsetType = UNSET
    """When its worker has had enough time."""
    waits_for: str | UnsetType = UNSET
    """For a later step of a workflow: the id of the job or batch that it waits for."""
    percent: int | UnsetType = UNSET
    desc: str | UnsetType = UNSET
    updated_at: str | UnsetType = UNSET
    result: Raw | UnsetType = UNSET


def members_of(job: Job) -> dict[str, Raw]:
    return msgspec.json.decode(b"{%b}" % job.members, type=dict[str, Raw])


def listed_job(job: Job, wid: str | None) -> ListedJob:
    return ListedJob(
        job.jid,
        job.jobtype,
        job.queue,
        job.priority,
        bytes(members_of(job)["args"])[: START * 4].decode(errors="ignore")[:START],
        text_of(job.created),
        text_of(job.run_at),
        job.failures,
        job.crashes,
        text_of(job.died) if job.died else UNSET,
        wid or UNSET,
        UNSET if job.failure is None else job.told_failure(),
    )


def describe_deferral(track: Track) -> str:
    """Return why a job for which `Track.is_deferred` holds is not in a queue yet."""
    if track.waits_for is not None:
        return f"it is a workflow step that waits for {track.waits_for}"
    return "its transaction has committed, and it is about to be enqueued"


def whole_job(job: Job | None, track: Track, why: dict[str, Any] | None) -> WholeJob:
    whole = WholeJob(jid=track.jid, state=STATE_OF.get(track.state, track.state))
    for name in (
        "percent",
        "desc",
        "updated_at",
        "result",
        "failure",
        "wid",
        "started_at",
        "reserve_until",
        "waits_for",
    ):
        if (value := getattr(track, name)) is not None:
            setattr(whole, name, value)
    if job is None:
        return whole
    members = members_of(job)
    whole.args = members.pop("args")
    whole.more = {name: value for name, value in members.items() if name not in (*whole.__struct_fields__, "at")}
    whole.custom = Raw(b"{%b}" % job.custom)
    whole.reasons = why["reasons"] if why else []
    for name in ("jobtype", "queue", "priority", "retry", "failures", "crashes"):
        setattr(whole, name, getattr(job, name))
    whole.reserve_for = job.reserve
    times = {"created_at": job.created, "enqueued_at": job.enqueued, "run_at": job.run_at}
    for name, ms in (times | {"expires_at": job.expires, "died_at": job.died}).items():
        if ms:
            setattr(whole, name, text_of(ms))
    return whole
