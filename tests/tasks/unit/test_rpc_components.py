"""Unit tests of the gRPC server's descriptors, settings, chunking and flow control."""

import asyncio
import re
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.wrappers_pb2 import BytesValue

from fastcore_client._shared.broker_address import read_addresses
from fastcore_services.tasks.config import load_settings
from fastcore_services.tasks.rpc import DESCRIPTORS, PROTO
from fastcore_services.tasks.rpc.broker_client import BrokerEndpoint
from fastcore_services.tasks.rpc.chunking import split_by_size
from fastcore_services.tasks.rpc.inbox import BYTES_MAX, Inbox
from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.process import server_settings
from fastcore_services.tasks.rpc.work_stream import WorkStream
from tests.support.processes import ROOT


def test_checked_in_descriptors_match_proto_file(tmp_path: Path) -> None:
    """The descriptors are checked in so that building and installing do not need protoc."""
    generated = tmp_path / DESCRIPTORS.name
    args = f"-I {PROTO.parent.relative_to(ROOT)} --include_imports --descriptor_set_out={{}} {PROTO.name}"
    command = [sys.executable, "-m", "grpc_tools.protoc", *args.format(generated).split()]
    subprocess.run(command, check=True, cwd=ROOT)
    checked_in, new = (FileDescriptorSet.FromString(file.read_bytes()).file[-1] for file in (DESCRIPTORS, generated))
    assert checked_in == new, f"run: python -m grpc_tools.protoc {args.format(DESCRIPTORS.relative_to(ROOT))}"


def test_proto_flag_prints_proto_file() -> None:
    command = [sys.executable, "-m", "fastcore_services.cli.main", "tasks", "--proto"]
    done = subprocess.run(
        command,
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout == PROTO.read_text()


def test_split_by_size_fills_chunks_up_to_limit() -> None:
    assert list(split_by_size([b"aa", b"bbb", b"c", b"dddddddd", b"e"], 9, len)) == [
        [b"aa", b"bbb", b"c"],
        [b"dddddddd"],
        [b"e"],
    ]
    assert list(split_by_size([], 9, len)) == []


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("grpc: 0.0.0.0:7421", r"grpc.listen\[0\]: .*must have a password"),
        ("grpc: 127.0.0.1:7419", r"grpc.listen\[0\]: .*collides"),
        ("grpc: {listen: ['127.0.0.1:1', '127.0.0.1:1']}", r"grpc.listen\[1\]: .*collides"),
        (
            "grpc: {listen: '127.0.0.1:1', tls: {certificate: /none, key: /none}}",
            "grpc.tls: /none: No such",
        ),
        ("grpc: {listen: '127.0.0.1:1', tls: {}}", "required key certificate"),
    ],
)
def test_invalid_grpc_settings_are_reported(text: str, message: str) -> None:
    problems = load_settings(text=text, environ={}).problems
    assert re.search(message, "\n".join(map(str, problems))), problems


def test_grpc_server_settings_are_derived_from_broker_settings() -> None:
    text = "password: 'a/b:c@d'\npassword_alternate: e\ngrpc: :7\n"
    settings = load_settings(text=text, environ={}).settings
    assert settings is not None
    derived = server_settings(settings, "/run/x y/broker")
    assert (derived["broker_path"], derived["passwords"]) == ("/run/x y/broker", ["a/b:c@d", "e"])
    assert (derived["listen"], derived["line_bytes"]) == (["0.0.0.0:7"], 16 << 20)


def test_put_into_a_full_message_queue_waits_until_the_consumer_takes_the_messages() -> None:
    async def scenario() -> None:
        inbox = Inbox()
        large = BytesValue(value=bytes(BYTES_MAX))
        await inbox.put(BytesValue())
        waiting = asyncio.create_task(inbox.put(large))
        await asyncio.sleep(0)
        assert not waiting.done()
        taken = await inbox.take()
        await waiting
        assert taken == [BytesValue(), large]
        drained = asyncio.create_task(inbox.all_done())
        await asyncio.sleep(0)
        assert not drained.done()
        inbox.done(taken)
        await drained

    asyncio.run(scenario())


def test_write_that_fails_after_its_stream_was_cancelled_is_not_logged(caplog: pytest.LogCaptureFixture) -> None:
    has_begun = asyncio.Event()
    is_disconnected = asyncio.Event()

    async def write(message: object) -> None:
        has_begun.set()
        await is_disconnected.wait()
        raise ConnectionError

    async def scenario() -> None:
        (address,) = read_addresses("tcp://127.0.0.1:1")
        stream = WorkStream(BrokerEndpoint(address, 1 << 20), pb.Worker(), mock.Mock(write=write))
        responding = asyncio.create_task(stream._respond(confirmed=1))
        await has_begun.wait()
        responding.cancel()
        await asyncio.wait([responding])
        is_disconnected.set()
        await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()})

    asyncio.run(scenario())
    assert not caplog.text
