"""Conversion of JSON values, timestamps and durations between protobuf and the broker's protocol."""

import math
from typing import Any

import msgspec
from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp
from msgspec import Raw

from fastcore_services.tasks.core.timestamps import format_time, parse_time
from fastcore_services.tasks.data.protocol import BadRequestError, utf8
from fastcore_services.tasks.rpc.errors import CallError
from fastcore_services.tasks.rpc.messages import pb

EXACT_MAX = (1 << 53) - 1  # The largest integer that a double represents unambiguously.


def invalid(text: str) -> CallError:
    """Return an error that results in the status INVALID_ARGUMENT."""
    return CallError(pb.REASON_INVALID, text)


def compact_json(data: bytes, field: str) -> Raw:
    """Validate JSON and compact it to one line. Raises CallError, naming the field, if it is invalid."""
    try:
        return Raw(msgspec.json.format(utf8(data), indent=-1))
    except (msgspec.DecodeError, RecursionError, BadRequestError) as error:
        raise invalid(f"{field}: {error}") from None


def parse_object(data: bytes, field: str) -> dict[str, Any]:
    """Return the members of a JSON object as raw values. Raises CallError if it is not an object."""
    if not data:
        return {}
    try:
        return msgspec.json.decode(compact_json(data, field), type=dict[str, Raw])
    except msgspec.DecodeError as error:
        raise invalid(f"{field}: {error}") from None


def value_to_python(value: Any) -> Any:
    """Convert a google.protobuf.Value to a Python object.

    Raises CallError if a number is not finite, or is so large that protobuf's 64-bit float may have rounded it.
    """
    match value.WhichOneof("kind"):
        case "number_value":
            number = value.number_value
            if not math.isfinite(number) or abs(number) > EXACT_MAX:
                raise invalid(
                    f"args_list cannot represent {number:g} exactly; send the job's arguments as JSON in `args`"
                )
            return int(number) if number.is_integer() else number
        case "list_value":
            return [value_to_python(item) for item in value.list_value.values]
        case "struct_value":
            return {name: value_to_python(item) for name, item in value.struct_value.fields.items()}
        case "null_value" | None:
            return None
        case kind:
            return getattr(value, kind)


def to_seconds(duration: Any) -> float:
    return float(duration.seconds + duration.nanos / 1e9)


def to_whole_seconds(duration: Any) -> int:
    """Convert a Duration to seconds, rounding up."""
    return int(duration.seconds) + int(duration.nanos > 0)


def to_duration(seconds: float) -> Any:
    whole = math.floor(seconds)
    return Duration(seconds=whole, nanos=round((seconds - whole) * 1e9))


def format_timestamp(timestamp: Any) -> str:
    """Format a Timestamp as RFC 3339. Raises CallError if it is out of range."""
    try:
        return format_time(timestamp.seconds * 1000 + timestamp.nanos // 1_000_000)
    except ValueError, OverflowError, OSError:
        raise invalid("a timestamp must be between the years 1 and 9999") from None


def to_timestamp(text: str) -> Any:
    """Parse an RFC 3339 time into a Timestamp."""
    seconds, ms = divmod(parse_time(text), 1000)
    return Timestamp(seconds=seconds, nanos=ms * 1_000_000)
