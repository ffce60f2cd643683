"""Reporting of failed jobs to Sentry. The SDK is used only if the application has already imported it.

Since version 3, it no longer turns logged errors into events by default, so exceptions are captured explicitly. Where
it does, its own deduplication drops the second event.
"""

import contextlib
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Any

from fastcore_client.received_job import ReceivedJob

FLUSH_SECONDS = 5.0

_NULL_CONTEXT: AbstractContextManager[None] = contextlib.nullcontext()


def job_scope(job: ReceivedJob) -> AbstractContextManager[None]:
    """Return a context manager that keeps a job's tags and breadcrumbs apart from those of other jobs."""
    sdk: Any = sys.modules.get("sentry_sdk")
    if sdk is None or not hasattr(sdk, "isolation_scope"):
        return _NULL_CONTEXT
    return _isolate(sdk, job)


@contextlib.contextmanager
def _isolate(sdk: Any, job: ReceivedJob) -> Iterator[None]:
    with sdk.isolation_scope() as scope:
        scope.clear_breadcrumbs()
        scope.set_tag("task", job.jobtype)
        scope.set_context("job", {"id": job.jid, "queue": job.queue, "attempt": job.attempt})
        yield


def capture(error: BaseException) -> None:
    """Send an exception to Sentry in the background. Call this before the exception is logged."""
    sdk: Any = sys.modules.get("sentry_sdk")
    if sdk is not None:
        sdk.capture_exception(error)


def capture_crash(errtype: str, message: str, jid: str | None, jobtype: str | None, stderr: str) -> None:
    """Send the death of another process to Sentry in the background. `jid` and `jobtype` name the job at fault."""
    sdk: Any = sys.modules.get("sentry_sdk")
    if sdk is not None:
        event: dict[str, Any] = {
            "level": "error",
            "exception": {"values": [{"type": errtype, "value": message}]},
            "fingerprint": [errtype, jobtype or ""],  # The message differs each time.
            "extra": {"stderr": stderr},
        }
        if jid:
            event["tags"] = {"task": jobtype}
            event["contexts"] = {"job": {"id": jid}}
        sdk.capture_event(event)


def flush() -> None:
    """Wait for at most FLUSH_SECONDS until the captured events have been sent."""
    sdk: Any = sys.modules.get("sentry_sdk")
    if sdk is not None:
        sdk.flush(timeout=FLUSH_SECONDS)
