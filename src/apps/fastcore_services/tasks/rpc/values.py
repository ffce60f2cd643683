"""Values that both protocols have, each in its own way: JSON, times, durations."""

import math
from typing import Any

import msgspec
from google.protobuf.duration_pb2 import Duration
from google.protobuf.timestamp_pb2 import Timestamp
from msgspec import Raw

from fastcore_services.tasks.core.timestamps import ms_of, text_of
from fastcore_services.tasks.data.protocol import BadRequest, utf8
from fastcore_services.tasks.rpc.errors import Refused
from fastcore_services.tasks.rpc.messages import pb

EXACT_MAX = (1 << 53) - 1  # beyond it a double stands for several integers


def invalid(text: str) -> Refused:
    return Refused(pb.REASON_INVALID, text)


def json_of(data: bytes, what: str) -> Raw:
    """The same JSON, on one line, as requests to a broker are. Raises Refused."""
    try:
        return Raw(msgspec.json.format(utf8(data), indent=-1))
    except (msgspec.DecodeError, RecursionError, BadRequest) as error:
        raise invalid(f"{what}: {error}") from None


def object_of(data: bytes, what: str) -> dict[str, Any]:
    """Members of a JSON object, each as it stands there. Raises Refused."""
    if not data:
        return {}
    try:
        return msgspec.json.decode(json_of(data, what), type=dict[str, Raw])
    except msgspec.DecodeError as error:
        raise invalid(f"{what}: {error}") from None


def plain(value: Any) -> Any:
    """Of a google.protobuf.Value. Raises Refused: its numbers are doubles."""
    match value.WhichOneof("kind"):
        case "number_value":
            number = value.number_value
            if not math.isfinite(number) or abs(number) > EXACT_MAX:
                raise invalid(f"args_list cannot say {number:g} exactly: send args, which is JSON")
            return int(number) if number.is_integer() else number
        case "list_value":
            return [plain(one) for one in value.list_value.values]
        case "struct_value":
            return {name: plain(one) for name, one in value.struct_value.fields.items()}
        case "null_value" | None:
            return None
        case kind:
            return getattr(value, kind)


def seconds_of(duration: Any) -> float:
    return float(duration.seconds + duration.nanos / 1e9)


def whole_seconds_of(duration: Any) -> int:
    """Rounded up."""
    return int(duration.seconds) + int(duration.nanos > 0)


def duration_of(seconds: float) -> Any:
    whole = math.floor(seconds)
    return Duration(seconds=whole, nanos=round((seconds - whole) * 1e9))


def time_text(moment: Any) -> str:
    """RFC 3339. Raises Refused."""
    try:
        return text_of(moment.seconds * 1000 + moment.nanos // 1_000_000)
    except (ValueError, OverflowError, OSError):
        raise invalid("a time lies between the years 1 and 9999") from None


def moment_of(text: str) -> Any:
    """Of a time as the broker writes it."""
    seconds, ms = divmod(ms_of(text), 1000)
    return Timestamp(seconds=seconds, nanos=ms * 1_000_000)
