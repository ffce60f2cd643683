"""Uses of SQLAlchemy's internals. Each function raises ImportError if the installed version lacks what it needs."""

from collections.abc import Awaitable, Callable
from typing import Any

import sqlalchemy
from sqlalchemy import util


def _find(owner: object, name: str) -> Any:
    try:
        return getattr(owner, name)
    except AttributeError as error:
        raise ImportError(f"SQLAlchemy {sqlalchemy.__version__} is not supported: {error}") from None


def after_commit(connection: Any, on_end: Callable[[bool], None]) -> None:
    """Call `on_end(has_succeeded)` after each commit of a Connection. The public "commit" event comes before it."""
    commit = _find(connection, "_commit_impl")

    def commit_and_report() -> None:
        has_succeeded = False
        try:
            commit()
            has_succeeded = True
        finally:
            on_end(has_succeeded)

    connection._commit_impl = commit_and_report


def coroutine_bridge() -> Callable[[Awaitable[Any]], Any] | None:
    """Return a function that awaits from synchronous code, or None unless that code runs on behalf of a coroutine."""
    concurrency = _find(util, "concurrency")
    return _find(concurrency, "await_only") if _find(concurrency, "in_greenlet")() else None
