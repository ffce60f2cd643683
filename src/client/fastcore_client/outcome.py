"""The outcomes that a worker reports to the broker for its jobs: succeeded, failed or returned to the queue."""

from msgspec import Raw, Struct


class Done(Struct, omit_defaults=True):
    """The outcome of a job that succeeded."""

    jid: str
    token: int | None = None
    """The fencing token that the worker received with the job. It tells the broker which attempt is being reported."""
    result: Raw | None = None
    """The task's return value as JSON. None if the job does not store its result and is not part of a workflow."""
    ran: float | None = None
    """Run time in seconds."""


class Failed(Struct, omit_defaults=True):
    """The outcome of a job that failed."""

    jid: str
    token: int | None = None
    errtype: str = "unknown"
    message: str = ""
    backtrace: list[str] = []
    retry_in: float | None = None
    """Seconds until the retry. Overrides the backoff policy."""
    final: bool = False
    """Whether the job must not be retried."""
    crash: bool = False
    """Whether the worker process crashed while running the job."""
    ran: float | None = None
    isolate: bool = False
    """Whether the job's next attempt must have a process to itself."""
    shared: bool = False
    """Whether other jobs were running in the process that crashed. The broker then does not count the crash."""
    notified: bool = False
    """Whether the application has been told of this failure, so that it needs no dead-letter notice."""


class Released(Struct, omit_defaults=True):
    """The outcome of a job that is requeued without counting as a failure."""

    jid: str
    token: int | None = None
    delay: float = 0.0
    """Seconds until the job is ready again."""
    interrupted: bool = False
    """Whether the job had started, and a shutdown stopped it. Its later attempts then see `Context.redelivered`."""


Outcome = Done | Failed | Released
