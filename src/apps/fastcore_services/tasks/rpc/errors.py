"""Maps the broker's error codes to gRPC statuses."""

from typing import Any, NoReturn

import grpc
from google.protobuf import any_pb2
from google.rpc import error_details_pb2, status_pb2

from fastcore_client.errors import RejectedError
from fastcore_services.tasks.rpc.messages import pb

DOMAIN = "fastcore.tasks"
REASONS = {
    "NOTUNIQUE": pb.REASON_NOT_UNIQUE,
    "IDINUSE": pb.REASON_ID_IN_USE,
    "FULL": pb.REASON_FULL,
    "STALE": pb.REASON_STALE,
    "READONLY": pb.REASON_UNAVAILABLE,
    "UNAVAILABLE": pb.REASON_UNAVAILABLE,
}
NAMES = {value.number: value.name for value in pb.Refusal.DESCRIPTOR.fields_by_name["reason"].enum_type.values}
STATUSES = {
    pb.REASON_INVALID: grpc.StatusCode.INVALID_ARGUMENT,
    pb.REASON_NOT_UNIQUE: grpc.StatusCode.ALREADY_EXISTS,
    pb.REASON_ID_IN_USE: grpc.StatusCode.ALREADY_EXISTS,
    pb.REASON_FULL: grpc.StatusCode.RESOURCE_EXHAUSTED,
    pb.REASON_STALE: grpc.StatusCode.FAILED_PRECONDITION,
    pb.REASON_OVER: grpc.StatusCode.FAILED_PRECONDITION,
    pb.REASON_NOT_FOUND: grpc.StatusCode.NOT_FOUND,
    pb.REASON_UNAVAILABLE: grpc.StatusCode.UNAVAILABLE,
    pb.REASON_WRONG_PASSWORD: grpc.StatusCode.UNAUTHENTICATED,
}


class CallError(Exception):
    """A gRPC call, or one item in it, failed. `reason` is a value of the protobuf enum `Reason`."""

    def __init__(self, reason: int, text: str):
        super().__init__(text)
        self.reason = reason

    @classmethod
    def from_rejection(cls, error: RejectedError, default_reason: int = pb.REASON_INVALID) -> CallError:
        """Convert a broker's error reply. `default_reason` applies to a code that has no reason of its own."""
        return cls(REASONS.get(error.code, default_reason), str(error))

    def to_proto(self, jid: str) -> Any:
        """Return the `Refusal` message that reports this error for one job of a bulk request."""
        return pb.Refusal(id=jid, reason=self.reason, message=str(self))


async def abort(context: grpc.aio.ServicerContext, error: CallError) -> NoReturn:
    """Fail the gRPC call with `error`. The trailers carry `error.reason` as a machine-readable google.rpc.ErrorInfo."""
    code = STATUSES[error.reason]
    text = str(error)
    detail = any_pb2.Any()
    detail.Pack(error_details_pb2.ErrorInfo(reason=NAMES[error.reason], domain=DOMAIN))
    code_number, _ = code.value
    status = status_pb2.Status(code=code_number, message=text, details=[detail])
    await context.abort(code, text, (("grpc-status-details-bin", status.SerializeToString()),))
    raise AssertionError  # `context.abort` always raises.
