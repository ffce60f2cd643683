"""Test helpers: the interface of eager mode, and a worker loop that runs in the calling thread."""

import functools
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Protocol

from fastcore_client._internal.execution import execute
from fastcore_client.commands import Commands, Transport
from fastcore_client.errors import TasksError
from fastcore_client.outcome import Done, Failed, Released
from fastcore_client.received_job import ReceivedJob

if TYPE_CHECKING:
    from fastcore_client.app import App

DEFAULT_BATCH_SIZE = 100  # Default number of jobs per fetch.


class EagerMode(Transport, Protocol):
    """The in-process broker that `App.eager` yields."""

    jobs: list[ReceivedJob]
    """The enqueued jobs, in order. At most the last 10,000 jobs or 32 MiB are kept."""

    def run_until_idle(self) -> int:
        """Run the jobs that `run=False` has left waiting, and those that they enqueue. Return how many ran."""

    async def arun_until_idle(self) -> int:
        """Run jobs like `run_until_idle`, without blocking the event loop."""

    def close(self) -> None:
        """Discard all jobs and free the broker's memory. `App.eager` calls this at the end of its block."""


@functools.cache
def load_eager_mode() -> "Callable[[App, bool, bool], EagerMode]":
    """Return the class that implements eager mode. It is part of the broker, on which the SDK must not depend."""
    from importlib.metadata import entry_points

    for entry_point in entry_points(group="fastcore.tasks", name="eager"):
        implementation: Callable[[App, bool, bool], EagerMode] = entry_point.load()
        return implementation
    raise TasksError("eager mode requires the package metadata of fastcore-services; install the package with pip")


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
        count += len(jobs)
    return count
