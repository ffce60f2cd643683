"""Test helpers: eager mode, and a worker loop that runs in the calling thread."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from fastcore_client._internal.execution import execute
from fastcore_client._internal.streaming import end_stream
from fastcore_client.commands import Commands
from fastcore_client.outcome import Done, Failed, Released
from fastcore_client.testing.eager import EagerMode

if TYPE_CHECKING:
    from fastcore_client.app import App

__all__ = ["EagerMode", "work"]

DEFAULT_BATCH_SIZE = 100  # Default number of jobs per fetch.


def work(
    app: "App",
    broker: Commands,
    queues: Iterable[str] = ("default",),
    wait: float = 0.0,
    batch_size: int = DEFAULT_BATCH_SIZE,
    *,
    strict: bool = False,
) -> int:
    """Fetch and run jobs in the calling thread until the queues are empty, and return how many ran.

    Args:
        broker: A Client with a worker ID (`wid`), or a `fastcore_services.tasks.testing.Broker`.
        queues: The queues to serve round-robin. A mapping gives each queue's weight, from 1 to 1000.
        wait: Seconds to wait for another job before returning.
        batch_size: Maximum number of jobs per fetch.
        strict: Serve a queue only while those before it are empty.
    """
    count = 0
    while jobs := broker.fetch(queues, batch_size, wait, strict=strict):
        outcomes = [execute(app, job) for job in jobs]
        broker.report(
            [outcome for outcome in outcomes if isinstance(outcome, Done)],
            [outcome for outcome in outcomes if isinstance(outcome, Failed)],
            [outcome for outcome in outcomes if isinstance(outcome, Released)],
        )
        for outcome in outcomes:
            end_stream(outcome)
        count += len(jobs)
    return count
