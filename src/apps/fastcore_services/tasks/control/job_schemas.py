"""Request and response schemas of the job endpoints."""

from typing import Annotated, Any

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType

from fastcore_client._shared.job_options import Name
from fastcore_client._shared.masking import MASKED
from fastcore_client.job import WORKFLOW_JOBTYPE
from fastcore_services.tasks.core.finished import TRACK_STATES, FinishedJob, Outcome
from fastcore_services.tasks.core.job import RETRIES_MAX, InvalidJobError, Job
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store.interface import Track

ARGS_PREVIEW_CHARS = 200  # Number of characters of a job's arguments shown in listings.

API_STATES: dict[str, str] = {"enqueued": "ready", "working": "leased", "failed": "retries"}
"""Maps the job state names of the protocol's TRACK command to those of the HTTP API, where they differ."""


class JobRequest(Struct):
    """A request to enqueue one job.

    `jobtype` names the task to run with `args`. `custom` holds the application's own data and job options, such as
    `priority` (0 to 255, higher runs first), `expires_at` (the latest start time) and `fairness_key` (such as a
    tenant's ID; the keys of a queue are served in turn).

    Unknown fields are rejected. A job without an ID (`jid`) gets a random one.
    """

    jobtype: Name
    args: list[Any]
    jid: Name | UnsetType = UNSET
    queue: str | None = "default"
    at: str | UnsetType | None = UNSET
    """Earliest start time, in RFC 3339 format."""
    retry: Annotated[int, msgspec.Meta(ge=-1, le=RETRIES_MAX)] | None = 25
    reserve_for: Annotated[float, msgspec.Meta(ge=0)] | None = 1800
    custom: dict[str, Any] = {}


_REQUEST_FIELDS = frozenset((*JobRequest.__struct_fields__, "backtrace", "created_at", "enqueued_at"))


def check_job_request(text: bytes) -> None:
    """Raise InvalidJobError if the job's JSON has an unknown field or a redacted secret.

    API responses replace secrets with a placeholder, which a client might send back by mistake. All other validation is
    left to `read_job`.
    """
    if MASKED.encode() in text:
        raise InvalidJobError(
            "the job contains a masked secret, as shown in API responses; replace it with the real value"
        )
    pending: list[bytes | Raw] = [text]
    while pending:
        job = _split(pending.pop(), dict[str, Raw]) or {}
        if unknown := sorted(job.keys() - _REQUEST_FIELDS):
            raise InvalidJobError(
                f"the job has an unknown field {unknown[0]!r}; put a start time in `at`, and put options (such as "
                "`priority`) and your own data in `custom`"
            )
        if _split(job.get("jobtype", b""), str) == WORKFLOW_JOBTYPE:
            # A workflow carries its steps in `args`, and their jobs need the same check.
            steps = _split(job.get("args", b""), list[dict[str, Raw]]) or []
            pending += [step["job"] for step in steps if "job" in step]


def _split[T](text: bytes | Raw, kind: type[T]) -> T | None:
    """Decode the outer level of JSON as `kind`, or return None. Decoding all of a large job would take seconds."""
    try:
        return msgspec.json.decode(text, type=kind)
    except msgspec.DecodeError, RecursionError:
        return None


class EnqueueResponse(Struct, omit_defaults=True):
    """The outcome of enqueueing one or more jobs."""

    created: int
    """The number of jobs that were created."""
    jids: list[str | None]
    """The id of each submitted job, in request order, or null for a job that was rejected."""
    errors: dict[str, str]
    """The error message for each rejected job, keyed by the job's index in the request."""
    duplicates: list[int] = []
    """The indexes of the jobs that were not created, because their ids are in use. Omitted if there are none."""


class JobSummary(Struct):
    """A job in a listing."""

    jid: str
    jobtype: str
    queue: str
    priority: int
    arguments: str
    """The job's `args` and any `custom.kwargs` as JSON, truncated."""
    created_at: str
    run_at: str
    failures: int
    crashes: int
    died_at: str | UnsetType = UNSET
    wid: str | UnsetType = UNSET
    """Id of the worker that is running the job."""
    failure: dict[str, Any] | UnsetType = UNSET
    """The most recent failure."""
    workflow: str | UnsetType = UNSET
    """Id of the workflow that the job belongs to."""


class JobDetails(Struct, kw_only=True):
    """Full details of a job. If it set the `track` option, its state, progress and result remain after it ends."""

    jid: str
    state: str
    """One of ready, held_back, scheduled, retries, leased, dead, success, cancelled or pending.

    A pending job is not in a queue yet: it waits for an earlier workflow step, or it was enqueued through SQL and the
    broker has yet to import it.
    """
    reasons: list[str] | UnsetType = UNSET
    """Reasons why the job is not running, most important first."""
    jobtype: str | UnsetType = UNSET
    queue: str | UnsetType = UNSET
    priority: int | UnsetType = UNSET
    args: Raw | UnsetType = UNSET
    custom: Raw | UnsetType = UNSET
    extra_fields: dict[str, Raw] | UnsetType = UNSET
    """Top-level fields that the broker does not interpret."""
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
    """When the lease expires."""
    waits_for: str | UnsetType = UNSET
    """For a later step of a workflow: the id of the job or workflow that it waits for."""
    workflow: str | UnsetType = UNSET
    """Id of the workflow that the job belongs to."""
    percent: int | UnsetType = UNSET
    desc: str | UnsetType = UNSET
    updated_at: str | UnsetType = UNSET
    result: Raw | UnsetType = UNSET
    checkpoints: list[dict[str, Any]] | UnsetType = UNSET
    """The `name`, end time (`at`) and `result` of each finished step. Results are deleted with the job."""
    attempts: int | UnsetType = UNSET
    """Number of attempts, including a running one. Retrying a dead job resets it."""
    run_seconds: float | UnsetType = UNSET
    """Run time of the last attempt that has ended."""
    outcome: Outcome | UnsetType = UNSET
    finished_at: str | UnsetType = UNSET
    """How and when a finished job has ended."""
    truncated: dict[str, str] | UnsetType = UNSET
    """The beginning of a finished job's `args` or `custom`, as text, if they were too large to keep."""


