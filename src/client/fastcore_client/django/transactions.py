"""Ties enqueuing to Django's transactions."""

import contextlib
import functools
import logging
import threading
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from typing import get_args

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError

from fastcore_client._compat import django as internals
from fastcore_client._internal.operation import Operation, run
from fastcore_client.django.settings import EnqueueMode
from fastcore_client.errors import BulkEnqueueError, NotUniqueError, RejectedError, UnavailableError
from fastcore_client.job import Job

log = logging.getLogger("fastcore.tasks")

mode_override: ContextVar[EnqueueMode | None] = ContextVar("fastcore_client.django.mode", default=None)
_failures: ContextVar[list[Exception] | None] = ContextVar("fastcore_client.django.failures", default=None)
"""The errors of the deliveries that have failed during the current commit."""


@contextlib.contextmanager
def enqueue_mode(mode: EnqueueMode) -> Iterator[None]:
    """Replace FASTCORE_TASKS["ENQUEUE"] for the jobs that are enqueued in a `with` block.

    Raises ValueError unless `mode` is "on_commit", "transactional" or "immediate".
    """
    if mode not in get_args(EnqueueMode):
        raise ValueError(f"the enqueue mode must be one of {', '.join(get_args(EnqueueMode))}, not {mode!r}")
    token = mode_override.set(mode)
    try:
        yield
    finally:
        mode_override.reset(token)


def open_transactions(database: str) -> list[BaseDatabaseWrapper]:
    """Return this thread's connections that are inside an atomic block, other than the one that wraps a TestCase.

    Raises TransactionManagementError if autocommit is off for `database`, because Django does not report its commits.
    """
    found = []
    for connection in connections.all(initialized_only=True):
        if internals.will_commit(connection):
            if not internals.has_only_test_blocks(connection):
                found.append(connection)
        elif connection.alias == database and internals.is_autocommit_off(connection):
            raise TransactionManagementError(
                f"cannot enqueue on commit, because autocommit is off for the database {database!r}; use "
                "transaction.atomic() with autocommit, or enqueue_mode('immediate')"
            )
    return found


@functools.cache
def _defer_failures() -> None:
    """Make a commit raise the error of its first failed delivery, but only once all of its callbacks have run.

    Django discards the remaining on-commit callbacks when one raises.
    """

    @contextlib.contextmanager
    def raising_first_failure() -> Iterator[None]:
        failures: list[Exception] = []
        token = _failures.set(failures)
        try:
            yield
        finally:
            _failures.reset(token)
        if failures:
            raise failures[0]

    internals.wrap_commit_hooks(raising_first_failure)


class Uncommitted:
    """Jobs that wait for transactions to commit.

    Only the on-commit callbacks refer to this object strongly, so it disappears when a rollback discards them.

    Args:
        delivery: Sends the jobs after the last commit. None if they were inserted in the transaction.
        caller: The thread that enqueued the jobs, which is not the transaction's thread if it runs a coroutine.
    """

    def __init__(
        self,
        jobs: Sequence[Job],
        delivery: Operation[list[bool]] | None,
        transactions: Sequence[BaseDatabaseWrapper],
        caller: int,
    ):
        self.jobs = jobs
        self._delivery = delivery
        self._threads = caller, threading.get_ident()
        self._remaining = len(transactions)
        _defer_failures()
        for connection in transactions:
            connection.on_commit(self._on_commit)

    def blocks_caller(self) -> bool:
        """Return whether the calling thread has yet to commit."""
        return self._remaining > 0 and threading.get_ident() in self._threads

    def _on_commit(self) -> None:
        """Send the jobs if this is the last commit that they wait for."""
        self._remaining -= 1
        if self._remaining or self._delivery is None:
            return
        failures = _failures.get()
        if failures and any(isinstance(error, UnavailableError) for error in failures):
            # Otherwise, every job of the transaction would hold up the request for another full timeout.
            self._report(failures[0], "the broker is unavailable")
            return
        try:
            run(self._delivery)
        except Exception as error:  # In eager mode, it may be the task's own.
            reasons = error.errors.values() if isinstance(error, BulkEnqueueError) else [error]
            if all(isinstance(reason, NotUniqueError) for reason in reasons):  # An equivalent job exists already.
                log.info("%s not enqueued after the commit: %s", self._describe(), error)
                return
            if isinstance(error, RejectedError | UnavailableError):
                # The first argument is the error that the commit will raise.
                self._report(failures[0] if failures else error, error)
            if failures is None:  # A test has called the callback itself.
                raise
            failures.append(error)  # The commit raises the first of these once all of its callbacks have run.

    def _report(self, raised: Exception, reason: Exception | str) -> None:
        """Log that the jobs were not enqueued, and name them in the exception that the commit will raise."""
        cause = reason if isinstance(reason, Exception) else None
        log.error("%s not enqueued after the commit: %s", self._describe(), reason, exc_info=cause)
        raised.add_note(f"The transaction has committed, but {self._describe()} not enqueued.")

    def _describe(self) -> str:
        first = self.jobs[0]
        others = len(self.jobs) - 1
        if others:
            return f"{first.jobtype} {first.jid} and {others} more jobs were"
        return f"{first.jobtype} {first.jid} was"
