"""Handlers for the standard Faktory commands."""

import resource
import time
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

from fastcore import __version__
from fastcore_client._shared.job_options import Limit
from fastcore_services.tasks.core.duplicates import DUPLICATE, is_harmless
from fastcore_services.tasks.core.job import InvalidJobError, check_queue_names, to_json
from fastcore_services.tasks.core.reports import Done, Failed, Report
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.core.workers import QUEUES_MAX, Worker
from fastcore_services.tasks.data import protocol
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.context import CommandContext, CommandHandler
from fastcore_services.tasks.data.protocol import OK, BadRequestError, JsonReader
from fastcore_services.tasks.data.replies import DeferredReply, Reply, error_reply, fetching_worker
from fastcore_services.tasks.store.interface import (
    Filter,
    JobStore,
    RejectedError,
    State,
    StoreUnavailableError,
    all_jobs,
    count_states,
)

FETCH_SECONDS = 2.0


class Beat(Struct):
    """The payload of Faktory's BEAT command, a worker's heartbeat."""

    wid: str
    current_state: Literal["", "running", "quiet", "terminate"] | None = None
    rss_kb: Any = None


class Fail(Failed):
    """The payload of Faktory's FAIL command. Clients send null for an exception that has no name or message."""

    errtype: Any = None
    message: Any = None

    def __post_init__(self) -> None:
        if not isinstance(self.errtype, str | None) or not isinstance(self.message, str | None):
            raise ValueError("errtype and message must be strings")
        self.errtype = self.errtype or "unknown"
        self.message = self.message or ""


class MutationFilter(Struct, forbid_unknown_fields=True):
    """Selects the jobs that Faktory's MUTATE command deletes, marks as dead or requeues."""

    jids: list[str] | None = None
    jobtype: str | None = None
    regexp: str | None = None


class Mutation(Struct, forbid_unknown_fields=True):
    """The payload of Faktory's MUTATE command, which discards, kills or requeues jobs in bulk."""

    cmd: str
    target: str
    filter: MutationFilter | None = None


class QueueLimit(Struct, forbid_unknown_fields=True):
    """A queue's limits: at most `concurrency` jobs run at once, and at most `rate` jobs start every `per` seconds."""

    concurrency: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    rate: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    per: Annotated[float, Meta(gt=0, le=366 * 86_400)] = 1.0

    def to_limit(self, queue: str) -> Limit | None:
        """Return the limit to store for `queue`, or None if neither a concurrency nor a rate is set."""
        if self.concurrency is None and self.rate is None:
            return None
        return Limit(queue, self.concurrency, self.rate, self.per)


read_ack = JsonReader(Done)
read_fail = JsonReader(Fail)
read_beat = JsonReader(Beat)
read_mutation = JsonReader(Mutation)
read_limit = JsonReader(QueueLimit)


