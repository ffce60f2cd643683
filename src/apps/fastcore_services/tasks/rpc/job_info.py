"""Converts leased jobs and failures from the broker's JSON to protobuf messages."""

from typing import Any

import msgspec
from msgspec import Raw, Struct

from fastcore_services.tasks.core.job import RESERVE_RANGE, RESERVE_SECONDS
from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.values import to_duration, to_timestamp

STATES = {
    "pending": pb.JOB_STATE_PENDING,
    "enqueued": pb.JOB_STATE_READY,
    "scheduled": pb.JOB_STATE_SCHEDULED,
    "failed": pb.JOB_STATE_RETRYING,
    "working": pb.JOB_STATE_RUNNING,
    "dead": pb.JOB_STATE_DEAD,
    "success": pb.JOB_STATE_SUCCEEDED,
    "cancelled": pb.JOB_STATE_CANCELLED,
}


class Failure(Struct):
    errtype: str = ""
    message: str = ""
    failed_at: str = ""
    retry_count: int = 0
    backtrace: list[str] = []

    def to_proto(self) -> Any:
        return pb.Failure(
            error_type=self.errtype,
            message=self.message,
            backtrace=self.backtrace,
            failed_at=to_timestamp(self.failed_at) if self.failed_at else None,
        )


class Custom(Struct):
    fencing_token: int


class Leased(Struct):
    """A job leased to a worker, as it appears in the broker's reply to a bulk fetch (FETCHB)."""

    jid: str
    jobtype: str
    args: Raw
    custom: Raw
    created_at: str
    enqueued_at: str
    queue: str = "default"
    reserve_for: float | None = None
    failure: Failure | None = None

    def to_proto(self) -> Any:
        minimum, maximum = RESERVE_RANGE
        reserve_seconds = min(max(self.reserve_for, minimum), maximum) if self.reserve_for else RESERVE_SECONDS
        # Attempts are numbered from 1, and Faktory's `retry_count` is 0 after the first failure.
        attempt = 1 if self.failure is None else self.failure.retry_count + 2
        return pb.LeasedJob(
            id=self.jid,
            job_type=self.jobtype,
            queue=self.queue,
            args=bytes(self.args),
            token=_read_custom(self.custom).fencing_token,
            attempt=attempt,
            reserve_for=to_duration(reserve_seconds),
            created_at=to_timestamp(self.created_at),
            enqueued_at=to_timestamp(self.enqueued_at),
            failure=None if self.failure is None else self.failure.to_proto(),
            custom=bytes(self.custom),
        )


_read_custom = msgspec.json.Decoder(Custom).decode
_read_leased = msgspec.json.Decoder(list[Leased]).decode


def decode_leased_jobs(text: bytes) -> list[Any]:
    """Convert the broker's JSON reply to a bulk fetch (FETCHB) into `LeasedJob` protobuf messages."""
    return [job.to_proto() for job in _read_leased(text)]
