"""Encodes requests to the broker, and checks them against its size limits."""

from typing import Any

import msgspec

from fastcore_client.errors import SerializationError, TooLargeError
from fastcore_client.job import WORKFLOW_BYTES_MAX

WORKFLOW_PUSH = b"WORKFLOW PUSH "

_encode = msgspec.json.Encoder().encode


def to_json(value: Any) -> bytes:
    """Encode a request as JSON. Task arguments and results in it must already be serialized. Raises
    SerializationError.
    """
    try:
        return _encode(value)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise SerializationError(str(error)) from None


def check_long_request(request: bytes, line_bytes: int, result_bytes: int) -> None:
    """Raise TooLargeError for a request of more than `line_bytes`, unless it is an allowed result or workflow.

    The broker would close the connection on such a request, which other callers share.
    """
    if request.startswith(WORKFLOW_PUSH):
        size = len(request) - len(WORKFLOW_PUSH) - len(b"\r\n")
        if size > WORKFLOW_BYTES_MAX:
            raise TooLargeError(f"a workflow must have at most {WORKFLOW_BYTES_MAX} bytes, not {size}")
        return
    subject = "job" if request.startswith(b"PUSH") else "request"
    setting = "line_bytes"
    limit = line_bytes
    # A report carries a result, for which the broker allows `result_bytes` on top of the usual limit.
    if result_bytes and request.startswith(b"REPORT "):
        if len(request) <= line_bytes + result_bytes:
            return
        subject = "result"
        setting = "result_bytes"
        limit = result_bytes
    raise TooLargeError(
        f"the {subject} has {len(request)} bytes, but the broker accepts at most {limit} (limits.{setting}); store "
        "large data elsewhere and pass a reference to it"
    )
