"""Connects a pool to the broker: fetches its jobs, reports their outcomes and passes on cancellations."""

from collections.abc import Callable
from typing import Any

from fastcore_client._internal.failures import log_final_failure
from fastcore_client._worker.cancellation import Cancellations
from fastcore_client._worker.fetcher import Fetcher
from fastcore_client._worker.inflight import InFlightJobs
from fastcore_client._worker.job_table import JobPipe, JobTable
from fastcore_client._worker.prefetch import Prefetch
from fastcore_client._worker.reporter import Reporter
from fastcore_client._worker.settings import GroupConfig
from fastcore_client.app import App
from fastcore_client.client import Client
from fastcore_client.outcome import Failed, Outcome, Released
from fastcore_client.received_job import ReceivedJob


class Runner:
    """The parts that a process needs beside its pool. `max_jobs` and `on_max_jobs` are those of `Fetcher`."""

    def __init__(
        self,
        app: App,
        broker: Client,
        group: GroupConfig,
        wid: str,
        hello: dict[str, Any],
        table: JobTable,
        pipe: JobPipe,
        max_jobs: int | None = None,
        on_max_jobs: Callable[[], None] = lambda: None,
    ):
        own_queues = tuple(queue for queue in app.queues if queue not in group.excluded_queues)
        queues = group.queues or own_queues or ("default",)
        self.queues = tuple(dict.fromkeys([*queues, *app.hooks.lifecycle.added_queues]))
        inflight = InFlightJobs(table, pipe, group.slots, self._wake_fetcher, app.hooks.executor)
        self.inflight = inflight
        prefetch = Prefetch(group.slots)
        self._prefetch = prefetch
        brokers = broker.addresses
        self.cancellations = Cancellations(Client(brokers, wid=wid, hello=hello), inflight)
        self.reporter = Reporter(Client(brokers, wid=wid, hello=hello), inflight, prefetch, self._wake_fetcher)
        self.fetcher = Fetcher(
            brokers, wid, hello, self.queues, group.weights, inflight, prefetch, self._reject, max_jobs, on_max_jobs
        )

    def report(self, index: int, outcome: Outcome, seconds: float) -> None:
        """Report the outcome of a job that has run for `seconds`."""
        self.cancellations.marked.discard(outcome.jid)
        self._prefetch.record_run_time(seconds)
        self.reporter.put(index, outcome, seconds)

    def release_queued(self) -> None:
        """Return the jobs that were fetched but have not started to the broker."""
        for index in self.inflight.pipe.reclaim():
            job = self.inflight.jobs[index]
            assert job is not None
            self.reporter.put(index, Released(job.jid, job.token), 0.0)

    def stop(self) -> None:
        """Start no further job, and make the pool stop. A job that is fetched meanwhile is requeued."""
        self.fetcher.stop()
        self.release_queued()
        self.inflight.finish()

    def _wake_fetcher(self) -> None:
        self.fetcher.wake()

    def _reject(self, job: ReceivedJob, reason: str) -> None:
        failed = Failed(job.jid, job.token, "Unreadable", reason, final=True)
        log_final_failure(job, failed)
        self.reporter.put(self.inflight.hold(job), failed, 0.0)
