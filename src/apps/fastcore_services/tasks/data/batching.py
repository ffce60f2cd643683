"""Executes PUSH, ACK or FETCH requests from many connections in one store call, to amortize the cost of writing."""

import functools
from collections.abc import Sequence

from fastcore_services.tasks.core.reports import Report
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.data import faktory_commands, protocol
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.protocol import OK, BadRequestError
from fastcore_services.tasks.data.replies import Reply, error_reply, fetching_worker
from fastcore_services.tasks.store.interface import JobStore, LocalStore

Requests = Sequence[tuple[ClientConnection, bytes]]


def push(store: JobStore, requests: Requests, now: int) -> list[Reply]:
    """Execute a batch of PUSH requests and return their replies in order."""
    replies: list[Reply] = [OK] * len(requests)
    valid_texts: list[bytes] = []
    valid_indexes: list[int] = []
    for index, (_, text) in enumerate(requests):
        try:
            valid_texts.append(protocol.utf8(text))
            valid_indexes.append(index)
        except BadRequestError as error:
            replies[index] = error_reply(error)
    for index, rejection in zip(valid_indexes, store.push_texts(valid_texts, now), strict=True):
        if rejection is not None:
            replies[index] = faktory_commands.push_reply(requests[index][0], rejection)
    return replies


def ack(store: LocalStore, requests: Requests, now: int) -> list[Reply]:
    """Execute a batch of ACK requests and return their replies in order."""
    replies: list[Reply] = [OK] * len(requests)
    reports: list[tuple[Worker | None, Report]] = []
    valid_indexes: list[int] = []
    for index, (client, text) in enumerate(requests):
        try:
            reports.append((client.worker, Report(done=[faktory_commands.read_ack(text)])))
            valid_indexes.append(index)
        except BadRequestError as error:
            replies[index] = error_reply(error)
    for index, refused in zip(valid_indexes, store.report_each(reports, now), strict=True):
        for rejection in refused.values():  # Each report has one job, so it has at most one rejection.
            replies[index] = error_reply(rejection)
    return replies


def fetch(store: LocalStore, requests: Requests, now: int) -> list[Reply]:
    """Execute several FETCH requests and return their replies. A request that must wait gets a `DeferredReply`."""
    replies: list[Reply] = [protocol.bulk(None)] * len(requests)
    claims: list[tuple[Worker, tuple[str, ...]]] = []
    valid_indexes: list[int] = []
    for index, (client, text) in enumerate(requests):
        try:
            queues = read_queues_cached(text)
            claims.append((fetching_worker(client, queues), queues))
            valid_indexes.append(index)
        except BadRequestError as error:
            replies[index] = error_reply(error)
    for index, (worker, queues), job_json in zip(valid_indexes, claims, store.claim_each(claims, now), strict=True):
        if job_json is not None:
            replies[index] = protocol.bulk(job_json)
        elif not worker.quiet:
            replies[index] = faktory_commands.deferred_fetch(store, worker, queues)
    return replies


# Parsing is cached, because workers send the same queue list with every FETCH.
read_queues_cached = functools.lru_cache(maxsize=1024)(faktory_commands.read_queues)
