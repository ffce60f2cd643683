"""Commits transactions and handles their effects: workflow steps, freed limit capacity and worker wake-ups."""

import contextlib
import threading
from collections.abc import Callable, Iterable
from functools import partial
from typing import TypeVar
from weakref import WeakValueDictionary

from fastcore_client._shared.retry_backoff import Random
from fastcore_services.tasks.store.counters import QueueCounters
from fastcore_services.tasks.store.history import JobHistory
from fastcore_services.tasks.store.interface import StoreRules, StoreUnavailableError
from fastcore_services.tasks.store.postgres.changes import ChangeWriter, Outcome
from fastcore_services.tasks.store.postgres.history import HistoryTable
from fastcore_services.tasks.store.postgres.ids import JobIds
from fastcore_services.tasks.store.postgres.job_counts import JobCounts
from fastcore_services.tasks.store.postgres.lanes import Lanes
from fastcore_services.tasks.store.postgres.limits import Limits
from fastcore_services.tasks.store.postgres.pool import ConflictError, ConnectionPool
from fastcore_services.tasks.store.postgres.transaction import Transaction
from fastcore_services.tasks.store.postgres.workflows import WorkflowRecords
from fastcore_services.tasks.store.workflow_changes import WorkflowChanges

T = TypeVar("T")


def _create_workflows(txn: Transaction, changes: WorkflowChanges) -> None:
    for plan in txn.scheduled_workflows:
        changes.accept(plan)  # As with a job, the run is skipped if it is not unique.
    for plan in txn.committed_workflows:
        changes.accept_committed(plan)


class Committer:
    """Commits changes to jobs, and then wakes the workers and clients that wait for those jobs."""

    def __init__(
        self,
        db: ConnectionPool,
        lanes: Lanes,
        limits: Limits,
        job_counts: JobCounts,
        rules: StoreRules,
        rng: Random,
        notify: Callable[[list[tuple[int, int]], list[str]], None],
    ):
        """Create a committer that calls `notify(new_jobs, ended_ids)` after commits, to wake blocked clients.

        `new_jobs` holds (lane id, due time) pairs, where a lane is one queue and priority.
        """
        self._db = db
        self._lanes = lanes
        self._limits = limits
        self._job_counts = job_counts
        self._rules = rules
        self._rng = rng
        self._notify = notify
        self.changes = ChangeWriter(db)
        self.ids = JobIds(db)
        self.counters = QueueCounters()
        self.history_table = HistoryTable(db, rules.history_max)
        self.history = JobHistory(self.history_table, rules.history_max)
        self._workflow_locks: WeakValueDictionary[str, threading.Lock] = WeakValueDictionary()
        """Serializes this broker's changes to each workflow, so that they conflict only with those of other brokers."""
        self.ended: set[str] = set()
        """Ids of the jobs and workflows that have ended. The server wakes their waiting clients."""

    def begin(self, now: int) -> Transaction:
        return Transaction(self._lanes, self._rules, now, self._rng, self.ids)

    def commit(self, txn: Transaction) -> Outcome:
        """Commit a transaction atomically.

        Raises:
            ConflictError: The affected rows were modified concurrently. The caller must reread them and retry.
        """
        if txn.step_events or txn.scheduled_workflows or txn.committed_workflows:
            ids = {event.job.workflow for event in txn.step_events}
            outcome, _ = self._commit_workflows(txn, ids, partial(_create_workflows, txn))
            return outcome
        return self._commit(txn)

    def _commit(self, txn: Transaction) -> Outcome:
        try:
            outcome = self.changes.apply(txn.change)
        except ConflictError as conflict:
            # The name "id JID" means that a step's id is in use. The next attempt looks up what holds it.
            self.ids.suspected.update(jid for jid in txn.change.required if f"id {jid}" in conflict.names)
            raise
        self._after_commit(txn, outcome)
        return outcome

    def try_commit(self, txn: Transaction) -> bool:
        """Commit a transaction and return True, or return False if its rows were modified concurrently."""
        try:
            self.commit(txn)
        except ConflictError:
            return False
        return True

    def _after_commit(self, txn: Transaction, outcome: Outcome) -> None:
        """Update this broker's counters and caches with a committed transaction, and wake those that wait for it."""
        refused_count = sum(push.jid in outcome.refused for push in txn.change.pushes) if outcome.refused else 0
        self._job_counts.total += len(txn.change.pushes) - refused_count - len(txn.change.ends)
        self.ended.update(txn.ended)
        self.counters.record(txn.attempts, txn.now)
        self.history.add(txn.endings, txn.now)
        awaited = [] if outcome.is_handed_over else txn.awaited
        self._lanes.expect(awaited)
        if awaited or txn.ended:
            self._notify(awaited, txn.ended)
        self.reopen(txn.reopened.union(outcome.limits), txn.now)

    def reopen(self, limits: Iterable[str], now: int) -> None:
        """Requeue the blocked jobs that the named rate or concurrency limits now allow, and wake waiting workers."""
        if limits := frozenset(limits):
            self._notify(self._limits.reopen(limits, now), [])

    # --- workflows ---

    def change_workflow(self, id: str, now: int, change: Callable[[WorkflowChanges], T]) -> T:
        """Apply `change` in a transaction of its own, retrying after conflicts, and return its result."""
        return self._commit_workflows(self.begin(now), {id}, change)[1]

    def _commit_workflows(
        self, txn: Transaction, ids: set[str], change: Callable[[WorkflowChanges], T]
    ) -> tuple[Outcome, T]:
        """Commit `txn` with its effects on the workflows `ids`, and then work off their backlogs."""
        outcome, result, backlogged = self._commit_workflows_once(txn, ids, change)
        # The change is committed, so a failure must not be reported. Maintenance continues with the backlog later.
        with contextlib.suppress(StoreUnavailableError):
            while backlogged:
                id = backlogged.pop()
                maintain = partial(WorkflowChanges.maintain, id=id)
                _, _, still_backlogged = self._commit_workflows_once(self.begin(txn.now), {id}, maintain)
                backlogged += still_backlogged
        return outcome, result

    def _commit_workflows_once(
        self, txn: Transaction, ids: set[str], change: Callable[[WorkflowChanges], T]
    ) -> tuple[Outcome, T, list[str]]:
        """Commit `txn` together with `change` to the workflows `ids`, and repeat that if they conflict.

        Returns the outcome, the result of `change`, and the ids of the workflows that have a backlog. A conflict on the
        rows of `txn` itself is raised, because only the caller can read those again.
        """
        with contextlib.ExitStack() as locks:
            # Locking in sorted order prevents a deadlock between transactions that share several workflows.
            ordered_locks = [self._workflow_locks.setdefault(id, threading.Lock()) for id in sorted(ids)]
            for lock in ordered_locks:
                locks.enter_context(lock)
            while True:
                extended = txn.copy()  # Each attempt adds the workflows' changes to a fresh copy.
                records = WorkflowRecords(self._db)
                changes = WorkflowChanges(records, extended, self._rules, txn.now)
                try:
                    result = change(changes)
                    changes.finish()
                    records.write(extended.change, changes)
                    for run in changes.runs.values():
                        extended.ended += run.ended
                    outcome = self._commit(extended)
                except ConflictError as conflict:
                    has_own_rows_conflict = not conflict.names.isdisjoint(txn.change.names())
                    if has_own_rows_conflict:
                        raise
                else:
                    backlogged = [id for id, run in changes.runs.items() if run.workflow.backlog]
                    return outcome, result, backlogged