_INTERPRETED_FIELDS = ("jid", "jobtype", "queue", "priority", "retry", "reserve_for", "at")


def decode_fields(job: Job) -> dict[str, Raw]:
    """Return the top-level JSON fields that the job was submitted with, such as `args`, with undecoded values."""
    return msgspec.json.decode(b"{%b}" % job.members, type=dict[str, Raw])


def preview_arguments(args: str, kwargs: str) -> str:
    """Join and truncate the JSON of a job's arguments for a listing. `kwargs` is empty if the job has none."""
    return (f"{args} {kwargs}" if kwargs else args)[:ARGS_PREVIEW_CHARS]


def _preview_text(raw: Raw) -> str:
    """Decode only as much JSON as a preview can show. A character has at most four bytes in UTF-8."""
    return bytes(memoryview(raw)[: ARGS_PREVIEW_CHARS * 4]).decode(errors="ignore")


def job_summary(job: Job, wid: str | None) -> JobSummary:
    """Build a job's list entry. `wid` is the worker that runs it, if any."""
    args = decode_fields(job)["args"]
    kwargs = msgspec.json.decode(b"{%b}" % job.custom, type=dict[str, Raw]).get("kwargs", Raw())
    return JobSummary(
        jid=job.jid,
        jobtype=job.jobtype,
        queue=job.queue,
        priority=job.priority,
        arguments=preview_arguments(_preview_text(args), _preview_text(kwargs)),
        created_at=format_time(job.created),
        run_at=format_time(job.run_at),
        failures=job.failures,
        crashes=job.crashes,
        died_at=format_time(job.died) if job.died else UNSET,
        wid=wid or UNSET,
        failure=UNSET if job.failure is None else job.failure_info(),
        workflow=job.workflow or UNSET,
    )


def describe_deferral(track: Track) -> str:
    """Explain why an accepted job is not in a queue yet, given its status record `track`.

    Such a job either waits for an earlier workflow step, or was enqueued through SQL and is about to be imported.
    """
    if track.waits_for is not None:
        return f"the job is a workflow step that waits for {track.waits_for}"
    if track.workflow == track.jid:  # The status of a workflow names the workflow itself.
        return "the id belongs to a workflow that has not finished"
    if track.workflow is not None:
        return f"the job waits for earlier steps of workflow {track.workflow}"
    return "the job's transaction has committed, and it is about to be enqueued"


def add_summary(details: JobDetails, job: FinishedJob) -> None:
    """Add what is known about a finished job, except for the data that its producer and worker supplied."""
    details.state = TRACK_STATES[job.outcome]
    details.outcome = job.outcome
    details.jobtype = job.jobtype
    details.queue = job.queue
    details.attempts = job.attempts
    details.created_at = format_time(job.created)
    details.finished_at = format_time(job.finished)
    details.started_at = format_time(job.started) if job.started else UNSET
    details.run_seconds = run_seconds(job.run_ms)


def run_seconds(run_ms: float | None) -> float | UnsetType:
    return UNSET if run_ms is None else round(run_ms / 1000, 6)


def job_details(job: Job | None, track: Track, explanation: dict[str, Any] | None) -> JobDetails:
    """Build the API response for a job from its stored data, its status and the reasons why it is not running.

    `job` is None if the job has ended or is not enqueued yet.
    """
    status = {name: value for name, value in msgspec.structs.asdict(track).items() if value is not None}
    details = JobDetails(**status)
    details.state = API_STATES.get(track.state, track.state)
    if job is None:
        return details
    members = decode_fields(job)
    details.args = members.pop("args")
    details.extra_fields = {name: value for name, value in members.items() if name not in _INTERPRETED_FIELDS}
    details.custom = Raw(b"{%b}" % job.custom)
    details.checkpoints = [checkpoint.to_wire() for checkpoint in job.checkpoints] or UNSET
    details.reasons = explanation["reasons"] if explanation else []
    for name in ("jobtype", "queue", "priority", "retry", "failures", "crashes"):
        setattr(details, name, getattr(job, name))
    details.reserve_for = job.reserve
    running_attempts = 1 if track.state == "working" else 0
    details.attempts = job.failures + job.crashes + running_attempts
    details.run_seconds = run_seconds(job.failure.run_ms if job.failure else None)
    if explanation and explanation.get("held_back"):
        details.state = "held_back"
    times = {
        "created_at": job.created,
        "enqueued_at": job.enqueued,
        "run_at": job.run_at,
        "expires_at": job.expires,
        "died_at": job.died,
    }
    for name, ms in times.items():
        if ms:
            setattr(details, name, format_time(ms))
    return details
