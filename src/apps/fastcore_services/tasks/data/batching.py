"""Executes PUSH, ACK or FETCH requests from many connections in one store call, to amortize the cost of writing."""

import functools
from collections.abc import Sequence
from typing import TYPE_CHECKING

from fastcore_services.tasks.core.reports import Report
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.data import faktory_commands, protocol
from fastcore_services.tasks.data.protocol import OK, BadRequestError
from fastcore_services.tasks.data.replies import Reply, error_reply, fetching_worker
from fastcore_services.tasks.store.interface import JobStore, LocalStore

if TYPE_CHECKING:
    from fastcore_services.tasks.data.connection import ClientConnection

Requests = Sequence[tuple["ClientConnection", bytes]]


def push(store: JobStore, requests: Requests, now: int) -> list[Reply]:
    """Execute a batch of PUSH requests and return their replies in order."""
    replies: list[Reply] = [OK] * len(requests)
    texts: list[bytes] = []
    indexes: list[int] = []
    for index, (_, text) in enumerate(requests):
        try:
            texts.append(protocol.utf8(text))
            indexes.append(index)
        except BadRequestError as error:
            replies[index] = error_reply(error)
    for index, cause in zip(indexes, store.push_texts(texts, now), strict=True):
        if cause is not None:
            replies[index] = faktory_commands.push_reply(requests[index][0], cause)
    return replies


def ack(store: LocalStore, requests: Requests, now: int) -> list[Reply]:
    """Execute a batch of ACK requests and return their replies in order."""
    replies: list[Reply] = [OK] * len(requests)
    reports: list[tuple[Worker | None, Report]] = []
    indexes: list[int] = []
    for index, (client, text) in enumerate(requests):
        try:
            reports.append((client.worker, Report(done=[faktory_commands.read_ack(text)])))
            indexes.append(index)
        except BadRequestError as error:
            replies[index] = error_reply(error)
    for index, refused in zip(indexes, store.report_each(reports, now), strict=True):
        for rejection in refused.values():
            replies[index] = error_reply(rejection)
    return replies


def fetch(store: LocalStore, requests: Requests, now: int) -> list[Reply]:
    """Execute several FETCH requests and return their replies. A request that must wait gets a `DeferredReply`."""
    replies: list[Reply] = [protocol.bulk(None)] * len(requests)
    claims: list[tuple[Worker, tuple[str, ...]]] = []
    indexes: list[int] = []
    for index, (client, text) in enumerate(requests):
        try:
            queues = read_queues_cached(text)
            claims.append((fetching_worker(client, queues), queues))
            indexes.append(index)
        except BadRequestError as error:
            replies[index] = error_reply(error)
    for index, (worker, queues), found in zip(indexes, claims, store.claim_each(claims, now), strict=True):
        if found is not None:
            replies[index] = protocol.bulk(found)
        elif not worker.quiet:
            replies[index] = faktory_commands.deferred_fetch(store, worker, queues)
    return replies


# Parsing is cached, because workers send the same queue list with every FETCH.
read_queues_cached = functools.lru_cache(maxsize=1024)(faktory_commands.read_queues)
