"""A client that has disconnected is never left blocked, so it takes no element that is pushed later."""

import socket
from collections.abc import Iterator

import pytest

from fastcore.resp import pack_many
from tests.kv.support.process import KvProcess
from tests.support.ports import peer_uses_keepalive
from tests.support.waiting import SECONDS, eventually

REPETITIONS = 30
"""The disconnect races with the blocking command."""


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"))
    yield process
    process.stop()


def connect(kv: KvProcess) -> socket.socket:
    return socket.create_connection(("127.0.0.1", kv.port), SECONDS)


def wait_until_alone(kv: KvProcess) -> None:
    with kv.client() as client:
        eventually(lambda: len(client.client_list()) == 1, "the server to close all other connections")


def test_second_pipelined_blocking_command_of_a_disconnected_client_pops_no_element(kv: KvProcess) -> None:
    with kv.client() as client:
        for i in range(REPETITIONS):
            with connect(kv) as worker:
                worker.sendall(b"BRPOPLPUSH jobs%d active 0\r\n" % i * 2)
                client.rpush(f"jobs{i}", "first")
                assert worker.recv(100) == b"$5\r\nfirst\r\n"
    wait_until_alone(kv)
    with kv.client() as client:
        client.rpush("jobs0", "second")
        assert client.lrange("jobs0", 0, -1) == ["second"]


def test_blpop_from_a_half_closed_client_ends_the_connection_after_pending_replies_are_sent(kv: KvProcess) -> None:
    for _ in range(REPETITIONS):
        with connect(kv) as worker, worker.makefile("rb") as replies:
            worker.sendall(b"SET key 1\r\nBLPOP nothing 0\r\nSET after 1\r\n")
            worker.shutdown(socket.SHUT_WR)
            assert replies.read() == b"+OK\r\n"


def test_disconnect_is_noticed_when_the_input_buffer_is_full(kv: KvProcess) -> None:
    with connect(kv) as worker, kv.client() as client:
        received = client.info()["total_net_input_bytes"]
        worker.sendall(b"BLPOP nothing 0\r\n" + b"PING\r\n" * 174_763)
        eventually(lambda: client.info()["total_net_input_bytes"] > received + (1 << 20), "the buffer to fill")
        worker.sendall(b"PING\r\n")
    wait_until_alone(kv)


@pytest.mark.parametrize("megabytes", [12, 24])
def test_disconnect_is_noticed_after_more_input_than_the_socket_buffers_hold(kv: KvProcess, megabytes: int) -> None:
    with connect(kv) as worker:
        worker.sendall(b"BLPOP flooded 0\r\n" + pack_many([["EXISTS", "x" * (1 << 20)]] * megabytes))
    wait_until_alone(kv)
    with kv.client() as client:
        assert client.pipeline(transaction=False).rpush("flooded", 1).lpop("flooded").execute() == [1, "1"]


def test_commands_that_fill_the_input_buffer_while_blpop_waits_are_executed_once_it_returns(kv: KvProcess) -> None:
    with connect(kv) as worker, worker.makefile("rb") as replies, kv.client() as client:
        received = client.info()["total_net_input_bytes"]
        worker.sendall(b"BLPOP later 0\r\n" + b"PING\r\n" * 174_763)
        eventually(lambda: client.info()["total_net_input_bytes"] > received + (1 << 20), "the buffer to fill")
        worker.sendall(b"QUIT\r\n")
        client.rpush("later", 1)
        assert replies.read().endswith(b"+PONG\r\n+OK\r\n")


def test_client_sockets_use_tcp_keepalive(kv: KvProcess) -> None:
    with connect(kv) as worker:
        worker.sendall(b"PING\r\n")
        worker.recv(100)
        eventually(lambda: peer_uses_keepalive(worker), "the keepalive timer")
