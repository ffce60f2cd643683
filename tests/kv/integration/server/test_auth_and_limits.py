"""Authentication, and the limits that protect a node from abusive clients."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from tests.kv.support.process import KvProcess
from tests.support.waiting import SECONDS, eventually

SETTINGS = """\
password: heron
limits: {clients: 8, request: 64KB, output: 1MB, memory: 4MB}
"""


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"), SETTINGS)
    yield process
    process.stop()


def exchange(kv: KvProcess, sent: bytes) -> bytes:
    """Send `sent`, and return everything that the server sends before it closes the connection."""
    received = b""
    with socket.create_connection(("127.0.0.1", kv.port), SECONDS) as sock:
        sock.sendall(sent)
        sock.shutdown(socket.SHUT_WR)
        while chunk := sock.recv(1 << 16):
            received += chunk
    return received


@pytest.mark.parametrize(
    ("sent", "reply"),
    [
        (b"GET k\r\n", b"-NOAUTH"),
        (b"HELLO 3\r\n", b"-NOAUTH"),
        (b"MULTI\r\nSUBSCRIBE a\r\nNOSUCH\r\n", b"-NOAUTH Authentication required.\r\n-NOAUTH"),
        (b"AUTH wrong\r\n", b"-WRONGPASS"),
        (b"AUTH hero\r\n", b"-WRONGPASS"),
        (b"AUTH heronheron\r\n", b"-WRONGPASS"),
        (b"AUTH other heron\r\n", b"-WRONGPASS"),
        (b"HELLO 3 AUTH default wrong\r\n", b"-WRONGPASS"),
        (b"*11\r\n", b"-ERR Protocol error: invalid multibulk length"),
        (b"*2\r\n$20000\r\n", b"-ERR Protocol error: invalid bulk length"),
        (b"AUTH heron\r\nPING\r\n", b"+OK\r\n+PONG\r\n"),
    ],
)
def test_client_must_authenticate_before_it_can_run_commands_or_send_large_requests(
    kv: KvProcess, sent: bytes, reply: bytes
) -> None:
    assert exchange(kv, sent).startswith(reply)


def test_a_subcommand_with_a_nul_byte_is_unknown(kv: KvProcess) -> None:
    """The reply must not depend on the memory that follows the list of subcommands."""
    words = [b"LIST\0" + b"x" * length for length in range(200)]
    sent = b"".join(b"*2\r\n$6\r\nMODULE\r\n$%d\r\n%s\r\n" % (len(word), word) for word in words)
    assert exchange(kv, b"AUTH heron\r\n" + sent).count(b"-ERR unknown subcommand") == len(words)


def test_oversized_request_or_transaction_is_rejected(kv: KvProcess) -> None:
    with kv.client(password="heron") as client, pytest.raises(redis.RedisError, match=r"bulk length.* 65536 bytes"):
        client.set("k", "x" * 70_000)
    with kv.client(password="heron") as client:  # The protocol error closed the first connection.
        pipe = client.pipeline()
        for number in range(4):
            pipe.set(f"k{number}", "x" * 30_000)
        with pytest.raises(redis.ResponseError, match=r"limits\.request"):
            pipe.execute()
        assert client.exists("k", "k0") == 0


def test_a_reply_that_is_too_long_is_an_error(kv: KvProcess) -> None:
    with kv.client(password="heron") as client:
        client.set("k", "x" * 60_000)
        with pytest.raises(redis.ResponseError, match=r"limits\.output"):
            client.mget(["k"] * 20)
        assert client.get("k") == "x" * 60_000


def test_output_limit_applies_to_each_reply_of_a_pipeline_and_not_to_other_clients(tmp_path: Path) -> None:
    node = KvProcess(tmp_path, "limits: {output: 64KB}\n")
    value = b"x" * 32_758  # Two replies with this value are exactly 64 KB.
    try:
        with node.client() as other:
            other.set("k", value)
            replies = exchange(node, b"GET k\r\nGET k\r\nNOPE\r\n")
            assert other.incr("counter") == 1
            assert replies.startswith(b"$32758\r\n%s\r\n" % value * 2 + b"-ERR unknown command 'NOPE'")
            assert list(other.info("errorstats")) == ["errorstat_ERR"]
    finally:
        node.stop()


def test_memory_limit_rejects_writes_until_keys_are_deleted(kv: KvProcess) -> None:
    with kv.client(password="heron") as client:
        with pytest.raises(redis.OutOfMemoryError):
            for number in range(200):
                client.set(f"big{number}", "x" * 60_000)
        assert client.get("big0") == "x" * 60_000
        client.flushall()
        eventually(lambda: client.info()["used_memory"] < 1_000_000, "the memory to be freed")
        client.set("k", 1)


def test_connections_over_the_client_limit_are_rejected(kv: KvProcess) -> None:
    clients = [kv.client(password="heron") for _ in range(9)]
    try:
        with pytest.raises(redis.ConnectionError):
            for client in clients:
                client.ping()
    finally:
        for client in clients:
            client.close()
    eventually(lambda: kv.get("/status")["clients"] == 0, "all connections to close")
    with kv.client(password="heron") as client:
        assert client.ping()


@pytest.mark.full
def test_idle_timeout_closes_connections_except_subscribers(kv: KvProcess) -> None:
    with kv.client(password="heron") as client, client.pubsub() as subscriber:
        subscriber.subscribe("news")
        client.config_set("timeout", 1)
        with socket.create_connection(("127.0.0.1", kv.port), SECONDS) as sock:
            assert sock.recv(10) == b""
        client.close()
        assert subscriber.get_message(timeout=SECONDS)["type"] == "subscribe"
        subscriber.ping()
        assert subscriber.get_message(timeout=SECONDS)["type"] == "pong"
        client.config_set("timeout", 0)


def test_password_is_not_shown_in_the_log_or_the_reported_settings(kv: KvProcess, tmp_path: Path) -> None:
    assert "heron" not in str(kv.get("/config")) + "".join(kv.log)
