"""PUSH, ACK and FETCH of many connections at a time: written together they cost little more than one does."""

import functools
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from fastcore_services.tasks.core.reports import Report
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.data import faktory_commands, protocol
from fastcore_services.tasks.data.protocol import OK, BadRequest
from fastcore_services.tasks.data.replies import Answer, told, worker_of
from fastcore_services.tasks.store.interface import LocalStore

if TYPE_CHECKING:
    from fastcore_services.tasks.data.connection import Peer

Requests = Sequence[tuple["Peer", bytes]]
Alike = Callable[[LocalStore, Requests, int], list[Answer]]


def push(store: LocalStore, requests: Requests, now: int) -> list[Answer]:
    answers: list[Answer] = [OK] * len(requests)
    texts: list[bytes] = []
    places: list[int] = []
    for place, (_, text) in enumerate(requests):
        try:
            texts.append(protocol.utf8(text))
            places.append(place)
        except BadRequest as bad:
            answers[place] = told(bad)
    for place, problem in zip(places, store.push_texts(texts, now), strict=True):
        if problem is not None:
            answers[place] = faktory_commands.push_reply(requests[place][0], problem)
    return answers


def ack(store: LocalStore, requests: Requests, now: int) -> list[Answer]:
    answers: list[Answer] = [OK] * len(requests)
    reports: list[tuple[Worker | None, Report]] = []
    places: list[int] = []
    for place, (peer, text) in enumerate(requests):
        try:
            reports.append((peer.worker, Report(done=[faktory_commands.read_ack(text)])))
            places.append(place)
        except BadRequest as bad:
            answers[place] = told(bad)
    for place, refused in zip(places, store.report_each(reports, now), strict=True):
        for why in refused.values():
            answers[place] = told(why)
    return answers


def fetch(store: LocalStore, requests: Requests, now: int) -> list[Answer]:
    answers: list[Answer] = [protocol.bulk(None)] * len(requests)
    asked: list[tuple[Worker, tuple[str, ...]]] = []
    places: list[int] = []
    for place, (peer, text) in enumerate(requests):
        try:
            queues = queues_of(text)
            asked.append((worker_of(peer, queues), queues))
            places.append(place)
        except BadRequest as bad:
            answers[place] = told(bad)
    for place, (worker, queues), found in zip(places, asked, store.claim_each(asked, now), strict=True):
        if found is not None:
            answers[place] = protocol.bulk(found)
        elif not worker.quiet:
            answers[place] = faktory_commands.fetch_later(store, worker, queues)
    return answers


@functools.lru_cache(maxsize=1024)  # workers name the same queues again and again
def queues_of(text: bytes) -> tuple[str, ...]:
    """Raises BadRequest."""
    return faktory_commands.read_queues(text)
