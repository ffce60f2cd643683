"""Commits transactions and handles their effects: batch callbacks, freed limit capacity and worker wake-ups."""

import contextlib
import threading
from collections.abc import Callable, Iterable
from functools import partial
from typing import TypeVar
from weakref import WeakValueDictionary

import msgspec

from fastcore_client._shared.retry_backoff import Random
from fastcore_services.tasks.core.callbacks import encode_callback
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.unreadable import build_callback
from fastcore_services.tasks.store.counters import QueueCounters
from fastcore_services.tasks.store.history import JobHistory
from fastcore_services.tasks.store.interface import RejectedError, StoreRules, StoreUnavailableError
from fastcore_services.tasks.store.postgres.changes import ChangeWriter, Outcome
from fastcore_services.tasks.store.postgres.history import HistoryTable
from fastcore_services.tasks.store.postgres.ids import JobIds
from fastcore_services.tasks.store.postgres.job_counts import JobCounts
from fastcore_services.tasks.store.postgres.lanes import Lanes
from fastcore_services.tasks.store.postgres.limits import Limits
from fastcore_services.tasks.store.postgres.pool import ConflictError, ConnectionPool, Row
from fastcore_services.tasks.store.postgres.transaction import Transaction
from fastcore_services.tasks.store.postgres.workflows import WorkflowRecords
from fastcore_services.tasks.store.workflow_changes import WorkflowChanges

GROUP_COLUMNS = "record, total, ended, done, committed, complete_state, success_state"

T = TypeVar("T")

_decode_group = msgspec.msgpack.Decoder(Group).decode


def decode_group(row: Row) -> Group:
    """Convert a database row with the columns GROUP_COLUMNS to a `Group`, which represents a batch of jobs."""
    group = _decode_group(row[0])
    _, group.total, group.ended, group.done, group.committed, group.complete_state, group.success_state = row
    return group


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
        self._changes = ChangeWriter(db)
        self.ids = JobIds(db)
        self.counters = QueueCounters()
        self.history_table = HistoryTable(db, rules.history_max)
        self.history = JobHistory(self.history_table, rules.history_max)
        self._workflow_locks: WeakValueDictionary[str, threading.Lock] = WeakValueDictionary()
        """Serializes this broker's changes to each workflow, so that they conflict only with those of other brokers."""
        self.ended: set[str] = set()
        """Ids of the jobs that have ended and the batches that have failed. The server wakes their waiting clients."""

    def begin(self, now: int) -> Transaction:
        return Transaction(self._lanes, self._rules, now, self._rng, self.ids)

    def commit(self, txn: Transaction, closed: str = "") -> Outcome:
        """Commit a transaction atomically. If `closed` is a batch id, also close that batch to new jobs.

        Raises:
            ConflictError: The affected rows were modified concurrently. The caller must reread them and retry.
        """
        if txn.step_events or txn.scheduled_workflows or txn.committed_workflows:
            ids = {event.job.workflow for event in txn.step_events}
            outcome, _ = self._commit_workflows(txn, ids, partial(_create_workflows, txn))
            return outcome
        return self._commit(txn, closed)

    def _commit(self, txn: Transaction, closed: str = "") -> Outcome:
        """Commit `txn`, together with the callbacks of the batches that it completes.

        `closed` is the id of a batch that the transaction closes, if any. Raises ConflictError unless every conflict is
        one that another attempt can resolve: a batch's, or that of a callback's id.
        """
        finishing_batches = {closed} if closed else set[str]()
        while True:
            extended = self._with_callbacks(txn, finishing_batches, closed) if finishing_batches else txn
            try:
                outcome = self._changes.apply(extended.change)
                break
            except ConflictError as conflict:
                conflicting_batches = {
                    name.removeprefix("group ") for name in conflict.names if name.startswith("group ")
                }
                # The callbacks are the pushes that `_with_callbacks` has appended.
                callback_names = {push.jid for push in extended.change.pushes[len(txn.change.pushes) :]}
                # The name "id JID" means that a step's id is in use. The next attempt looks up what holds it.
                self.ids.suspected.update(jid for jid in extended.change.steps if f"id {jid}" in conflict.names)
                # A conflict can name a callback in either form. Any name that is neither a callback nor a batch is a
                # conflict that only the caller can resolve.
                callback_names |= {f"id {jid}" for jid in callback_names}
                resolvable_count = len(conflicting_batches) + len(callback_names & conflict.names)
                if resolvable_count < len(conflict.names):
                    raise
                # The transaction may end the last job of each such batch. A batch's callback job must be
                # enqueued in the transaction that completes the batch, so add the callbacks on the next attempt.
                finishing_batches |= conflicting_batches
        self._after_commit(extended, outcome)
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
        self._lanes.expect(txn.awaited)
        if txn.awaited or txn.ended:
            self._notify(txn.awaited, txn.ended)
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
                    exclusive, _ = txn.change.names()
                    has_own_rows_conflict = not conflict.names.isdisjoint(exclusive)
                    if has_own_rows_conflict:
                        raise
                else:
                    backlogged = [id for id, run in changes.runs.items() if run.workflow.backlog]
                    return outcome, result, backlogged

    # --- groups ---

    def group(self, bid: str) -> Group | None:
        rows = self._db.run("SELECT " + GROUP_COLUMNS + " FROM fastcore.groups WHERE bid = %s", (bid,))  # noqa: S608
        return decode_group(rows[0]) if rows else None

    def _with_callbacks(self, txn: Transaction, groups: set[str], closed: str) -> Transaction:
        """Return a copy of `txn` that also enqueues the callback jobs of the batches that `txn` completes.

        `groups` has the ids of the batches to check. `closed` is the id of a batch being closed to new jobs, or "".
        """
        extended = txn.copy()
        for bid in groups:
            group = self.group(bid)
            if group is None:
                raise RejectedError("ERR", f"no such batch: {bid}")
            # The commit fails unless the batch's row still has these values, so each callback is enqueued once.
            expected = [str(number) for number in (group.total, group.ended, group.done)]
            expected += [group.complete_state, group.success_state]
            # Apply the transaction to this copy of the batch, to see which callbacks it makes due.
            group.committed = group.committed or bid == closed
            group.total += sum(member["bid"] == bid for member in txn.change.members)
            for count in txn.change.counts:
                if count["bid"] == bid:
                    group.ended += count["ended"]
                    group.done += count["done"]
            # `callbacks` also marks them as enqueued in `group`, which changes the two states below.
            for text in group.callbacks():
                callback = encode_callback(text, self._collect_results(group, txn))
                extended.enqueue_step(build_callback(callback, txn.now))
            states = {"complete": group.complete_state, "success": group.success_state}
            extended.change.closed_batches.append({"bid": bid, "expected": expected, **states})
        return extended

    def _collect_results(self, group: Group, txn: Transaction) -> bytes:
        """Return the results of a batch's jobs as a JSON array, in the order in which the jobs were enqueued."""
        if not group.collects_results:
            return b"null"
        results: dict[int, str] = dict(
            self._db.run("SELECT member, result FROM fastcore.results WHERE bid = %s", (group.bid,))
        )
        # This transaction's own results are not in the database yet.
        results |= {entry["member"]: entry["result"] for entry in txn.change.results if entry["bid"] == group.bid}
        return f"[{','.join(results[member] for member in sorted(results))}]".encode()
