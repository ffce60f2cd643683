"""The verbs of Faktory's protocol: what each does with the store, and its answer."""

import time
from typing import TYPE_CHECKING, Annotated, Any

from msgspec import Meta, Struct

from fastcore import __version__
from fastcore_services.tasks.core.job import BadJob, check_queue_names, to_json
from fastcore_services.tasks.core.limits import Limit
from fastcore_services.tasks.core.reports import Done, Failed, Report
from fastcore_services.tasks.core.workers import QUEUES_MAX, Worker
from fastcore_services.tasks.data import protocol
from fastcore_services.tasks.data import replies as answers
from fastcore_services.tasks.data.protocol import OK, BadRequest, Reader
from fastcore_services.tasks.data.replies import Answer, Command, Later, worker_of
from fastcore_services.tasks.store.duplicates import DUPLICATE, is_harmless
from fastcore_services.tasks.store.interface import Filter, JobStore, Refused, State, StoreFailed

if TYPE_CHECKING:
    from fastcore_services.tasks.data.connection import Peer
    from fastcore_services.tasks.data.dispatch import Commands

FETCH_SECONDS = 2.0
PAGE = 1000


class Beat(Struct):
    wid: str
    current_state: str | None = None
    rss_kb: Any = None


class Chosen(Struct):
    jids: list[str] | None = None
    jobtype: str | None = None
    regexp: str | None = None


class Mutation(Struct):
    cmd: str
    target: str
    filter: Chosen | None = None


class QueueLimit(Struct, forbid_unknown_fields=True):
    concurrency: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    rate: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    per: Annotated[float, Meta(gt=0, le=366 * 86_400)] = 1.0


read_ack, read_fail, read_beat, read_mutation = Reader(Done), Reader(Failed), Reader(Beat), Reader(Mutation)
read_limit = Reader(QueueLimit)


