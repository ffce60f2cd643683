"""Each client receives exactly the replies to its own commands, in order, also when something goes wrong."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import BinaryIO

import pytest

from tests.support.kv.process import KvProcess
from tests.support.waiting import SECONDS, eventually


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"), "limits: {output: 64KB}\n")
    yield process
    process.stop()


@contextmanager
def pipeline(kv: KvProcess, *commands: str) -> Iterator[BinaryIO]:
    """Send inline commands in one write on a new connection, and yield the stream of replies."""
    with socket.create_connection(("127.0.0.1", kv.port), SECONDS) as sock, sock.makefile("rb") as replies:
        sock.sendall("".join(command + "\r\n" for command in commands).encode())
        yield replies


def test_protocol_error_follows_the_replies_to_earlier_writes(kv: KvProcess) -> None:
    with pipeline(kv, "INCR counter", "*1", "!") as replies:
        assert replies.read() == b":1\r\n-ERR Protocol error: expected '$', got '!'\r\n"


def test_oversized_transaction_reply_does_not_affect_a_client_that_it_unblocks(kv: KvProcess) -> None:
    with kv.client() as client, pipeline(kv, "CLIENT ID", "BLPOP missing 0") as blocked:
        client.set("large", "x" * 700_000)
        eventually(lambda: client.info("clients")["blocked_clients"] == 1)
        blocked_id = int(blocked.readline()[1:])
        with pipeline(kv, "MULTI", "GET large", f"CLIENT UNBLOCK {blocked_id}", "EXEC", "QUIT") as replies:
            assert blocked.readline() == b"*-1\r\n"
            *_, executed, last = replies.readlines()
            assert executed.endswith(b"(limits.output)\r\n")
            assert last == b"+OK\r\n"


def test_reply_skip_applies_to_a_blocking_command_that_first_finds_no_data(kv: KvProcess) -> None:
    with kv.client() as client, pipeline(kv, "SET k 1", "CLIENT REPLY SKIP", "BLPOP list 0", "PING") as replies:
        eventually(lambda: client.info("clients")["blocked_clients"] == 1)
        client.pipeline().rpush("list", "removed").delete("list").execute()
        client.rpush("list", "popped")
        assert [replies.readline(), replies.readline()] == [b"+OK\r\n", b"+PONG\r\n"]
