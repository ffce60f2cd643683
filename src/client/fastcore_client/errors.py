"""Exceptions of the task SDK."""

from fastcore_client._internal.pickling import reduce_exception


class TasksError(Exception):
    """Base class for broker errors and job failures."""


class UnavailableError(TasksError):
    """No broker responded within the timeout.

    The request may still have been executed. To retry an enqueue without creating a duplicate, give the job an `id`.
    """


class RejectedError(TasksError):
    """The broker rejected a command.

    `code` gives the reason, such as NOTUNIQUE (an equivalent job exists), FULL (a capacity limit was reached), STALE
    (the worker no longer holds the job's lease) or ERR (a generic error).
    """

    code = "ERR"

    @staticmethod
    def from_reply(text: str) -> "RejectedError":
        """Create the matching exception from an error reply of the form `CODE message`."""
        code, _, reason = text.partition(" ")
        if not code.isupper():
            code = "ERR"
            reason = text
        kinds = {"NOTUNIQUE": NotUniqueError, "IDINUSE": IdInUseError, "TOOLARGE": TooLargeError}
        error = kinds.get(code, RejectedError)(reason or code)
        error.code = code
        return error


class NotUniqueError(RejectedError):
    """A job was rejected because its `unique_for` option forbids duplicates.

    An earlier job of the task, with the same arguments or `unique_key`, still holds the uniqueness lock.
    """


class IdInUseError(RejectedError):
    """A job cannot be enqueued because another job has the same id.

    This is raised if the other job has failed permanently and is still stored, if a running job enqueues its own id, or
    if a workflow or one of its steps reuses the id of a job. A workflow's handle raises it if a job has taken its id.
    """

    code = "IDINUSE"


class TooLargeError(RejectedError):
    """A job, schedule or result exceeds a size limit of the broker. The message names the limit and its setting."""

    code = "TOOLARGE"


class AuthenticationError(RejectedError):
    """The broker's password is missing or wrong."""


class BulkEnqueueError(RejectedError):
    """The broker rejected some jobs of a bulk enqueue. The others were enqueued."""

    def __init__(self, errors: dict[str, RejectedError], total: int):
        first = next(iter(errors.values()))
        super().__init__(
            f"{len(errors)} of {total} jobs were rejected and the others were enqueued; first error: {first}"
        )
        self.errors = errors
        """The error for each rejected job, by job id."""
        self.code = first.code

    __reduce__ = reduce_exception


class JobFailedError(TasksError):
    """A job has no result because it failed permanently, was cancelled, or is unknown to the broker.

    Attributes:
        state: "dead", "cancelled" or "unknown".
        errtype: Name of the exception that the task raised, if any.
        message: The error message.
        backtrace: Lines of the task's traceback.
    """

    def __init__(self, state: str, errtype: str, message: str, backtrace: list[str]):
        super().__init__(f"{errtype}: {message}" if errtype else message)
        self.state = state
        self.errtype = errtype
        self.message = message
        self.backtrace = backtrace

    __reduce__ = reduce_exception


class SerializationError(TypeError):
    """An argument or result cannot be serialized, or does not match its annotation in a `strict` task."""


class StepError(Exception):
    """A step of `Context.step` is invalid, or its result cannot be stored. The job fails without further retries."""


class SoftTimeLimitError(Exception):
    """Raised inside a task when its `timeout` expires.

    The task then has the worker's `--cleanup-timeout` to clean up before its process is killed. An `async def` task is
    cancelled instead.
    """

    def __init__(self, message: object = "the job exceeded its timeout") -> None:
        super().__init__(message)

    __reduce__ = reduce_exception


class JobCancelled(BaseException):
    """Raised inside a task that is still running a few seconds after its job was cancelled.

    Like KeyboardInterrupt, it is not caught by `except Exception`. The task then has the worker's `--cleanup-timeout`
    to clean up before its process is killed. An `async def` task is cancelled instead.
    """


class WorkerShutdown(BaseException):
    """Raised inside a task shortly before the worker's `--grace` ends. The job is requeued without using up a retry.

    Like KeyboardInterrupt, it is not caught by `except Exception`. An `async def` task is cancelled instead. A task
    that sees `current().stopping` may raise it itself.
    """
