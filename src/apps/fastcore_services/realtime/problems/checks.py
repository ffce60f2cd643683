"""The real-time server's checks."""

import functools
from collections.abc import Container, Iterator

from fastcore.metrics import Metrics
from fastcore_services.common.problems.checks import Check, Current, Failures, Level, Occurrences, Series, observe_disk
from fastcore_services.common.problems.conditions import POSTGRES_UNAVAILABLE, Observation
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.data.node import Node
from fastcore_services.realtime.metrics import PREFIX
from fastcore_services.realtime.problems import conditions

LAGGING_MIN = 10
LAGGING_SHARE = 0.05


def create_checks(node: Node, metrics: Metrics) -> list[Check]:
    """Return the checks of the server of which `node` is one worker."""

    def series(metric: str, by: str = "", **where: Container[str]) -> Series:
        return Series(metrics, f"{PREFIX}_{metric}", by, where)

    return [
        Current(functools.partial(_observe_backbone, node)),
        Current(functools.partial(_observe_files_and_keys, node)),
        Current(functools.partial(_observe_slow_clients, series("lagging_clients"), series("clients"))),
        Level(
            conditions.DOCUMENT_SYNC_FAILED,
            series("document_sync_failures"),
            "Documents are read-only, because a sync of their files has failed.",
        ),
        Failures(
            POSTGRES_UNAVAILABLE,
            series("document_store_errors"),
            "PostgreSQL is unavailable: {failures} operations on documents in {time} failed.",
        ),
        Failures(
            conditions.BACKEND_CALLS_FAILING,
            series("backend_calls", "name", outcome={"failed", "overloaded"}),
            "{failures} of {events} calls of the {subject} webhook in {time} failed.",
            share=0.02,
        ),
        Failures(
            conditions.INTERNAL_ERRORS,
            series("errors", code={str(codes.INTERNAL.code)}),
            "{failures} commands of real-time clients in {time} failed with an internal error.",
            per_second=0.1,
        ),
        Failures(
            conditions.CONNECTIONS_REJECTED,
            series("connections_rejected", status={"503"}),
            "The real-time server has rejected {failures} connections in {time} with 503.",
            per_second=0.1,
        ),
        Failures(
            conditions.HIGH_DELIVERY_LATENCY,
            series("delivery_seconds"),
            "{failures} of {events} publications in {time} took more than half a second to deliver.",
            share=0.01,
            slower_than=0.5,
        ),
        Occurrences(
            conditions.WORKER_OVERRUN,
            series("worker_overruns"),
            "The ring buffer has overwritten messages before a worker read them; the count is {number}.",
        ),
        Failures(
            conditions.HISTORY_FULL,
            series("history_evictions"),
            "The memory for history is full: {failures} entries in {time} were evicted before they expired.",
        ),
        Failures(
            conditions.RECOVERY_FAILURES,
            series("recoveries", recovered={"false"}),
            "{failures} of {events} attempts to recover missed publications in {time} failed.",
            share=0.1,
        ),
    ]


def _observe_backbone(node: Node) -> Iterator[Observation]:
    """Observe the connections to Redis. The gauges cover all workers, but only this worker's reasons are known."""
    health = node.engine.health()
    reasons = "; ".join(health.problems) or "see the log"
    workers = node.metrics.backbone_workers
    if health.state == "down" or workers["down"].value:
        yield conditions.BACKBONE_DOWN.observed(f"The real-time server cannot use Redis: {reasons}.")
    elif health.state == "degraded" or workers["degraded"].value:
        yield conditions.BACKBONE_DEGRADED.observed(f"The real-time server can use only a part of Redis: {reasons}.")


def _observe_files_and_keys(node: Node) -> Iterator[Observation]:
    for verifier in node.verifiers:
        if verifier.problem:
            yield conditions.KEYS_UNAVAILABLE.observed(f"Some clients' tokens cannot be verified: {verifier.problem}.")
    collab = node.settings.collab
    if collab is not None and collab.directory is not None:
        yield from observe_disk(collab.directory)


def _observe_slow_clients(lagging_series: Series, client_series: Series) -> Iterator[Observation]:
    lagging = lagging_series.total()
    clients = client_series.total()
    if lagging > max(LAGGING_MIN, LAGGING_SHARE * clients):
        summary = f"{lagging:,} of {clients:,} real-time clients cannot keep up with their messages."
        yield conditions.SLOW_CLIENTS.observed(summary)
