"""What a broker tells of jobs, as messages."""

from typing import Any

import msgspec
from msgspec import Raw, Struct

from fastcore_services.tasks.core.job import RESERVE_RANGE, RESERVE_SECONDS
from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.values import duration_of, moment_of


class Failure(Struct):
    errtype: str = ""
    message: str = ""
    failed_at: str = ""
    retry_count: int = 0
    backtrace: list[str] = []

    def told(self) -> Any:
        return pb.Failure(
            error_type=self.errtype,
            message=self.message,
            backtrace=self.backtrace,
            failed_at=moment_of(self.failed_at) if self.failed_at else None,
        )


class Custom(Struct):
    fencing_token: int


class Leased(Struct):
    """A job of a FETCHB."""

    jid: str
    jobtype: str
    args: Raw
    custom: Raw
    created_at: str
    enqueued_at: str
    queue: str = "default"
    reserve_for: float | None = None
    failure: Failure | None = None

    def told(self) -> Any:
        least, most = RESERVE_RANGE
        return pb.LeasedJob(
            id=self.jid,
            job_type=self.jobtype,
            queue=self.queue,
            args=bytes(self.args),
            token=_read_custom(self.custom).fencing_token,
            attempt=1 if self.failure is None else self.failure.retry_count + 2,
            reserve_for=duration_of(min(max(self.reserve_for, least), most) if self.reserve_for else RESERVE_SECONDS),
            created_at=moment_of(self.created_at),
            enqueued_at=moment_of(self.enqueued_at),
            failure=None if self.failure is None else self.failure.told(),
            custom=bytes(self.custom),
        )


_read_custom = msgspec.json.Decoder(Custom).decode
_read_leased = msgspec.json.Decoder(list[Leased]).decode


def leased(text: bytes) -> list[Any]:
    return [job.told() for job in _read_leased(text)]
