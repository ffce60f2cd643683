"""The verbs that Faktory does not have, or sells: batched fetches and reports, results, batches, schedules."""

from typing import TYPE_CHECKING, Annotated

import msgspec
from msgspec import Meta, Raw, Struct

from fastcore.tasks.job import new_jid
from fastcore_services.tasks.core import chains
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.job import BadJob, check_queue_names, read_job, to_json
from fastcore_services.tasks.core.reports import Report
from fastcore_services.tasks.core.timestamps import ms_of
from fastcore_services.tasks.core.workers import QUEUES_MAX
from fastcore_services.tasks.data import protocol
from fastcore_services.tasks.data.protocol import OK, BadRequest, Reader
from fastcore_services.tasks.data.replies import Answer, Command, Later, worker_of

if TYPE_CHECKING:
    from fastcore_services.tasks.data.connection import Peer
    from fastcore_services.tasks.data.dispatch import Commands

FETCHED_MAX = 10_000
TRACK_SECONDS = 2.0


class Fetch(Struct):
    n: Annotated[int, Meta(ge=1, le=FETCHED_MAX)] = 1
    queues: Annotated[tuple[str, ...], Meta(min_length=1)] = ("default",)
    wait: Annotated[float, Meta(ge=0, le=30)] = 2.0


class Progress(Struct):
    jid: str
    percent: Annotated[int, Meta(ge=0, le=100)] | None = None
    desc: Annotated[str, Meta(max_length=1000)] | None = None
    reserve_until: str | None = None


class Scale(Struct):
    queues: Annotated[tuple[str, ...], Meta(min_length=1, max_length=QUEUES_MAX)] = ("default",)
    wait: Annotated[float, Meta(ge=0.001, le=86_400)] = 5.0
    slots: Annotated[int, Meta(ge=1, le=1_000_000)] = 1


class Batch(Struct):
    description: Annotated[str, Meta(max_length=1000)] = ""
    complete: Raw = Raw(b"")
    success: Raw = Raw(b"")


read_fetch, read_report, read_progress = Reader(Fetch), Reader(Report), Reader(Progress)
read_jids = Reader(list[str])
read_batch, read_schedule, read_scale = Reader(Batch), Reader(Schedule), Reader(Scale)


def fetch(context: "Commands", peer: "Peer", rest: bytes, now: int) -> Answer:
    asked = read_fetch(rest)
    queues = tuple(dict.fromkeys(asked.queues))
    check_queue_names(queues)
    worker = worker_of(peer, queues)

    def again(now: int) -> bytes | None:
        if 0 < peer.epoch < worker.epoch:  # The worker has abandoned this connection.
            return None
        found = context.store.claim(worker, queues, asked.n, now)
        return protocol.bulk(b"[%b]" % b",".join(found)) if found else None

    answer = again(now)
    if answer is None and asked.wait and not worker.quiet:
        return Later(asked.wait, again, protocol.bulk(b"[]"), queues)
    return answer or protocol.bulk(b"[]")


def report(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    refused = context.store.report(worker_of(peer), read_report(rest), now)
    return protocol.bulk(to_json({jid: str(why) for jid, why in refused.items()}))


def bye(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    context.store.left(worker_of(peer), now, gave_notice=True)
    peer.worker = None
    peer.greeted = False
    return OK


def cancel(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    jids = read_jids(rest) if rest.startswith(b"[") else protocol.utf8(rest).decode().split()
    return protocol.bulk(to_json(context.store.cancel(jids, now)))


def track(context: "Commands", peer: "Peer", rest: bytes, now: int) -> Answer:
    action, _, told = rest.strip().partition(b" ")
    match action.upper():
        case b"SET":
            progress = read_progress(told)
            try:
                until = None if progress.reserve_until is None else ms_of(progress.reserve_until)
            except ValueError:
                raise BadRequest("reserve_until must be a time by RFC 3339") from None
            context.store.progress(progress.jid, progress.percent, progress.desc, now, until)
            return OK
        case b"GET":
            return protocol.bulk(to_json(context.store.track(protocol.utf8(told).decode(), now)))
        case b"WAIT":
            return _wait(context, protocol.utf8(told).decode(), now)
    raise BadRequest("TRACK knows GET, SET and WAIT")


def _wait(context: "Commands", jid: str, now: int) -> Answer:
    def again(now: int) -> bytes | None:
        found = context.store.track(jid, now)
        return protocol.bulk(to_json(found)) if found.is_final else None

    track = context.store.track(jid, now)
    answer = protocol.bulk(to_json(track))
    return answer if track.is_final else Later(TRACK_SECONDS, again, answer, ids=tuple({jid, track.waits_for or jid}))


def batch(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    action, _, told = rest.strip().partition(b" ")
    bid = protocol.utf8(told).decode().strip()
    match action.upper():
        case b"NEW":
            group = new_group(read_batch(told), now)
            context.store.open_group(group, now)
            return protocol.bulk(group.bid.encode())
        case b"OPEN":
            if context.store.group(bid) is None:
                raise BadRequest(f"there is no batch {bid}")
            context.store.open_group(Group(bid, now), now)
            return protocol.bulk(bid.encode())
        case b"COMMIT":
            context.store.commit_group(bid, now)
            return OK
        case b"STATUS":
            found = context.store.group(bid)
            if found is None:
                raise BadRequest(f"there is no batch {bid}")
            return protocol.bulk(to_json(found.told()))
    raise BadRequest("BATCH knows NEW, OPEN, COMMIT and STATUS")


def new_group(told: Batch, now: int) -> Group:
    """Raises BadRequest."""
    group = Group(f"b-{new_jid()}", now, told.description)
    for name in ("complete", "success"):
        if callback := bytes(getattr(told, name)):
            try:
                read_job(chains.callback(callback, b"null"), now)
                chains.step_ids([callback])
            except (BadJob, KeyError, msgspec.DecodeError) as problem:
                raise BadRequest(f"{name}: {problem}") from None
            setattr(group, name, callback)
            group.gathers = group.gathers or chains.takes_result(callback)
    return group


def cron(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    action, _, told = rest.strip().partition(b" ")
    match action.upper():
        case b"SET":
            schedule = read_schedule(told)
            schedule.check(now)
            context.store.set_schedule(schedule, now)
            return OK
        case b"REMOVE":
            name = protocol.utf8(told).decode().strip()
            if not context.store.remove_schedule(name):
                raise BadRequest(f"there is no schedule {name}")
            return OK
        case b"LIST":
            return protocol.bulk(to_json(context.store.schedules()))
    raise BadRequest("CRON knows SET, REMOVE and LIST")


def scale(context: "Commands", peer: "Peer", rest: bytes, now: int) -> bytes:
    asked = read_scale(rest)
    queues = [queue for queue in context.store.queues(now) if queue.name in asked.queues]
    workers = context.store.list_workers(now)
    there = sum(not worker.quiet and not worker.queues.isdisjoint(asked.queues) for worker in workers)
    return protocol.bulk(
        to_json({"there": there, **context.server.demand.answer(queues, now, asked.wait, asked.slots)})
    )


VERBS: dict[bytes, Command] = {
    b"FETCHB": fetch,
    b"REPORT": report,
    b"BYE": bye,
    b"CANCEL": cancel,
    b"TRACK": track,
    b"BATCH": batch,
    b"CRON": cron,
    b"SCALE": scale,
}
