"""Celery's exceptions. Those that the SDK raises are other names of its classes."""

from typing import Any

from fastcore_client.errors import SerializationError, SoftTimeLimitError, UnavailableError

EncodeError = SerializationError
OperationalError = UnavailableError
SoftTimeLimitExceeded = SoftTimeLimitError


class CeleryError(Exception):
    """Base class of the adapter's own exceptions."""


class ImproperlyConfigured(CeleryError):
    """A setting or a task option is invalid, or has no equivalent."""


class TaskPredicate(CeleryError):
    """Base class of the exceptions that end a task without failing it."""


class Retry(TaskPredicate):
    """Raised by `Task.retry`. `exc` is the cause, and `when` the delay in seconds or the time of the next attempt."""

    def __init__(self, message: str | None = None, exc: BaseException | None = None, when: Any = None, **_: Any):
        text = message
        if not text:
            text = f"Retry in {when}s" if isinstance(when, int | float) else "Retry"
            if exc:
                text += f": {exc!r}"
        super().__init__(text)
        self.message = message
        self.exc = exc
        self.when = when


class Ignore(TaskPredicate):
    """Raise in a task to end it, and keep the state that `update_state` has set."""


class Reject(TaskPredicate):
    """Raise in a task to fail it without hooks. With `requeue` and the option `acks_late`, it runs again instead."""

    def __init__(self, reason: Any = None, requeue: bool = False):
        super().__init__(reason, requeue)
        self.reason = reason
        self.requeue = requeue


class TaskError(CeleryError):
    """Base class of the errors that concern one task."""


class MaxRetriesExceededError(TaskError):
    """`Task.retry` was called without an exception, and no retry is left."""


class NotRegistered(KeyError, TaskError):
    """No task has this name."""


class TimeoutError(TaskError):
    """A result was not ready in time."""


class TaskRevokedError(TaskError):
    """The task was revoked or has expired."""


class ChordError(TaskError):
    """A task did not run, because a member of the group before it has failed."""


class TimeLimitExceeded(Exception):
    """The task ran for longer than its `time_limit`."""


class WorkerLostError(Exception):
    """The task's process died on every delivery."""
