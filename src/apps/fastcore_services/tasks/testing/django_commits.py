"""Makes enqueuing on commit work inside the transaction in which Django wraps a test, and which never commits.

The end of the outermost atomic block inside the test's own counts as the commit. The application's other on-commit
callbacks keep Django's behaviour: they run only under `captureOnCommitCallbacks`.
"""

import contextlib
import functools
import sys
import weakref
from collections.abc import Callable
from typing import Any

_OWN_MODULES = ("fastcore.tasks.", "fastcore_services.tasks.")
_open_brokers: weakref.WeakSet[object] = weakref.WeakSet()


def on_commit(connection: Any, callback: Callable[[], None]) -> None:
    """Call `callback` after the commit of a Django connection, or now if only the test's transaction is open."""
    if _has_only_test_blocks(connection):
        callback()
    else:
        connection.on_commit(callback)


def observe_atomic_blocks(broker: object) -> None:
    """Observe the ends of atomic blocks while `broker` is open. This has no effect outside a test's block."""
    if "django.db.transaction" in sys.modules:
        _wrap_atomic()
        _open_brokers.add(broker)


def stop_observing(broker: object) -> None:
    _open_brokers.discard(broker)


@functools.cache
def _wrap_atomic() -> None:
    # Django sends no signal when an atomic block ends, and a block need not have a savepoint.
    transaction = sys.modules["django.db.transaction"]
    leave = transaction.Atomic.__exit__

    @functools.wraps(leave)
    def leave_and_enqueue(self: Any, kind: object, *error: object) -> None:
        leave(self, kind, *error)
        connection = transaction.get_connection(self.using)
        if _open_brokers and not self._from_testcase and _has_only_test_blocks(connection):
            _run_own_callbacks(connection, is_committed=kind is None and not connection.needs_rollback)

    transaction.Atomic.__exit__ = leave_and_enqueue


def _has_only_test_blocks(connection: Any) -> bool:
    return bool(connection.atomic_blocks) and all(block._from_testcase for block in connection.atomic_blocks)


def _run_own_callbacks(connection: Any, is_committed: bool) -> None:
    callbacks = []
    for index, (savepoints, callback, *others) in enumerate(connection.run_on_commit):
        if callback is not _already_run and (getattr(callback, "__module__", None) or "").startswith(_OWN_MODULES):
            callbacks.append(callback)
            # Leave an entry, because `captureOnCommitCallbacks` finds callbacks by position, and tests count them.
            connection.run_on_commit[index] = (savepoints, _already_run, *others)
    if is_committed:
        with contextlib.ExitStack() as stack:
            for callback in reversed(callbacks):
                stack.callback(callback)


def _already_run() -> None:
    """Stand in for a callback that has enqueued its jobs."""