def push(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle PUSH: enqueue one job."""
    try:
        context.store.push_text(protocol.utf8(rest), now)
    except RejectedError as refused:
        return push_reply(client, refused)
    return OK


def push_reply(client: ClientConnection, error: InvalidJobError | RejectedError) -> bytes:
    """Return the reply to a PUSH command whose job was rejected with `error`.

    A duplicate job id is normally not an error, because the client may have resent its request after losing the reply.
    """
    if isinstance(error, RejectedError) and error.code == DUPLICATE:
        if client.supports_extensions:
            return protocol.simple(DUPLICATE)
        # Faktory clients know only success and errors. They get an error only if a different job with this id runs.
        if is_harmless(f"{DUPLICATE} {error}"):
            return OK
    return error_reply(error)


def push_bulk(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle the PUSHB command: enqueue a JSON array of jobs. The reply maps each rejected job's ID to its error."""
    replies = context.store.push_array(protocol.utf8(rest), now)
    if replies and not client.supports_extensions:
        replies = {jid: reply for jid, reply in replies.items() if not is_harmless(reply)}
    return protocol.bulk(to_json(replies))


def read_queues(text: bytes) -> tuple[str, ...]:
    """Parse the queue names of a FETCH request. Raises BadRequestError if one is invalid."""
    try:
        queues = tuple(dict.fromkeys(text.decode().split())) or ("default",)
        check_queue_names(queues)
    except UnicodeDecodeError:
        raise BadRequestError("queue names must be valid UTF-8") from None
    except InvalidJobError as error:
        raise BadRequestError(str(error)) from None
    return queues


def fetch(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> Reply:
    """Handle FETCH: lease one job, blocking for up to FETCH_SECONDS."""
    queues = read_queues(rest)
    worker = fetching_worker(client, queues)
    deferred = deferred_fetch(context.store, worker, queues)
    reply = deferred.poll(now)
    return reply or (deferred.timeout_reply if worker.quiet else deferred)


def deferred_fetch(store: JobStore, worker: Worker, queues: tuple[str, ...]) -> DeferredReply:
    """Return the pending reply to a blocking FETCH. Each call of its `poll` tries to lease one job to `worker`."""

    def poll(now: int) -> bytes | None:
        found = store.claim(worker, queues, 1, now)
        return protocol.bulk(found[0]) if found else None

    return DeferredReply(FETCH_SECONDS, poll, protocol.bulk(None), queues, encode_job=protocol.bulk)


def ack(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle ACK: mark a job as successful."""
    return _report(context, client, Report(done=[read_ack(rest)]), now)


def fail(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle FAIL: record a failed attempt."""
    return _report(context, client, Report(failed=[read_fail(rest)]), now)


def _report(context: CommandContext, client: ClientConnection, report: Report, now: int) -> bytes:
    for refused in context.store.report(client.worker, report, now).values():
        raise refused
    return OK


def beat(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle the BEAT command: record a worker's heartbeat.

    The reply says whether the worker must stop fetching or exit, and which of its jobs have been cancelled.
    """
    request = read_beat(rest)
    store = context.store
    worker = store.find_worker(request.wid, now)
    if worker is None:
        raise BadRequestError("unknown worker id; send HELLO again")
    cancelled = []
    try:
        if request.current_state in ("quiet", "terminate") and not worker.state:
            # The worker reports that it has stopped fetching jobs, so record that state ("quiet") in the store.
            store.signal_worker(worker.wid, "quiet")
        rss_kb = request.rss_kb if type(request.rss_kb) is int else 0  # A malformed value does not fail the heartbeat.
        cancelled = store.beat(worker, now, rss_kb)
    except StoreUnavailableError:
        # Report the store outage only to fastcore's SDK, which can switch to another broker. Other Faktory clients get
        # a normal reply, because a failed heartbeat might make them exit.
        if client.supports_extensions:
            raise
    reply: dict[str, Any] = {"state": worker.state} if worker.state else {}
    if cancelled and client.supports_extensions:
        reply["cancelled"] = cancelled
    return protocol.bulk(to_json(reply)) if reply else OK


def info(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle INFO: reply with statistics in Faktory's format."""
    queues = context.store.queues(now)
    counters = context.store.counters
    counts = count_states(queues, context.store.counts(now)["dead"])
    states_by_set_name: dict[str, State] = {
        "Scheduled": "scheduled",
        "Retries": "retries",
        "Dead": "dead",
        "Working": "leased",
    }
    done = counters.done.total()
    failed = counters.failed.total()
    stats = {
        "now": format_time(now),
        "server_utc_time": time.strftime("%H:%M:%S UTC", time.gmtime(now / 1000)),
        "faktory": {
            "queues": {queue.name: queue.ready for queue in queues},
            "total_enqueued": counts["ready"],
            "total_processed": done + failed,
            "total_failures": failed,
            "total_queues": len(queues),
            "tasks": {name: {"size": counts[state]} for name, state in states_by_set_name.items()},
            "sets": {name.lower(): counts[state] for name, state in states_by_set_name.items()},
            "total_held_back": counts["held_back"],
        },
        "server": {
            "description": "fastcore tasks",
            "faktory_version": __version__,
            "store_schema": context.store.schema,
            "uptime": int(time.time() - context.started),
            "connections": len(context.server.clients),
            "command_count": context.command_count,
            "used_memory_mb": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024,
        },
    }
    return protocol.bulk(to_json(stats))


def flush(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle FLUSH: delete all jobs."""
    context.store.flush()
    return OK


def mutate(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle the MUTATE command: delete, requeue or mark as dead all jobs that match a filter.

    The request selects one set of jobs to search: scheduled, awaiting a retry, or dead.
    """
    request = read_mutation(rest)
    store = context.store
    commands = {"clear": store.discard, "discard": store.discard, "kill": store.kill, "requeue": store.requeue}
    targets: dict[str, State] = {"scheduled": "scheduled", "retries": "retries", "dead": "dead"}
    target = targets.get(request.target)
    command = commands.get(request.cmd)
    if target is None or command is None:
        raise BadRequestError(
            f"invalid MUTATE request: cmd must be one of {', '.join(commands)}, and target must be one of "
            f"{', '.join(targets)}"
        )
    criteria = request.filter or MutationFilter()
    if request.cmd == "clear" and criteria not in (MutationFilter(), MutationFilter(regexp="*")):
        raise BadRequestError("MUTATE clear deletes the whole set and must not have a filter; use discard instead")
    job_filter = Filter(
        jids=None if criteria.jids is None else frozenset(criteria.jids),
        jobtype=criteria.jobtype,
        # Despite its name, Faktory's `regexp` is a glob pattern.
        text=criteria.regexp,
    )
    jids = [job.jid for job in all_jobs(store, target, job_filter, now)]
    for jid in jids:
        command(jid, now)
    return OK


def _latencies(context: CommandContext, names: list[str], now: int) -> dict[str, float]:
    """Return the seconds for which the oldest ready job of each queue has waited. The name `*` selects all queues."""
    oldest_by_queue = {queue.name: queue.oldest for queue in context.store.queues(now)}
    if "*" in names:
        names = list(oldest_by_queue)
    latencies = {}
    for name in names:
        since = oldest_by_queue.get(name) or now  # An empty or unknown queue has a latency of 0.
        latencies[name] = (now - since) / 1000
    return latencies


def queue(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle QUEUE: pause, resume, remove or limit queues, or report their latency."""
    words = rest.decode("utf-8", "replace").split()[: QUEUES_MAX + 1]  # The subcommand is the extra word.
    if len(words) < 2:
        raise BadRequestError("QUEUE requires a subcommand followed by queue names or *")
    action, *names = words
    match action.upper():
        case "PAUSE":
            context.store.pause(names, paused=True)
        case "RESUME" | "UNPAUSE":
            context.store.pause(names, paused=False)
        case "REMOVE":
            context.store.remove_queues(names)
        case "LATENCY":
            return protocol.bulk(to_json(_latencies(context, names, now)))
        case "LIMIT":
            _, brace, members = rest.partition(b"{")  # The queue's name is followed by a JSON object.
            limit = read_limit(brace + members).to_limit(names[0])
            context.store.limit_queue(names[0], limit)
        case _:
            raise BadRequestError("QUEUE subcommand must be PAUSE, RESUME, REMOVE, LATENCY or LIMIT")
    return OK


def end(context: CommandContext, client: ClientConnection, rest: bytes, now: int) -> bytes:
    """Handle END: close the connection."""
    # Disconnect the client: the broker closes an unauthenticated connection once it has sent the reply.
    client.authenticated = False
    return OK


HANDLERS: dict[bytes, CommandHandler] = {
    b"PUSH": push,
    b"PUSHB": push_bulk,
    b"FETCH": fetch,
    b"ACK": ack,
    b"FAIL": fail,
    b"BEAT": beat,
    b"INFO": info,
    b"FLUSH": flush,
    b"MUTATE": mutate,
    b"QUEUE": queue,
    b"END": end,
}
