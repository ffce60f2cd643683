"""Commands beyond open-source Faktory: bulk fetch and report, cancellation, tracking, workflows, cron and scaling."""

from itertools import islice, takewhile
from typing import Annotated

import msgspec
from msgspec import Meta, Raw, Struct

from fastcore_client._shared.job_options import NAME_MAX, YEAR, Name
from fastcore_client.job import WORKFLOW_JOBTYPE
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.declarations import Manifest
from fastcore_services.tasks.core.finished import TRACK_STATES
from fastcore_services.tasks.core.job import Checkpoint, check_queue_names, read_job, to_json
from fastcore_services.tasks.core.reports import Done, Report, reject_result, result_too_large
from fastcore_services.tasks.core.timestamps import format_time, parse_time
from fastcore_services.tasks.core.workers import QUEUES_MAX, Worker, cancellation_topic
from fastcore_services.tasks.data import protocol
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.context import CommandContext, CommandHandler
from fastcore_services.tasks.data.faktory_commands import push_reply
from fastcore_services.tasks.data.protocol import OK, BadRequestError, JsonReader
from fastcore_services.tasks.data.replies import DeferredReply, Reply, fetching_worker, is_superseded, require_worker
from fastcore_services.tasks.data.watches import LOOKUPS_MAX, REPLY_BYTES
from fastcore_services.tasks.store.interface import JobStore, RejectedError, Track
from fastcore_services.tasks.store.round_robin import WEIGHT_MAX

FETCH_JOBS_MAX = 10_000
REVOKED_MAX = 1000
TRACK_SECONDS = 2.0
TRACK_GET = b"TRACK GET "


class Fetch(Struct):
    """The payload of the FETCHB command, which leases several jobs at once and blocks for up to `wait` seconds."""

    n: Annotated[int, Meta(ge=1, le=FETCH_JOBS_MAX)] = 1
    queues: Annotated[tuple[str, ...], Meta(min_length=1)] = ("default",)
    wait: Annotated[float, Meta(ge=0, le=30)] = 2.0
    weights: dict[str, Annotated[int, Meta(ge=1, le=WEIGHT_MAX)]] | None = None
    """If set, the queues are served round-robin instead of in order. A queue that is not listed has the weight 1."""


class CancellationPoll(Struct):
    """The payload of the CANCELLED command: the cancelled jobs that the worker knows, and the seconds to wait."""

    known: frozenset[str] = frozenset()
    wait: Annotated[float, Meta(ge=0, le=30)] = 2.0


class Revocation(Struct):
    """The payload of the REVOKE command: the ids of jobs that must not start, and for how long that is remembered."""

    jids: Annotated[list[Name], Meta(max_length=REVOKED_MAX)]
    seconds: Annotated[int, Meta(ge=1, le=YEAR)]


class Progress(Struct):
    """The payload of the TRACK SET command, with which a worker reports a job's progress or extends its lease."""

    jid: str
    percent: Annotated[int, Meta(ge=0, le=100)] | None = None
    desc: Annotated[str, Meta(max_length=65_536)] | None = None
    reserve_until: str | None = None


class Step(Struct):
    """The payload of the CHECKPOINT command, with which a job stores the result of a step."""

    jid: str
    name: Name
    result: Raw
    token: int = 0


class Scale(Struct, forbid_unknown_fields=True):
    """The payload of the SCALE command, with which an autoscaler asks how many jobs wait for a worker."""

    queues: Annotated[tuple[str, ...], Meta(min_length=1, max_length=QUEUES_MAX)] = ("default",)


class WorkflowQuery(Struct):
    """The payload of the WORKFLOW GET command: a workflow's id, and the range of steps to describe."""

    id: str
    start: Annotated[int, Meta(ge=0)] = 0
    limit: Annotated[int, Meta(ge=0, le=1000)] = 1000


read_fetch = JsonReader(Fetch)
read_report = JsonReader(Report)
read_progress = JsonReader(Progress)
read_step = JsonReader(Step)
read_workflow_query = JsonReader(WorkflowQuery)
read_cancellation_poll = JsonReader(CancellationPoll)
read_revocation = JsonReader(Revocation)
read_jids = JsonReader(list[str])
read_manifest = JsonReader(Manifest)
read_members = JsonReader(dict[str, Raw])
read_schedule = JsonReader(Schedule)
read_scale = JsonReader(Scale)


