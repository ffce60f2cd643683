"""The pydantic types of the durations, sizes and addresses used in settings."""

from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, PlainSerializer, WithJsonSchema

from fastcore_client._shared.units import (
    Address,
    format_duration,
    format_size,
    parse_address,
    parse_duration,
    parse_size,
)


def _whole_number(value: Any) -> Any:
    if isinstance(value, bool):  # pydantic would convert true to 1.
        raise ValueError("expected a number, not true or false")
    return value


def _positive(milliseconds: int) -> int:
    if milliseconds == 0:
        raise ValueError("the duration must be more than 0")
    return milliseconds


Whole = BeforeValidator(_whole_number)

Duration = Annotated[
    int,
    BeforeValidator(parse_duration),
    PlainSerializer(format_duration, return_type=str),
    WithJsonSchema(
        {"type": ["string", "number"], "pattern": r"^[0-9]+(\.[0-9]+)?\s*(ms|s|m|h|d)?$", "title": "duration"}
    ),
]
Timeout = Annotated[Duration, AfterValidator(_positive)]
Size = Annotated[
    int,
    BeforeValidator(parse_size),
    PlainSerializer(format_size, return_type=str),
    WithJsonSchema(
        {"type": ["string", "integer"], "pattern": r"^[0-9]+(\.[0-9]+)?\s*([KMGTkmgt]?[Bb]?)$", "title": "size"}
    ),
]
SocketAddress = Annotated[
    Address,
    BeforeValidator(parse_address),
    PlainSerializer(str, return_type=str),
    WithJsonSchema(
        {"type": "string", "title": "address", "examples": ["127.0.0.1:8080", "[::1]:80", "unix:/run/x.sock"]}
    ),
]
