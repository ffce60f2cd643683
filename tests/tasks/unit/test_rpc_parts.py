"""What the gRPC server is made of, where no server is needed."""

import asyncio
import re
import subprocess
import sys
from pathlib import Path

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.wrappers_pb2 import BytesValue

from fastcore_services.tasks.config import load_settings
from fastcore_services.tasks.rpc import DESCRIPTORS, PROTO
from fastcore_services.tasks.rpc.chunking import split_by_size
from fastcore_services.tasks.rpc.inbox import BYTES_MAX, Inbox
from fastcore_services.tasks.rpc.process import server_settings
from tests.support.processes import ROOT


def test_the_descriptors_are_those_of_the_proto(tmp_path: Path) -> None:
    """They are a file of the repository, so that nothing needs protoc to be built or installed."""
    made = tmp_path / DESCRIPTORS.name
    words = f"-I {PROTO.parent.relative_to(ROOT)} --include_imports --descriptor_set_out={{}} {PROTO.name}"
    command = [sys.executable, "-m", "grpc_tools.protoc", *words.format(made).split()]
    subprocess.run(command, check=True, cwd=ROOT)
    ours, new = (FileDescriptorSet.FromString(file.read_bytes()).file[-1] for file in (DESCRIPTORS, made))
    assert ours == new, f"run: python -m grpc_tools.protoc {words.format(DESCRIPTORS.relative_to(ROOT))}"


def test_the_command_prints_the_proto() -> None:
    command = [sys.executable, "-m", "fastcore_services.cli.main", "tasks-grpc", "--proto"]
    done = subprocess.run(
        command,
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout == PROTO.read_text()


def test_as_many_as_have_room() -> None:
    assert list(split_by_size([b"aa", b"bbb", b"c", b"dddddddd", b"e"], 9, len)) == [
        [b"aa", b"bbb", b"c"],
        [b"dddddddd"],
        [b"e"],
    ]
    assert list(split_by_size([], 9, len)) == []


@pytest.mark.parametrize(
    ("text", "said"),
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
def test_settings_that_are_wrong(text: str, said: str) -> None:
    problems = load_settings(text=text, environ={}).problems
    assert re.search(said, "\n".join(map(str, problems))), problems


def test_what_the_server_is_told_of_the_broker() -> None:
    text = "control: '[::]:6'\npassword: 'a/b:c@d'\ncontrol_token: t\ngrpc: :7\n"
    settings = load_settings(text=text, environ={}).settings
    assert settings is not None
    told = server_settings(settings, "/run/x y/broker", "/run/x y/http")
    assert (told["broker"], told["control"]) == ("unix://:a%2Fb%3Ac%40d@/run/x%20y/broker", "unix:/run/x y/http")
    assert (told["listen"], told["control_token"], told["line_bytes"]) == (["0.0.0.0:7"], "t", 1 << 20)


def test_a_client_is_read_no_further_than_the_broker_follows() -> None:
    async def talk() -> None:
        inbox = Inbox()
        large = BytesValue(value=bytes(BYTES_MAX))
        await inbox.put(BytesValue())
        waiting = asyncio.create_task(inbox.put(large))
        await asyncio.sleep(0)
        assert not waiting.done()
        taken = await inbox.take()
        await waiting
        assert taken == [BytesValue(), large]
        dealt = asyncio.create_task(inbox.all_done())
        await asyncio.sleep(0)
        assert not dealt.done()
        inbox.done(taken)
        await dealt

    asyncio.run(talk())
