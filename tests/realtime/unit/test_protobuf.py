"""Tests of the Protobuf encoding against the schema of centrifuge-python."""

import io
import subprocess
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest
from centrifuge.protocol import client_pb2
from google.protobuf import proto

from fastcore_services.realtime.core import delta, messages, payloads, protobuf, publications

# These fields belong to map subscriptions and shared poll, which centrifuge-python's schema does not have yet.
NEWER_FIELDS = {"type", "phase", "cursor", "limit", "asc", "key", "removed", "track", "untrack"}


def field_paths(descriptor: Any, parents: tuple[str, ...] = ()) -> dict[tuple[str, ...], tuple[int, int, bool]]:
    found = {}
    for field in descriptor.fields:
        path = (*parents, field.name)
        found[path] = field.number, field.type, field.is_repeated
        if field.message_type is not None and field.name not in parents:
            found |= field_paths(field.message_type, path)
    return found


@pytest.mark.parametrize("name", ["Command", "Reply", "EmulationRequest"])
def test_fields_match_the_official_schema(name: str) -> None:
    ours = field_paths(protobuf.message_class(name).DESCRIPTOR)
    official = field_paths(getattr(client_pb2, name).DESCRIPTOR)
    assert {path[-1] for path in ours.keys() - official.keys()} <= NEWER_FIELDS
    assert [path for path in ours.keys() & official.keys() if ours[path] != official[path]] == []
    if name != "Reply":
        assert official.keys() <= ours.keys()


@pytest.mark.parametrize("name", ["ConnectResult", "SubscribeResult", "RefreshResult", "ClientInfo"])
def test_every_json_field_of_a_result_has_a_protobuf_field(name: str) -> None:
    json_fields = {field.name for field in msgspec.structs.fields(getattr(messages, name))}
    assert json_fields - {"binary"} <= set(protobuf.message_class(name).DESCRIPTOR.fields_by_name)


def test_descriptor_set_is_up_to_date(tmp_path: Path) -> None:
    directory = protobuf.DESCRIPTORS.parent
    fresh = tmp_path / "fresh"
    command = [sys.executable, "-m", "grpc_tools.protoc", f"-I{directory}", f"--descriptor_set_out={fresh}"]
    subprocess.run([*command, "client_protocol.proto"], check=True)
    assert fresh.read_bytes() == protobuf.DESCRIPTORS.read_bytes()


def test_nested_maps_and_lists_are_read_as_in_json() -> None:
    tag_filter = {"op": "not", "nodes": [{"key": "a", "cmp": "in", "vals": ["b"]}]}
    command = {"id": 1, "connect": {"subs": {"news": {"recover": True, "offset": 5, "tf": tag_filter}}}}
    body = client_pb2.Command(**command).SerializeToString()
    assert (
        protobuf.read_commands((bytes([len(body)]) + body) * 2) == messages.read_commands(messages.encode(command)) * 2
    )


def test_nested_maps_and_lists_are_written() -> None:
    written = protobuf.write_reply(
        b'{"id":1,"connect":{"subs":{"a":{"publications":[{"data":{"x": 1},"tags":{"t":"v"}}]}}}}'
    )
    publication = client_pb2.Reply.FromString(written[1:]).connect.subs["a"].publications[0]
    assert (written[0], publication.data, dict(publication.tags)) == (len(written) - 1, b'{"x": 1}', {"t": "v"})


@pytest.mark.parametrize("data", [b"", b"\x05\x08", b"\x80", b"\xff" * 6, b"\x01\xff", b"\x05\x2a\x03\x0a\x01\xff"])
def test_malformed_message_is_rejected(data: bytes) -> None:
    with pytest.raises(ValueError):
        protobuf.read_commands(data)


def test_work_of_one_call_is_bounded_for_any_message() -> None:
    *commands, rest = protobuf.read_commands(bytes(65_536))
    assert len(commands) == protobuf.CHUNK_BYTES and rest == bytes(65_536 - protobuf.CHUNK_BYTES)
    command = client_pb2.Command(subscribe={"tf": {"nodes": [{"nodes": [{}] * 40}] * 40}})
    with io.BytesIO() as message, pytest.raises(ValueError, match="nested messages"):
        proto.serialize_length_prefixed(command, message)
        protobuf.read_commands(message.getvalue())


@pytest.mark.parametrize(
    "payload", [b"null", b'{"data":1,"binary":true}', b' [1,\n"\\u00e9"] ', b"\xff\0", b'1,"offset":9']
)
@pytest.mark.parametrize("tags", [b"", b'{"t":"v"}'])
def test_full_payload_is_the_same_on_every_conversion_path(payload: bytes, tags: bytes) -> None:
    data, extra = publications.stored_payload(*payloads.from_bytes(payload))
    before, after = publications.push_body(publications.Entry(data, tags=tags, extra=extra), True)
    live = publications.push_head("c") + before + b"7" + after
    recovered = delta.rewrite_publication(before + b"7}", b"", True, True)
    expected = client_pb2.Publication(data=payload, offset=7, tags={"t": "v"} if tags else {})
    for message in (live, delta.rewrite_message(live, b"", True, bool), messages.push("c", "pub", recovered)):
        assert client_pb2.Reply.FromString(protobuf.write_reply(message)[1:]).push.pub == expected