def push(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    try:
        context.store.push_text(protocol.utf8(rest), now)
    except Refused as refused:
        return push_reply(peer, refused)
    return OK


def push_reply(peer: "Peer", problem: BadJob | Refused) -> bytes:
    """Return the reply to a PUSH that did not create a job."""
    if isinstance(problem, Refused) and problem.code == DUPLICATE:
        if peer.knows_extensions:
            return protocol.simple(DUPLICATE)
        if is_harmless(f"{DUPLICATE} {problem}"):
            return OK
    return answers.told(problem)


def push_bulk(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    replies = context.store.push_array(protocol.utf8(rest), now)
    if replies and not peer.knows_extensions:
        replies = {jid: reply for jid, reply in replies.items() if not is_harmless(reply)}
    return protocol.bulk(to_json(replies))


def read_queues(text: bytes) -> tuple[str, ...]:
    """Of a FETCH. Raises BadRequest."""
    try:
        queues = tuple(dict.fromkeys(text.decode().split())) or ("default",)
        check_queue_names(queues)
    except UnicodeDecodeError:
        raise BadRequest("queue names are UTF-8") from None
    except BadJob as problem:
        raise BadRequest(str(problem)) from None
    return queues


def fetch(context: "Commands", peer: "Peer", rest: bytes, now: int) -> Answer:
    queues = read_queues(rest)
    worker = worker_of(peer, queues)
    later = fetch_later(context.store, worker, queues)
    answer = later.again(now)
    return answer or (later.otherwise if worker.quiet else later)


def fetch_later(store: JobStore, worker: Worker, queues: tuple[str, ...]) -> Later:
    def again(now: int) -> bytes | None:
        found = store.claim(worker, queues, 1, now)
        return protocol.bulk(found[0]) if found else None

    return Later(FETCH_SECONDS, again, protocol.bulk(None), queues)


def ack(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    return _report(context, peer, Report(done=[read_ack(rest)]), now)


def fail(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    return _report(context, peer, Report(failed=[read_fail(rest)]), now)


def _report(context: "Commands", peer: "Peer", report: Report, now: int) -> bytes:
    for refused in context.store.report(peer.worker, report, now).values():
        raise refused
    return OK


def beat(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    told = read_beat(rest)
    store = context.store
    worker = store.find_worker(told.wid, now)
    if worker is None:
        raise BadRequest("no worker of that wid is known: say HELLO again")
    cancelled = []
    try:
        if told.current_state in ("quiet", "terminate") and not worker.state:
            store.signal_worker(worker.wid, "quiet")  # The worker has stopped fetching.
        cancelled = store.beat(worker, now, told.rss_kb if type(told.rss_kb) is int else 0)
    except StoreFailed:
        if peer.knows_extensions:  # It may know another broker. A Faktory client does not, and may exit on an error.
            raise
    answer: dict[str, Any] = {"state": worker.state} if worker.state else {}
    if cancelled and peer.knows_extensions:
        answer["cancelled"] = cancelled
    return protocol.bulk(to_json(answer)) if answer else OK


def info(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    counts, queues = context.store.counts(now), context.store.queues(now)
    sizes: dict[str, State] = {"Scheduled": "scheduled", "Retries": "retries", "Dead": "dead", "Working": "leased"}
    done, failed = sum(queue.done for queue in queues), sum(queue.failed for queue in queues)
    told = {
        "now": now / 1000,
        "server_utc_time": time.strftime("%H:%M:%S UTC", time.gmtime(now / 1000)),
        "faktory": {
            "queues": {queue.name: queue.ready for queue in queues},
            "total_enqueued": counts["ready"],
            "total_processed": done + failed,
            "total_failures": failed,
            "total_queues": len(queues),
            "tasks": {name: {"size": counts[ours]} for name, ours in sizes.items()},
            "sets": {name.lower(): counts[ours] for name, ours in sizes.items()},
        },
        "server": {
            "description": "fastcore tasks",
            "faktory_version": __version__,
            "store_schema": context.store.schema,
            "uptime": int(time.time() - context.started),
            "connections": len(context.server.peers),
            "command_count": context.carried_out,
        },
    }
    return protocol.bulk(to_json(told))


def flush(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    context.store.flush()
    return OK


def mutate(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    told = read_mutation(rest)
    store = context.store
    commands = {"clear": store.discard, "discard": store.discard, "kill": store.kill, "requeue": store.requeue}
    targets: dict[str, State] = {"scheduled": "scheduled", "retries": "retries", "dead": "dead"}
    target, command = targets.get(told.target), commands.get(told.cmd)
    if target is None or command is None:
        raise BadRequest(f"MUTATE takes cmd {', '.join(commands)} and target {', '.join(targets)}")
    chosen = told.filter if told.filter is not None and told.cmd != "clear" else Chosen()
    which = Filter(
        jids=None if chosen.jids is None else frozenset(chosen.jids), jobtype=chosen.jobtype, text=chosen.regexp
    )
    jids: list[str] = []
    after = None
    while True:
        page = store.jobs(target, which, now, after, PAGE)
        jids += [job.jid for job in page.jobs]
        after = page.after
        if after is None:
            break
    for jid in jids:
        command(jid, now)
    return OK


def queue(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    action, *names = rest.decode("utf-8", "replace").split()[: QUEUES_MAX + 1] or [""]
    if not names:
        raise BadRequest("QUEUE takes an action and names of queues, or *")
    match action.upper():
        case "PAUSE":
            context.store.pause(names, True)
        case "RESUME" | "UNPAUSE":
            context.store.pause(names, False)
        case "REMOVE":
            context.store.remove_queues(names)
        case "LATENCY":
            oldest = {queue.name: queue.oldest for queue in context.store.queues(now)}
            return protocol.bulk(to_json({name: (now - (oldest.get(name) or now)) / 1000 for name in names}))
        case "LIMIT":
            context.store.limit_queue(names[0], limit_of(rest, names[0]))
        case _:
            raise BadRequest("QUEUE knows PAUSE, RESUME, REMOVE, LATENCY and LIMIT")
    return OK


def end(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    peer.greeted = False  # nothing more is taken from it, and it is closed behind the answer
    return OK


def limit_of(rest: bytes, queue: str) -> Limit | None:
    """From `LIMIT name {...}`."""
    told = read_limit(rest.partition(b"{")[1] + rest.partition(b"{")[2])
    if told.concurrency is None and told.rate is None:
        return None
    return Limit(queue, told.concurrency, told.rate, told.per)


VERBS: dict[bytes, Command] = {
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
