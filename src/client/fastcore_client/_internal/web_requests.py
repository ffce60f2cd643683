"""Marks jobs and exceptions with the X-Request-ID of the web request that caused them.

Flask has a global for its request. The Django integration and `RequestIdMiddleware` set `active_id` instead.
"""

import re
import sys
from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from typing import Any

from fastcore_client._shared.request_id import FIELD, NOTE_PREFIX, PATTERN
from fastcore_client.context import running
from fastcore_client.job import Job

active_id: ContextVar[str | None] = ContextVar("fastcore_request_id", default=None)

_is_valid = re.compile(PATTERN).fullmatch


def id_in_environ(environ: Mapping[str, Any]) -> str | None:
    """Return the ID of a WSGI request, if it has a valid one."""
    return _checked(environ.get("HTTP_X_REQUEST_ID"))


def id_in_scope(scope: Mapping[str, Any]) -> str | None:
    """Return the ID of an ASGI request, if it has a valid one."""
    for name, value in scope.get("headers", ()):
        if name == b"x-request-id":
            return _checked(value.decode("latin-1"))
    return None


def current_id() -> str | None:
    """Return the ID of the request that has started the running job, or else of the one that is being handled."""
    if (context := running()) is not None:
        return _checked(context.job.custom.get(FIELD))
    flask: Any = sys.modules.get("flask")
    # Another thread may still be importing Flask.
    if flask is not None and getattr(flask, "request", None):
        return id_in_environ(flask.request.environ)
    return active_id.get()


def mark_jobs(jobs: Iterable[Job], request_id: str) -> None:
    """Add the ID to each job, unless it has a field of that name."""
    for job in jobs:
        # The field comes first, because the broker's history keeps only the start of a large `custom`.
        job.custom = {FIELD: request_id} | job.custom


def mark_exception(error: BaseException | None, request_id: str | None) -> None:
    """Add the ID to the exception as a note, so that it appears in the traceback whatever the log format is."""
    if error is None or request_id is None:
        return
    # An instance may be raised by many requests. Unlike `add_note`, this also works for a frozen dataclass.
    notes = [note for note in getattr(error, "__notes__", ()) if not str(note).startswith(NOTE_PREFIX)]
    vars(error)["__notes__"] = [*notes, NOTE_PREFIX + request_id]


def watch_flask() -> None:
    """Mark the exceptions that Flask is about to log, if the program has imported Flask."""
    signal = getattr(sys.modules.get("flask"), "got_request_exception", None)
    if hasattr(signal, "receivers"):  # Before Flask 2.3, signals are stubs unless blinker is installed.
        signal.connect(_on_flask_exception)  # type: ignore[union-attr]


def _on_flask_exception(sender: object, exception: BaseException, **_: object) -> None:
    mark_exception(exception, current_id())


def _checked(value: object) -> str | None:
    return value if isinstance(value, str) and _is_valid(value) else None
