"""Converts between the Protobuf and JSON encodings of the client protocol. See client_protocol.proto.

The rest of the server works only with JSON. This module is imported when the first Protobuf client connects.
"""

import functools
import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import DecodeError

from fastcore_services.realtime.core import payloads
from fastcore_services.realtime.core.messages import Command, EmulationRequest

DESCRIPTORS = Path(__file__).with_name("client_protocol.binpb")
LENGTH_BYTES_MAX = 5  # A length prefix is a varint of up to 32 bits.
# Commands are converted in Python on the event loop, and a command or a nested message can be as short as two bytes.
CHUNK_BYTES = 512
NESTED_MAX = 1024

# A private pool avoids conflicts with a client library in the same process.
_pool = descriptor_pool.DescriptorPool()
_pool.Add(descriptor_pb2.FileDescriptorSet.FromString(DESCRIPTORS.read_bytes()).file[0])


def message_class(name: str) -> Any:
    """Return the class of the message `name` in client_protocol.proto."""
    return message_factory.GetMessageClass(_pool.FindMessageTypeByName(f"fastcore.realtime.{name}"))


_Command, _Reply, _EmulationRequest = map(message_class, ("Command", "Reply", "EmulationRequest"))


@functools.cache
def _map_value(field: Any) -> Any:
    """Return the descriptor of a map field's values, or None for any other field."""
    is_map = field.message_type is not None and field.message_type.GetOptions().map_entry
    return field.message_type.fields_by_name["value"] if is_map else None


# --- from the client ---


def read_commands(data: bytes | memoryview) -> list[Command | memoryview]:
    """Parse the length-prefixed commands that start in the first CHUNK_BYTES of a message.

    If more follow, the last item of the result is the unparsed rest, which the caller must pass to another call.
    Raises ValueError if there is no command or one is invalid.
    """
    if not data:
        raise ValueError("a client's message must contain at least one command")
    commands: list[Command | memoryview] = []
    offset = 0
    while offset < min(len(data), CHUNK_BYTES):
        length, offset = _read_length(data, offset)
        if offset + length > len(data):
            raise ValueError(f"a command's length prefix is {length}, but only {len(data) - offset} bytes follow")
        message = _parse(_Command, bytes(data[offset : offset + length]))
        fields = _to_builtins(message, itertools.count())
        commands.append(msgspec.convert(fields, Command))
        offset += length
    if offset < len(data):
        unparsed_rest = memoryview(data)[offset:]
        return [*commands, unparsed_rest]
    return commands


def read_emulation_request(data: bytes) -> EmulationRequest:
    """Parse the body of a request to the emulation endpoint. Raises ValueError if it is invalid."""
    request = _parse(_EmulationRequest, data)
    return EmulationRequest(request.node, request.session, request.data)


def _parse(kind: Any, data: bytes) -> Any:
    try:
        return kind.FromString(data)
    except DecodeError as error:
        raise ValueError(str(error)) from None


def _read_length(data: bytes | memoryview, at: int) -> tuple[int, int]:
    """Return the varint at index `at`, and the index after it."""
    length = 0
    for index, byte in enumerate(data[at : at + LENGTH_BYTES_MAX]):
        # Each byte has seven bits of the number, lowest first. Its high bit is set if another byte follows.
        length |= (byte & 0x7F) << (7 * index)
        if byte < 0x80:
            return length, at + index + 1
    raise ValueError("a command's length prefix is incomplete or too long")


def _to_builtins(message: Any, counter: Iterator[int]) -> dict[str, Any]:
    """Return a request's fields as in its JSON form. `counter` counts its messages; the parser limits their depth."""
    if next(counter) > NESTED_MAX:
        raise ValueError(f"a command must have at most {NESTED_MAX} nested messages")
    fields: dict[str, Any] = {}
    for field, value in message.ListFields():
        if field.type == field.TYPE_BYTES:
            data, fields["binary"] = payloads.from_bytes(value)
            value = msgspec.Raw(data)
        elif isinstance(value, str | int):
            pass
        elif hasattr(value, "ListFields"):  # A nested message.
            value = _to_builtins(value, counter)
        elif _map_value(field) is not None:
            value = {key: item if isinstance(item, str) else _to_builtins(item, counter) for key, item in value.items()}
        else:  # A repeated field.
            value = [item if isinstance(item, str) else _to_builtins(item, counter) for item in value]
        fields[field.name] = value
    return fields


# --- to the client ---


class _WithData(msgspec.Struct, kw_only=True):
    """Restores the original bytes of `data` after decoding, and clears the fields that described its JSON form."""

    data: Any = msgspec.UNSET
    binary: bool = False
    b64data: bytes | None = None

    def __post_init__(self) -> None:
        if self.data is not msgspec.UNSET:
            self.data = self.b64data or payloads.to_bytes(self.data, self.binary)
        self.binary = False
        self.b64data = None


@functools.cache
def _struct_type(descriptor: Any) -> type[msgspec.Struct]:
    """Return a type that decodes the JSON form of a message, and leaves its payloads unparsed."""
    fields = [(field.name, _json_type(field), msgspec.UNSET) for field in descriptor.fields]
    bases = (_WithData,) if "data" in descriptor.fields_by_name else ()
    return msgspec.defstruct(descriptor.name, fields, bases=bases, omit_defaults=True)


def _json_type(field: Any) -> Any:
    """Return the type as which msgspec decodes the JSON form of a Protobuf field. Payloads stay unparsed."""
    if field.message_type is None:
        return msgspec.Raw if field.type == field.TYPE_BYTES else Any
    map_value = _map_value(field)
    if map_value is not None:
        return dict[str, _json_type(map_value)]  # type: ignore[misc]
    struct = _struct_type(field.message_type)
    return list[struct] if field.is_repeated else struct  # type: ignore[valid-type]


class _PlainPublication(msgspec.Struct, forbid_unknown_fields=True):
    data: msgspec.Raw
    offset: int = 0


class _PlainPush(msgspec.Struct, forbid_unknown_fields=True):
    channel: str
    pub: _PlainPublication


class _PlainReply(msgspec.Struct, forbid_unknown_fields=True):
    push: _PlainPush


_decode_reply = msgspec.json.Decoder(_struct_type(_Reply.DESCRIPTOR)).decode
_decode_plain_reply = msgspec.json.Decoder(_PlainReply).decode


def _to_message(reply: bytes) -> Any:
    """Build the Protobuf message. A publication without metadata, the usual case, takes a path of half the cost."""
    try:
        push = _decode_plain_reply(reply).push
    except msgspec.ValidationError:
        return _Reply(**msgspec.to_builtins(_decode_reply(reply), builtin_types=(bytes,), enc_hook=bytes))
    return _Reply(push={"channel": push.channel, "pub": {"data": bytes(push.pub.data), "offset": push.pub.offset}})


def write_reply(reply: bytes) -> bytes:
    """Convert a reply or push from JSON to Protobuf with a length prefix."""
    body: bytes = _to_message(reply).SerializeToString()
    # The length is a varint: seven bits per byte, lowest first, with the high bit set in all bytes but the last.
    prefix = []
    length = len(body)
    while length >= 0x80:
        prefix.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes((*prefix, length)) + body
