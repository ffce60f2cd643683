"""Why something was refused: from the broker's word for it to a status of gRPC."""

from typing import Any, NoReturn

import grpc
from google.protobuf import any_pb2
from google.rpc import error_details_pb2, status_pb2

from fastcore_services.tasks.rpc.messages import pb

DOMAIN = "fastcore.tasks"
WORDS = {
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


class Refused(Exception):
    """The answer is no. reason: a number of the enum Reason."""

    def __init__(self, reason: int, text: str):
        super().__init__(text)
        self.reason = reason

    @classmethod
    def of(cls, answer: str) -> "Refused":
        """From a broker's answer, as `FULL there are ...`."""
        word, _, text = answer.partition(" ")
        if word in WORDS:
            return cls(WORDS[word], text)
        return cls(pb.REASON_INVALID, answer.removeprefix("ERR "))

    def told(self, jid: str) -> Any:
        """As one of several things of which others were taken."""
        return pb.Refusal(id=jid, reason=self.reason, message=str(self))


async def abort(context: "grpc.aio.ServicerContext", refused: Refused) -> NoReturn:
    """Ends the call with the status, and its reason where programs look for it (google.rpc.Status)."""
    code, text = STATUSES[refused.reason], str(refused)
    detail = any_pb2.Any()
    detail.Pack(error_details_pb2.ErrorInfo(reason=NAMES[refused.reason], domain=DOMAIN))
    status = status_pb2.Status(code=code.value[0], message=text, details=[detail])
    await context.abort(code, text, (("grpc-status-details-bin", status.SerializeToString()),))
    raise AssertionError
