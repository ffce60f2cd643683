"""What can go wrong between a program and its broker."""

__all__ = ["IdInUse", "JobFailed", "ManyRefused", "NotUnique", "Refused", "TasksError", "Unavailable", "WrongPassword"]


class TasksError(Exception):
    """Everything below."""


class Unavailable(TasksError):
    """No answer from the broker in the time a call may take. What was asked may have been done: who enqueues again, and
    does not want it twice, gives the job an `id`."""


class Refused(TasksError):
    """The broker's answer was no. `code` is its first word: NOTUNIQUE, FULL, STALE, ERR."""

    code = "ERR"

    @staticmethod
    def of(text: str) -> "Refused":
        """From an answer, as `FULL there are ...`."""
        code, _, reason = text.partition(" ")
        if not code.isupper():
            code, reason = "ERR", text
        made = {"NOTUNIQUE": NotUnique, "IDINUSE": IdInUse}.get(code, Refused)(reason or code)
        made.code = code
        return made


class NotUnique(Refused):
    """A job like it is there, or was within its `unique_for`."""


class IdInUse(Refused):
    """The id belongs to a dead job, to the job that is enqueuing it, or to a job outside the chord."""

    code = "IDINUSE"


class WrongPassword(Refused):
    """Or none, where one is wanted."""


class ManyRefused(Refused):
    """Of several jobs sent together some were refused. The others are in their queues."""

    def __init__(self, errors: dict[str, Refused], total: int):
        first = next(iter(errors.values()))
        super().__init__(f"{len(errors)} of {total} jobs were refused, the others were taken; the first: {first}")
        self.errors = errors
        """By the job's id."""
        self.code = first.code


class JobFailed(TasksError):
    """The job whose result was asked for is dead or cancelled, or nothing is known of it."""

    def __init__(self, state: str, errtype: str, message: str, backtrace: list[str]):
        super().__init__(f"{errtype}: {message}" if errtype else message)
        self.state, self.errtype, self.message, self.backtrace = state, errtype, message, backtrace