def fetch(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> Reply:
    """Handle FETCHB: lease several jobs, blocking if none is available."""
    request = read_fetch(rest)
    queues = tuple(dict.fromkeys(request.queues))
    check_queue_names(queues)
    require_worker(client)
    worker = fetching_worker(client, queues)
    rotation = None
    weights = request.weights
    if weights is not None:
        if unknown := weights.keys() - queues:
            raise BadRequestError(f"`weights` must name only queues that are in `queues`, not {min(unknown)[:50]!r}")
        if len(queues) > 1:
            rotation = context.round_robin({queue: weights.get(queue, 1) for queue in queues})

    def poll(now: int) -> bytes | None:
        if is_superseded(client, worker):
            return None
        if rotation is None:
            found = context.store.claim(worker, queues, request.n, now)
        else:
            found = rotation.claim(worker, request.n, now)
        return protocol.bulk_array(found) if found else None

    reply = poll(now)
    if reply is None and request.wait and not worker.quiet:
        return DeferredReply(request.wait, poll, protocol.bulk(b"[]"), queues, encode_job=_encode_only_job)
    return reply or protocol.bulk(b"[]")


def _encode_only_job(job_json: bytes) -> bytes:
    return protocol.bulk_array([job_json])


def report(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle the REPORT command: record a worker's job outcomes, and reply with an error for each rejected outcome."""
    worker = require_worker(client)
    outcomes = read_report(rest)
    limit = context.server.result_bytes
    if len(rest) > limit:  # Only then can a result be too large, which turns its job's success into a failure.
        oversized = [done for done in outcomes.done if len(done.result) > limit]
        for done in oversized:
            reason = f"the result has {len(done.result)} bytes, but the broker accepts at most {limit}"
            outcomes.done.remove(done)
            outcomes.failed.append(result_too_large(done, f"{reason} (limits.result_bytes)"))
    refused = _store_report(context.store, worker, outcomes, now)
    return protocol.bulk(to_json({jid: str(reason) for jid, reason in refused.items()}))


def _store_report(store: JobStore, worker: Worker, outcomes: Report, now: int) -> dict[str, RejectedError]:
    """Store job outcomes. If they do not fit in one write, store each result separately, or else fail its job."""
    try:
        return store.report(worker, outcomes, now)
    except RejectedError as error:
        if error.code != "TOOLARGE" or not outcomes.done:
            raise
        parts = [Report(done=[done]) for done in outcomes.done]
        # A result that does not fit even on its own fails its job, which ends the recursion.
        if len(parts) == 1 and not outcomes.failed and not outcomes.released:
            parts = [Report(failed=[result_too_large(outcomes.done[0], str(error))])]
    parts.append(Report(failed=outcomes.failed, released=outcomes.released))
    refused: dict[str, RejectedError] = {}
    for part in parts:
        refused |= _store_report(store, worker, part, now)
    return refused


def bye(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle BYE: requeue the worker's jobs without counting a failure, and close the connection."""
    context.store.disconnect(require_worker(client), now, graceful=True)
    client.worker = None
    client.authenticated = False
    return OK


def cancel(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle the CANCEL command: cancel the jobs whose ids are in `rest`, as a JSON array or separated by spaces."""
    jids = read_jids(rest) if rest.startswith(b"[") else protocol.utf8(rest).decode().split()
    return protocol.bulk(to_json(context.store.cancel(jids, now)))


def revoke(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle REVOKE: cancel the jobs that wait, and block the ids that are free."""
    request = read_revocation(rest)
    if not all(jid.isprintable() and len(jid.encode()) <= NAME_MAX for jid in request.jids):
        raise BadRequestError(f"each id in `jids` must be printable text of at most {NAME_MAX} bytes")
    return protocol.bulk(to_json(context.store.revoke(request.jids, request.seconds, now)))


def cancelled(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> Reply:
    """Handle CANCELLED: list the worker's cancelled jobs, blocking until there is one that it does not know."""
    request = read_cancellation_poll(rest)
    worker = require_worker(client)

    def poll(now: int) -> bytes | None:
        cancelled_jids = context.store.beat(worker, now, worker.rss_kb)
        return None if request.known.issuperset(cancelled_jids) else protocol.bulk(to_json(cancelled_jids))

    jids = context.store.beat(worker, now, worker.rss_kb)  # A heartbeat returns the worker's cancelled jobs.
    reply = protocol.bulk(to_json(jids))
    if request.wait and request.known.issuperset(jids):
        return DeferredReply(request.wait, poll, reply, ids=(cancellation_topic(worker.wid),))
    return reply


def checkpoint(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> Reply:
    """Handle CHECKPOINT: store the result of a running job's step."""
    step = read_step(rest)
    # A result that workers cannot parse would make the job unreadable.
    failed = reject_result(Done(step.jid, step.token, step.result))
    if failed is not None:
        raise BadRequestError(failed.message)
    has_lease = context.store.checkpoint(step.jid, step.token, Checkpoint(step.name, now, bytes(step.result)))
    if not has_lease:
        raise RejectedError(
            "STALE", f"the job's lease has ended; the result of step {step.name!r} was stored for its next attempt"
        )
    return OK


def track(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> Reply:
    """Handle TRACK: set a job's progress, get statuses or the job itself, or wait for it to end."""
    action, _, argument = rest.lstrip().partition(b" ")
    match action.upper():
        case b"SET":
            progress = read_progress(argument)
            try:
                until = parse_time(progress.reserve_until) if progress.reserve_until else None
            except ValueError:
                raise BadRequestError("reserve_until must be an RFC 3339 time") from None
            context.store.progress(progress.jid, progress.percent, progress.desc, now, until)
            return OK
        case b"GET":
            return _get_status(context.store, client, protocol.utf8(argument).decode(), now)
        case b"MANY":
            texts = _encode_statuses(context.store, read_jids(argument)[:LOOKUPS_MAX], now)
            return protocol.bulk(b"[%b]" % b",".join(texts))
        case b"STATES":
            statuses = context.store.track_many(read_jids(argument)[:LOOKUPS_MAX], now)
            return protocol.bulk(to_json({status.jid: _last_state(context.store, status, now) for status in statuses}))
        case b"LATEST":
            return protocol.bulk(_describe_latest(context.store, protocol.utf8(argument).decode(), now))
        case b"JOB":
            job = context.store.job(protocol.utf8(argument).decode())
            return protocol.bulk(None if job is None else job.to_wire(token=0))  # A lookup grants no lease.
        case b"WAIT":
            return _wait(context, protocol.utf8(argument).decode(), now)
    raise BadRequestError("TRACK subcommand must be GET, JOB, LATEST, MANY, SET, STATES or WAIT")


def _last_state(store: JobStore, status: Track, now: int) -> str:
    """Return a job's state. If the job is not tracked and has ended, the job history may still know how."""
    finished = store.finished(status, now) if status.state == "unknown" else None
    return status.state if finished is None else TRACK_STATES[finished.outcome]


def _describe_latest(store: JobStore, jid: str, now: int) -> bytes | None:
    """Return when the latest job with this id was created and whether it has ended, or None if none is known."""
    job = store.job(jid)
    if job is not None:
        return to_json({"created_at": format_time(job.created), "ended": bool(job.died)})
    status = store.track(jid, now)
    if not status.is_final:  # The job has yet to enter a queue.
        return to_json({"ended": False})
    finished = store.finished(status, now)
    return None if finished is None else to_json({"created_at": format_time(finished.created), "ended": True})


def _is_status_request(request: bytes) -> bool:
    return request.startswith(TRACK_GET) and request.isascii()  # Other bytes may be invalid UTF-8.


def _get_status(store: JobStore, client: ClientConnection, jid: str, now: int) -> bytes:
    """Return the reply to TRACK GET. One lookup also serves the TRACK GET requests that are queued directly next."""
    # `client.statuses` holds (job id, reply) pairs that an earlier lookup has prepared, in the order of the requests.
    is_prepared = bool(client.statuses) and client.statuses[0][0] == jid
    if not is_prepared:
        client.statuses.clear()
        queued = takewhile(_is_status_request, islice(client.requests, LOOKUPS_MAX - 1))
        jids = [jid, *(request.removeprefix(TRACK_GET).decode() for request in queued)]
        replies = map(protocol.bulk, _encode_statuses(store, jids, now))
        client.statuses += zip(jids, replies, strict=False)  # The size limit can leave the last ids without a reply.
    _, reply = client.statuses.popleft()
    return reply


def _encode_statuses(store: JobStore, jids: list[str], now: int) -> list[bytes]:
    """Return the JSON of the jobs' statuses, up to the one that makes their total size exceed REPLY_BYTES."""
    statuses = []
    size = 0
    for status in store.track_many(jids, now):
        text = to_json(status)
        statuses.append(text)
        size += len(text)
        if size > REPLY_BYTES:
            break
    return statuses


def _wait(context: CommandContext, jid: str, now: int) -> Reply:
    """Handle TRACK WAIT: reply with the job's status once it is final, or with the current one after TRACK_SECONDS."""

    def poll(now: int) -> bytes | None:
        found = context.store.track(jid, now)
        return protocol.bulk(to_json(found)) if found.is_final else None

    track = context.store.track(jid, now)
    reply = protocol.bulk(to_json(track))
    if track.is_final:
        return reply
    # A job that is not enqueued yet can also end through the job or workflow that it waits for.
    return DeferredReply(TRACK_SECONDS, poll, reply, ids=tuple({jid, track.waits_for or jid}))


def batch(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Refuse BATCH, a command of Faktory's commercial edition, with the alternative."""
    raise BadRequestError(
        "batches are not supported; to run a job after several others, push a workflow with a join (WORKFLOW PUSH)"
    )


def workflow(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle WORKFLOW: enqueue, describe, cancel or resume a workflow."""
    action, _, argument = rest.lstrip().partition(b" ")
    match action.upper():
        case b"PUSH":
            job = read_job(protocol.utf8(argument), now)
            if not job.is_workflow:
                raise BadRequestError(f"WORKFLOW PUSH requires the jobtype {WORKFLOW_JOBTYPE}; use PUSH for a job")
            [refused] = context.store.push([job], now)
            return OK if refused is None else push_reply(client, refused)
        case b"GET":
            query = read_workflow_query(argument)
            info = context.store.workflow(query.id, now, query.start, query.limit)
            return protocol.bulk(None if info is None else to_json(info))
        case b"CANCEL":
            return protocol.bulk(context.store.cancel_workflow(protocol.utf8(argument).decode(), now).encode())
        case b"RESUME":
            return protocol.bulk(b"%d" % context.store.resume_workflow(protocol.utf8(argument).decode(), now))
    raise BadRequestError("WORKFLOW subcommand must be PUSH, GET, CANCEL or RESUME")


def cron(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle CRON: set, declare, remove or list schedules."""
    action, _, argument = rest.lstrip().partition(b" ")
    match action.upper():
        case b"SET":
            schedule = read_schedule(argument)
            schedule.check(now)
            if schedule.declarations or schedule.retired:
                raise BadRequestError("the fields `declarations` and `retired` must not be set; use CRON DECLARE")
            context.store.set_schedule(schedule, now, keep_pause="paused" not in read_members(argument))
            return OK
        case b"DECLARE":
            context.store.declare_schedules(read_manifest(argument), now)
            return OK
        case b"REMOVE":
            name = protocol.utf8(argument).decode()
            if not context.store.remove_schedule(name, now):
                raise BadRequestError(f"no such schedule: {name}")
            return OK
        case b"LIST":
            return protocol.bulk(to_json([_listed(schedule) for schedule in context.store.schedules()]))
    raise BadRequestError("CRON subcommand must be SET, DECLARE, REMOVE or LIST")


def _listed(schedule: Schedule) -> dict[str, Raw | str]:
    members: dict[str, Raw | str] = {**read_members(to_json(msgspec.structs.replace(schedule, declarations=[])))}
    return members | ({"declared_by": schedule.declared_by} if schedule.declared_by else {})


def scale(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle SCALE: reply with the number of jobs in the given queues that only wait for a worker."""
    request = read_scale(rest)
    startable = sum(queue.startable for queue in context.store.queues(now) if queue.name in request.queues)
    return protocol.bulk(to_json({"startable": startable}))


HANDLERS: dict[bytes, CommandHandler] = {
    b"FETCHB": fetch,
    b"REPORT": report,
    b"BYE": bye,
    b"CANCEL": cancel,
    b"CANCELLED": cancelled,
    b"REVOKE": revoke,
    b"CHECKPOINT": checkpoint,
    b"TRACK": track,
    b"BATCH": batch,
    b"WORKFLOW": workflow,
    b"CRON": cron,
    b"SCALE": scale,
}
