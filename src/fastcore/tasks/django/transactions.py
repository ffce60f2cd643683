"""Ties enqueuing to Django's transactions."""

import contextlib
import logging
import threading
import time
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from typing import get_args

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError

from fastcore.tasks._internal.operation import Operation, run
from fastcore.tasks.django.settings import EnqueueMode
from fastcore.tasks.errors import NotUniqueError, RejectedError, UnavailableError
from fastcore.tasks.job import Job

log = logging.getLogger("fastcore.tasks")

mode_override: ContextVar[EnqueueMode | None] = ContextVar("fastcore.tasks.django.mode", default=None)
_outage = threading.local()
"""`noticed` is the time at which this thread last gave up on the broker after a commit."""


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
        if connection.in_atomic_block and connection.commit_on_exit:
            if not all(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks):
                found.append(connection)
        elif connection.alias == database and connection.connection is not None and not connection.autocommit:
            raise TransactionManagementError(
                f"cannot enqueue on commit, because autocommit is off for the database {database!r}; use "
                "transaction.atomic() with autocommit, or enqueue_mode('immediate')"
            )
    return found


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
        self.jobs, self._delivery = jobs, delivery
        self._threads = caller, threading.get_ident()
        self._created = time.monotonic()
        self._remaining = len(transactions)
        for connection in transactions:
            connection.on_commit(self._on_commit)

    def blocks_caller(self) -> bool:
        """Return whether the calling thread has yet to commit."""
        return self._remaining > 0 and threading.get_ident() in self._threads

    def _on_commit(self) -> None:
        """Send the jobs. Errors are logged, because raising one would discard the remaining on-commit callbacks."""
        self._remaining -= 1
        if self._remaining or self._delivery is None:
            return
        if getattr(_outage, "noticed", 0.0) > self._created:
            # Otherwise, every job of the transaction would hold up the request for another full timeout.
            log.error("%s not enqueued after the commit, because the broker is unavailable", self._describe())
            return
        try:
            run(self._delivery)
        except NotUniqueError as error:
            log.info("%s not enqueued after the commit: %s", self._describe(), error)
        except (RejectedError, UnavailableError) as error:
            if isinstance(error, UnavailableError):
                _outage.noticed = time.monotonic()
            log.exception("%s not enqueued after the commit: %s", self._describe(), error)

    def _describe(self) -> str:
        others = f"and {len(self.jobs) - 1} more jobs were" if len(self.jobs) > 1 else "was"
        return f"{self.jobs[0].jobtype} {self.jobs[0].jid} {others}"
