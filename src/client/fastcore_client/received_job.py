"""The job that a worker receives from the broker."""

from typing import Any

from msgspec import Struct

from fastcore_client._shared.masking import masked_repr


class Failure(Struct):
    """A job's most recent failure."""

    retry_count: int = 0
    errtype: str = ""
    message: str = ""
    failed_at: str = ""
    backtrace: list[str] = []
    uncounted: bool = False
    """Whether the job has used up no retry, because it has only crashed or was retried manually."""
    isolate: bool = False
    """Whether the job may have killed its process, so that it must not share one."""


class Checkpoint(Struct):
    """A step that an earlier attempt of the job has finished, and its encoded result."""

    name: str
    result: Any = None


class ReceivedJob(Struct):
    """A job fetched from the broker. Tasks access it as `current().job`."""

    jid: str
    jobtype: str
    args: list[Any]
    queue: str = "default"
    reserve_for: float | None = None
    """The job's timeout in seconds. The broker reserves the job for the worker this long, but at least 60 seconds."""
    retry: int | None = None
    custom: dict[str, Any] = {}
    failure: Failure | None = None
    created_at: str = ""
    enqueued_at: str = ""
    checkpoints: list[Checkpoint] = []

    __repr__ = masked_repr

    @property
    def token(self) -> int | None:
        """The fencing token of this delivery of the job. It increases each time that a worker fetches the job."""
        return self.custom.get("fencing_token")

    @property
    def redelivered(self) -> bool:
        """Whether an earlier attempt may have been cut short by a lost lease, a crash or a shutdown."""
        return self.custom.get("redelivered") is True

    @property
    def attempt(self) -> int:
        """The number of this attempt, starting at 1."""
        return 1 if self.failure is None else self.failure.retry_count + 2

    @property
    def failures(self) -> int:
        """The number of earlier failures that count against `retry`."""
        if self.failure is None or self.failure.uncounted:
            return 0
        return self.failure.retry_count + 1
