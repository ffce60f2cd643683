"""Decides which claimed jobs may start, enforcing expiry and limits across all brokers.

If two brokers start jobs under the same limit concurrently, the second commit conflicts and is retried.
"""

from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.store.postgres.committer import Committer
from fastcore_services.tasks.store.postgres.limits import Limits, LimitState
from fastcore_services.tasks.store.postgres.pool import ConflictError
from fastcore_services.tasks.store.postgres.rows import PARKED, TAKEN, WAITING, JobRow, limit_name
from fastcore_services.tasks.store.postgres.transaction import Transaction


class Admission:
    """Decides which of the jobs that were just dequeued for workers may start.

    Calling an instance returns the ids of those jobs. Expired jobs are deleted, and jobs that would exceed a rate or
    concurrency limit go back to waiting.
    """

    def __init__(self, limits: Limits, committer: Committer):
        self._limits, self._committer = limits, committer

    def __call__(self, rows: list[JobRow], now: int) -> set[str]:
        special = [
            row
            for row in rows
            if row.state == TAKEN or _is_expired(row.job, now) or (row.job.unique and _is_unique_until_start(row.job))
        ]
        started = {row.job.jid for row in rows}
        if special:
            started -= {row.job.jid for row in special}
            started |= self._start(special, now)
        return started

    def _start(self, rows: list[JobRow], now: int) -> set[str]:
        while True:
            limit_states = self._limits.load_for_jobs(row.job for row in rows if row.state == TAKEN)
            txn, started, full = self._committer.begin(now), set[str](), set[str]()
            for row in rows:
                if _is_expired(row.job, now):
                    txn.drop(row, "expired")
                elif row.state != TAKEN or _try_start(row, limit_states, txn, full):
                    started.add(row.job.jid)
                    if _is_unique_until_start(row.job):
                        txn.release_unique_key(row.job)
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
            for name in full:
                self._limits.park(name, now)
            self._committer.reopen(
                full.union(name for name, limit_state in limit_states.items() if limit_state.has_parked), now
            )
            return started


def _is_expired(job: Job, now: int) -> bool:
    return job.expires is not None and job.expires <= now


def _is_unique_until_start(job: Job) -> bool:
    return bool(job.unique) and job.options.unique_until == "start"


def _try_start(row: JobRow, limit_states: dict[str, LimitState], txn: Transaction, full: set[str]) -> bool:
    """Start the job and return True if its rate and concurrency limits allow it.

    Otherwise requeue it and return False. If the job's own limit was exhausted, its name is added to `full`.
    """
    applicable = [
        limit_states[name] for name in (limit_name(row.job), f"queue:{row.job.queue}") if name in limit_states
    ]
    for limit_state in applicable:
        if limit_state.available(txn.now) < 1:
            is_own = limit_state.name.startswith("key:")
            if is_own:
                full.add(limit_state.name)
            txn.put_back(row, PARKED if is_own else WAITING)
            return False
    for limit_state in applicable:
        limit_state.start(row.token, txn.now)
    txn.start(row)
    return True
