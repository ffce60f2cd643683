"""Each client receives exactly the replies to its own commands, in order, also when something goes wrong."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import BinaryIO

import pytest

from tests.kv.support.process import KvProcess
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS, eventually


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"), "limits: {output: 64KB}\n")
    yield process
    process.stop()


@pytest.fixture(scope="module")
def reference(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    server = RedisServer(tmp_path_factory.mktemp("redis"))
    yield server
    server.close()


@contextmanager
def pipeline(kv: KvProcess | RedisServer, *commands: str) -> Iterator[BinaryIO]:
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
            assert executed.endswith(b"limits.output.\r\n")
            assert last == b"+OK\r\n"


def test_reply_skip_applies_to_a_blocking_command_that_first_finds_no_data(kv: KvProcess) -> None:
    with kv.client() as client, pipeline(kv, "SET k 1", "CLIENT REPLY SKIP", "BLPOP list 0", "PING") as replies:
        eventually(lambda: client.info("clients")["blocked_clients"] == 1)
        client.pipeline().rpush("list", "removed").delete("list").execute()
        client.rpush("list", "popped")
        assert [replies.readline(), replies.readline()] == [b"+OK\r\n", b"+PONG\r\n"]


@pytest.mark.parametrize(
    "commands",
    [
        ["HELLO 3", "ECHO start", "CLIENT REPLY OFF", "SUBSCRIBE c", "PUBLISH c 1", "UNSUBSCRIBE", "CLIENT REPLY ON"],
        ["HELLO 3", "ECHO start", "CLIENT REPLY SKIP", "SUBSCRIBE c", "CLIENT REPLY SKIP", "PUBLISH c 1", "PING"],
        ["HELLO 3", "ECHO start", "CLIENT REPLY OFF", "MULTI", "SUBSCRIBE c", "SET a 1", "EXEC", "CLIENT REPLY ON"],
        ["ECHO start", "CLIENT REPLY OFF", "PSUBSCRIBE c*", "PING", "RESET"],
        ["ECHO start", "CLIENT REPLY SKIP", "RESET", "ECHO 1"],
        ["ECHO start", "CLIENT REPLY SKIP", "", "ECHO 1"],
        ["ECHO start", "CLIENT REPLY SKIP", "CLIENT REPLY SKIP", "ECHO 1", "ECHO 2"],
        ["ECHO start", "CLIENT REPLY SKIP", "CLIENT REPLY ON", "ECHO 1"],
        ["ECHO start", "SET a 1", "CLIENT REPLY SKIP", "GETSET a 2", "GET a", "CLIENT REPLY SKIP", "NOTHING", "DEL a"],
    ],
    ids=", ".join,
)
def test_client_reply_drops_the_same_output_as_redis(
    kv: KvProcess, reference: RedisServer, commands: list[str]
) -> None:
    with pipeline(kv, *commands, "QUIT") as actual, pipeline(reference, *commands, "QUIT") as expected:
        assert actual.read().partition(b"start")[2] == expected.read().partition(b"start")[2]


def test_message_to_the_publisher_follows_the_reply_to_exec(kv: KvProcess) -> None:
    with pipeline(kv, "HELLO 3", "SUBSCRIBE c", "MULTI", "PUBLISH c 1", "ECHO 2", "EXEC", "QUIT") as replies:
        message = b">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\n1\r\n"
        assert replies.read().endswith(b"*2\r\n:1\r\n$1\r\n2\r\n" + message + b"+OK\r\n")


def test_subscribe_whose_confirmations_exceed_the_output_limit_ends_the_connection(kv: KvProcess) -> None:
    with pipeline(kv, "SUBSCRIBE " + " ".join(map(str, range(4000)))) as replies:
        assert b"ERR" not in replies.read()


def test_client_unblock_reports_a_client_that_is_already_being_served(kv: KvProcess) -> None:
    with kv.client() as client, pipeline(kv, "CLIENT ID", "BLPOP served 0") as blocked:
        eventually(lambda: client.info("clients")["blocked_clients"] == 1)
        transaction = client.pipeline().rpush("served", 1).client_unblock(int(blocked.readline()[1:]), error=True)
        unblocked = transaction.execute()[1]
        assert blocked.readline().startswith(b"-UNBLOCKED" if unblocked else b"*2")
