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

_OWN_MODULES = "fastcore_client."
_open_brokers: weakref.WeakSet[object] = weakref.WeakSet()


def on_commit(connection: Any, callback: Callable[[], None]) -> None:
    """Call `callback` after the commit of a Django connection, or now if only the test's transaction is open."""
    from fastcore_client._compat.django import has_only_test_blocks

    if has_only_test_blocks(connection):
        callback()
    else:
        connection.on_commit(callback)


def observe_atomic_blocks(broker: object) -> None:
    """Observe the ends of atomic blocks while `broker` is open. This has no effect outside a test's block."""
    if "django.db.transaction" in sys.modules:
        _install_observer()
        _open_brokers.add(broker)


def stop_observing(broker: object) -> None:
    _open_brokers.discard(broker)


@functools.cache
def _install_observer() -> None:
    """Make the SDK's own on-commit callbacks run when an outermost atomic block inside a test's block succeeds."""
    from fastcore_client._compat.django import observe_blocks_in_tests, take_commit_hooks

    def run_own_callbacks(connection: Any, is_committed: bool) -> None:
        callbacks = take_commit_hooks(connection, _is_own) if _open_brokers else []
        if is_committed:
            # The stack calls the callbacks in their original order, and calls all of them even if one raises.
            with contextlib.ExitStack() as stack:
                for callback in reversed(callbacks):
                    stack.callback(callback)

    observe_blocks_in_tests(run_own_callbacks)


def _is_own(callback: Callable[[], None]) -> bool:
    return (getattr(callback, "__module__", None) or "").startswith(_OWN_MODULES)
