"""The methods of `JobStore` that inspect or change single jobs. Shared by both stores."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from fastcore_client._shared.job_options import Limit
from fastcore_services.tasks.core.job import Job, check_queue_names
from fastcore_services.tasks.core.lifecycle import CANCELLED, Lifecycle, StoredJob
from fastcore_services.tasks.core.limits import Usage, next_available_at
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.store.history import HistoryMixin
from fastcore_services.tasks.store.interface import QueueStats, Track

PURGE_CHUNK = 200
"""The number of jobs that a purge deletes per transaction."""
CHUNK_BYTES = 2 << 20
"""A transaction, a query or a page of jobs ends with the job that makes it larger than this."""


def track_state(job: Job, is_leased: bool, now: int) -> Any:
    """Return the job's state as shown to clients: "dead", "working", "failed", "scheduled" or "enqueued"."""
    if job.died:
        return "dead"
    if is_leased:
        return "working"
    if job.failures:
        return "failed"
    return "scheduled" if job.run_at > now else "enqueued"


def track_stored(stored: StoredJob, progress: Track | None, lease_until: int, now: int) -> Track:
    """Return the status of a job that has not ended. `progress` is its stored status, if it has one."""
    job = stored.job
    status = Track(job.jid, track_state(job, stored.is_leased, now), workflow=job.workflow or None)
    if progress is not None:
        status.percent = progress.percent
        status.desc = progress.desc
        status.updated_at = progress.updated_at
    if stored.is_leased:
        status.wid = stored.worker
        status.started_at = format_time(stored.claimed)
        status.reserve_until = format_time(lease_until)
    if job.failure is not None:
        status.failure = job.failure_info()
    return status


class JobsMixin(HistoryMixin):
    """Implements the actions on single jobs, and `explain`, on top of the methods that a store overrides."""

    queues: Callable[[int], list[QueueStats]]
    track: Callable[[str, int], Track]
    list_workers: Callable[[int], list[Worker]]

    def _find(self, jid: str) -> StoredJob | None:
        raise NotImplementedError

    def _change_job(self, jid: str, now: int, change: Callable[[Lifecycle[Any], Any], None]) -> bool:
        """Apply `change` to a waiting or dead job in a transaction. Return False if the job is missing or leased."""
        raise NotImplementedError

    def _queue_names(self) -> list[str]:
        """Return the names of all queues, in order."""
        raise NotImplementedError

    def _is_held_back(self, job: Job, now: int) -> bool:
        raise NotImplementedError

    def _reached_limits(self, job: Job, now: int) -> Iterator[tuple[str, Limit, Usage, list[str]]]:
        """Yield each limit that blocks `job`: what it applies to, its values, its usage and some running jobs' ids."""
        raise NotImplementedError

    def job(self, jid: str) -> Job | None:
        stored = self._find(jid)
        return None if stored is None else stored.job

    def requeue(self, jid: str, now: int) -> bool:
        return self._change_job(jid, now, Lifecycle.retry)

    def kill(self, jid: str, now: int) -> bool:
        return self._change_job(jid, now, Lifecycle.kill_on_request)

    def discard(self, jid: str, now: int) -> bool:
        return self._change_job(jid, now, Lifecycle.discard_on_request)

    def _resolve_queues(self, queues: Iterable[str], wildcard: bool = True) -> list[str]:
        names = list(queues)
        check_queue_names(names)
        return self._queue_names() if wildcard and "*" in names else names

    def explain(self, jid: str, now: int) -> dict[str, Any] | None:
        """Return the job's `state` and the `reasons` why it is not running, or None if it does not exist."""
        stored = self._find(jid)
        if stored is None:
            return None
        job = stored.job
        info: dict[str, Any] = {"jid": jid, "queue": job.queue, "jobtype": job.jobtype}
        if job.died:
            cause = job.failure.message if job.failure else "killed by an operator"
            reason = f"the job has been dead since {format_time(job.died)}: {cause}"
            return info | {"state": "dead", "reasons": [reason]}
        if stored.is_leased:
            holder = f"worker {stored.worker}" if stored.worker else "a client without a worker ID"
            until = self.track(jid, now).reserve_until or format_time(now)  # The lease may just have ended.
            suffix = "; cancellation was requested" if stored.state == CANCELLED else ""
            return info | {"state": "leased", "reasons": [f"the job is leased to {holder} until {until}{suffix}"]}
        queue = next((queue for queue in self.queues(now) if queue.name == job.queue), QueueStats(name=job.queue))
        if self._is_held_back(job, now):
            info["held_back"] = True
            job.run_at = min(job.run_at, now)  # A later time is the limit's, and not the job's own start time.
        reasons = list(self._blocking_reasons(job, queue, now))
        has_worker = any(job.queue in worker.queues and not worker.quiet for worker in self.list_workers(now))
        if not has_worker:
            reasons.append("no live worker fetches from the queue")
        elif not reasons:
            reasons.append(f"the job is one of {queue.ready} ready jobs in the queue")
        return info | {"state": "waiting", "reasons": reasons}

    def _blocking_reasons(self, job: Job, queue: QueueStats, now: int) -> Iterator[str]:
        """Yield a sentence for each thing that keeps a waiting job from being fetched now."""
        if job.run_at > now:
            failure_note = f", after failure {job.failures}" if job.failures else ""
            yield f"the job is not due before {format_time(job.run_at)}{failure_note}"
        if job.has_expired(now):
            yield "the job has expired and will be dropped instead of being fetched"
        if queue.paused:
            yield "the queue is paused"
        for subject, limit, usage, holders in self._reached_limits(job, now):
            available_at = next_available_at(limit, usage, now)
            when = "until one of them ends" if available_at is None else f"until {format_time(available_at)}"
            held_by = f", held by {', '.join(holders)}" if holders else ""
            yield f"the limit of {subject} is reached: {usage.running} running, {when}{held_by}"
