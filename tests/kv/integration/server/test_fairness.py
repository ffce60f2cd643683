"""One connection cannot monopolise the server, or make it buffer replies before authenticating."""

import socket
from collections.abc import Iterator

import pytest
import redis

from tests.kv.support.process import KvProcess
from tests.support.processes import stopped_children
from tests.support.waiting import SECONDS

COMMANDS = 500


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"), "password: heron\nlimits: {output: 256MB}\n")
    yield process
    process.stop()


def test_pipeline_of_slow_commands_does_not_delay_another_client(kv: KvProcess) -> None:
    with (
        kv.client(password="heron", single_connection_client=True) as other,
        socket.create_connection(("127.0.0.1", kv.port), SECONDS) as greedy,
        greedy.makefile("rb") as replies,
    ):
        other.mset({f"key-{number}": "" for number in range(10_000)})
        greedy.sendall(b"AUTH heron\r\nKEYS none*\r\n")
        assert replies.read(9) == b"+OK\r\n*0\r\n"
        other.ping()
        with stopped_children(kv.process.pid):
            greedy.sendall(b"KEYS none*\r\n" * COMMANDS)
            greedy.shutdown(socket.SHUT_WR)
            other.connection.send_command("INFO", "commandstats")
        calls = other.connection.read_response().partition("cmdstat_keys:calls=")[2].partition(",")[0]
        assert int(calls) < COMMANDS
        assert replies.read() == b"*0\r\n" * COMMANDS


def test_unauthenticated_client_that_does_not_read_is_disconnected(kv: KvProcess) -> None:
    with kv.client(password="heron") as admin, socket.create_connection(("127.0.0.1", kv.port), SECONDS) as sock:
        before = admin.info("stats")["client_output_buffer_limit_disconnections"]
        with pytest.raises(ConnectionError):
            while True:
                sock.sendall(b"HELLO\n" * 10_000)
        assert admin.info("stats")["client_output_buffer_limit_disconnections"] == before + 1


@pytest.mark.parametrize("command", [("ECHO",), ("GETSET", "last")], ids=["read", "write"])
def test_large_pipeline_may_be_sent_before_any_reply_is_read(kv: KvProcess, command: tuple[str, ...]) -> None:
    """Most clients do this. Both the requests and the replies exceed what the sockets can hold."""
    values = [f"{number:10000}" for number in range(4000)]
    with kv.client(password="heron") as client:
        pipeline = client.pipeline(transaction=False)
        for value in values:
            pipeline.execute_command(*command, value)
        replies = pipeline.execute()
    assert replies[1:] == (values[1:] if command == ("ECHO",) else values[:-1])


def test_random_members_up_to_the_output_limit_do_not_stall_the_server(kv: KvProcess) -> None:
    """Formatting each of the eight million scores that fit in the reply would outlast the client's timeout."""
    scores = {str(i): 1e-300 / (i + 7) for i in range(100)}
    with kv.client(password="heron") as client:
        client.zadd("scores", scores)
        with pytest.raises(redis.ResponseError, match="must not exceed the client output buffer limit"):
            client.zrandmember("scores", -40_000_000, withscores=True)
        pairs = client.execute_command("ZRANDMEMBER", "scores", -20_000, "WITHSCORES")
        assert len(pairs) == 20_000 and set(map(tuple, pairs)) == set(scores.items())
