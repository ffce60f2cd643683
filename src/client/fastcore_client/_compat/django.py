"""Uses of Django's internals. Each function raises ImportError if the installed version lacks what it needs."""

import functools
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

import django
from django.db import transaction
from django.db.backends.base.base import BaseDatabaseWrapper


def _find(owner: object, name: str) -> Any:
    try:
        return getattr(owner, name)
    except AttributeError as error:
        raise ImportError(f"Django {django.__version__} is not supported: {error}") from None


# --- transactions ---


def in_atomic_block(connection: Any) -> bool:
    return bool(_find(connection, "in_atomic_block"))


def will_commit(connection: Any) -> bool:
    """Return whether the connection is in an atomic block whose outermost level ends the transaction."""
    return in_atomic_block(connection) and bool(_find(connection, "commit_on_exit"))


def is_autocommit_off(connection: Any) -> bool:
    """Return whether an open connection has autocommit off. The public `get_autocommit` would open a closed one."""
    return _find(connection, "connection") is not None and not _find(connection, "autocommit")


def has_only_test_blocks(connection: Any) -> bool:
    """Return whether the connection is in an atomic block, but only in those that wrap a TestCase."""
    blocks = _find(connection, "atomic_blocks")
    return bool(blocks) and all(_find(block, "_from_testcase") for block in blocks)


def wrap_commit_hooks(around: Callable[[], AbstractContextManager[None]]) -> None:
    """Run the on-commit callbacks of every later commit inside `around()`. Django has no hook after the last one."""
    run_hooks = _find(BaseDatabaseWrapper, "run_and_clear_commit_hooks")

    @functools.wraps(run_hooks)
    def run_wrapped(self: BaseDatabaseWrapper) -> None:
        with around():
            run_hooks(self)

    BaseDatabaseWrapper.run_and_clear_commit_hooks = run_wrapped  # type: ignore[method-assign]


def observe_blocks_in_tests(on_end: Callable[[Any, bool], None]) -> None:
    """Call `on_end(connection, has_succeeded)` after each outermost atomic block inside those that wrap a TestCase.

    Django sends no signal when an atomic block ends, and a block need not have a savepoint.
    """
    atomic = _find(transaction, "Atomic")
    leave = atomic.__exit__

    @functools.wraps(leave)
    def leave_and_report(self: Any, kind: object, *error: object) -> None:
        leave(self, kind, *error)
        connection = transaction.get_connection(_find(self, "using"))
        if not _find(self, "_from_testcase") and has_only_test_blocks(connection):
            # `kind` is the class of the exception that has ended the block, if any.
            has_succeeded = kind is None and not transaction.get_rollback(self.using)
            on_end(connection, has_succeeded)

    atomic.__exit__ = leave_and_report


def take_commit_hooks(connection: Any, is_wanted: Callable[[Callable[[], None]], bool]) -> list[Callable[[], None]]:
    """Return the pending on-commit callbacks that `is_wanted` selects, and keep Django from calling them."""
    taken = []
    hooks = _find(connection, "run_on_commit")
    for index, (savepoints, callback, *others) in enumerate(hooks):
        if is_wanted(callback):
            taken.append(callback)
            # Leave an entry, because `captureOnCommitCallbacks` finds callbacks by position, and tests count them.
            hooks[index] = (savepoints, _already_taken, *others)
    return taken


def _already_taken() -> None:
    """Stand in for a callback that `take_commit_hooks` has returned."""


# --- connections ---


def enable_health_checks(connection: Any) -> None:
    """Apply CONN_HEALTH_CHECKS to a connection, or its pool, that was opened before the setting changed."""
    _find(connection, "health_check_enabled")
    connection.health_check_enabled = True
    if connection.settings_dict["OPTIONS"].get("pool") and hasattr(connection, "close_pool"):
        connection.close()
        connection.close_pool()


def close_if_obsolete(connection: Any) -> None:
    """Close a broken or expired connection. The public `close_old_connections` stops at the first one that fails."""
    _find(connection, "close_if_unusable_or_obsolete")()


# --- the Tasks API ---


def set_return_value(result: Any, value: object) -> None:
    """Set the return value of a TaskResult, which is frozen and has no argument for it."""
    _find(result, "_return_value")
    object.__setattr__(result, "_return_value", value)
