"""Decides which claimed jobs may start, enforcing expiry and limits across all brokers.

If two brokers start jobs under the same limit concurrently, the second commit conflicts and is retried.
"""

from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.lifecycle import LEASED, PARKED, TAKEN, WAITING
from fastcore_services.tasks.store.postgres.committer import Committer
from fastcore_services.tasks.store.postgres.limits import Limits, LimitState
from fastcore_services.tasks.store.postgres.pool import ConflictError
from fastcore_services.tasks.store.postgres.rows import JobRow, limit_name
from fastcore_services.tasks.store.postgres.transaction import Transaction


class Admission:
    """Decides which of the jobs that were just dequeued for workers may start.

    Calling an instance returns the ids of those jobs. Expired jobs are deleted, unreadable ones are dead-lettered, and
    jobs that would exceed a rate or concurrency limit go back to waiting.
    """

    def __init__(self, limits: Limits, committer: Committer):
        self._limits = limits
        self._committer = committer

    def __call__(self, rows: list[JobRow], now: int) -> set[str]:
        # A job needs another statement if it has a limit (TAKEN), has expired, is unreadable, or must release its
        # unique key. The claim itself has started the others.
        special = [row for row in rows if row.state == TAKEN or needs_change_to_start(row.job, now)]
        started = {row.job.jid for row in rows}
        if special:
            started -= {row.job.jid for row in special}
            started |= self._start(special, now)
        return started

    def _start(self, rows: list[JobRow], now: int) -> set[str]:
        """Start the claimed jobs that their limits and expiry allow, and return their ids."""
        while True:
            limit_states = self._limits.load_for_jobs(row.job for row in rows if row.state == TAKEN)
            txn = self._committer.begin(now)
            started = set[str]()
            exhausted_limits = set[str]()
            for row in rows:
                if txn.drop_if_expired(row) or txn.kill_if_unreadable(row):
                    continue
                # The claim has already leased the jobs without a limit. Only those with one are TAKEN.
                if row.state != TAKEN or _try_start(row, limit_states, txn, exhausted_limits):
                    started.add(row.job.jid)
                    txn.start(row.job)
            for limit_state in limit_states.values():
                if limit_state.started:
                    txn.count_start(limit_state)
            try:
                self._committer.commit(txn)
            except ConflictError as conflict:
                # Another broker updated one of the rate or concurrency limits, or removed a job. Retry with the
                # remaining jobs.
                rows = [row for row in rows if row.job.jid not in conflict.names]
                continue
            # Set the other jobs of an exhausted limit aside, and then return as many as it will allow.
            for name in exhausted_limits:
                self._limits.park(name, now)
            # A limit that already has parked jobs is reopened too, in case it has capacity left for them.
            with_parked = {name for name, limit_state in limit_states.items() if limit_state.has_parked}
            self._committer.reopen(exhausted_limits | with_parked, now)
            return started


def needs_change_to_start(job: Job, now: int) -> bool:
    """Return whether a job is unreadable, has expired, or must release its unique key, which no claim handles."""
    return bool(job.fault) or job.has_expired(now) or job.is_unique_until_start


def _try_start(row: JobRow, limit_states: dict[str, LimitState], txn: Transaction, full: set[str]) -> bool:
    """Start the job and return True if its rate and concurrency limits allow it.

    Otherwise requeue it and return False. If the job's own limit was exhausted, its name is added to `full`.
    """
    applicable = [
        limit_states[name] for name in (limit_name(row.job), f"queue:{row.job.queue}") if name in limit_states
    ]
    for limit_state in applicable:
        if limit_state.available(txn.now) < 1:
            is_job_limit = limit_state.name.startswith("key:")
            if is_job_limit:
                full.add(limit_state.name)
            # Parking keeps the job from blocking the others of its queue. A queue's limit blocks them all anyway.
            txn.move(row, PARKED if is_job_limit else WAITING)
            return False
    for limit_state in applicable:
        limit_state.start(row.token, txn.now)
    txn.move(row, LEASED)
    return True
