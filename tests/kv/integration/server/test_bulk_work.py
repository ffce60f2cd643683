"""Bulk work that Redis performs succeeds with the default settings, on one node and through any of three."""

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess

MB = 1 << 20
PATIENCE = 120


@pytest.fixture(scope="module", params=["single", pytest.param("follower", marks=pytest.mark.full)])
def node(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    directory = tmp_path_factory.mktemp("kv")
    is_single = request.param == "single"
    servers = KvProcess(directory) if is_single else KvCluster(directory, replicated=True, small_log=False)
    try:
        yield servers if isinstance(servers, KvProcess) else servers.followers()[0]
    finally:
        servers.kill()


@pytest.fixture
def client(node: KvProcess) -> Iterator[Any]:
    with node.client(socket_timeout=PATIENCE, decode_responses=False) as client:
        client.flushall()
        yield client


@pytest.mark.full
def test_script_empties_a_backlog_of_jobs(client: Any) -> None:
    fill = """for i = 1, 300000 do
        local id = redis.sha1hex(i):sub(1, 36)
        redis.call('rpush', KEYS[1], id)
        redis.call('set', 'rq:job:' .. id, i)
    end"""
    empty = "for i = 1, redis.call('llen', KEYS[1]) do redis.call('del', 'rq:job:' .. redis.call('lpop', KEYS[1])) end"
    client.eval(fill, 1, "queue")
    assert client.dbsize() == 300_001
    client.eval(empty, 1, "queue")
    assert client.dbsize() == 0


@pytest.mark.full
def test_script_deletes_a_million_keys_that_it_reads_into_a_table(client: Any) -> None:
    fill = "for i = 1, 1e6 do local id = redis.sha1hex(i) redis.call('sadd', 'ids', id) redis.call('set', id, i) end"
    client.eval(fill, 0)
    client.eval("for _, id in ipairs(redis.call('smembers', 'ids')) do redis.call('del', id) end", 0)
    assert client.dbsize() == 1


def test_transaction_may_exceed_16_megabytes(client: Any) -> None:
    transaction = client.pipeline()
    for number in range(2000):
        transaction.set(number, b"x" * 10_000)
    assert transaction.execute() == [True] * 2000


@pytest.mark.parametrize("size", [20 * MB, pytest.param(512 * MB, marks=pytest.mark.full)])
def test_value_may_be_as_large_as_in_redis(client: Any, size: int) -> None:
    value = b"0123456789abcdef" * (size // 16)
    assert client.set("page", value)
    assert (client.get("page") == value) is True


@pytest.mark.full
def test_command_may_have_more_than_a_million_arguments(client: Any) -> None:
    assert client.rpush("list", *[b"x"] * 1_100_000) == 1_100_000


def test_transaction_sets_the_first_bits_of_a_large_bitmap(client: Any) -> None:
    transaction = client.pipeline()
    for number in range(10_000):
        transaction.setbit("bits", 99_999_999 - number * 9973, 1)
    assert transaction.execute() == [0] * 10_000
    assert client.bitcount("bits") == 10_000


def test_command_may_name_a_large_key_many_times(client: Any) -> None:
    client.sadd("set", b"x" * MB)
    assert client.sunionstore("union", ["set"] * 300) == 1


def test_sort_does_not_scan_its_options_for_each_item(client: Any) -> None:
    client.rpush("l", *[b"1"] * 60_000)
    assert client.execute_command("SORT", "l", *[b"ASC"] * 60_000, "GET", "#", "STORE", "sorted") == 60_000


def test_argument_above_the_limit_gets_an_error_that_names_it(client: Any) -> None:
    connection = client.connection_pool.get_connection()
    connection.send_packed_command([b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % (512 * MB + 1)])
    with pytest.raises(redis.ResponseError, match=r"invalid bulk length.*limits\.request"):
        connection.read_response()
    connection.disconnect()


@pytest.mark.full
def test_write_with_an_oversized_reply_reports_that_it_was_executed(tmp_path: Path) -> None:
    node = KvProcess(tmp_path, "limits: {output: 1MB}\n")
    try:
        with node.client() as client:
            client.xgroup_create("s", "g", "0", mkstream=True)
            for _ in range(3):
                client.xadd("s", {"f": "x" * 500_000})
                client.rpush("l", "x" * 500_000)
            for command in ("XREADGROUP GROUP g alice NOACK STREAMS s >", "LPOP l 3"):
                with pytest.raises(redis.ResponseError, match="was executed, but its reply was discarded"):
                    client.execute_command(*command.split())
            assert (client.xinfo_groups("s")[0]["lag"], client.llen("l")) == (0, 0)
    finally:
        node.stop()


@pytest.mark.full
def test_many_clients_may_fetch_a_large_value_before_any_reads_it(node: KvProcess, client: Any) -> None:
    client.set("page", b"x" * (20 * MB))
    with contextlib.ExitStack() as stack:
        readers = [stack.enter_context(socket.create_connection(("127.0.0.1", node.port), PATIENCE)) for _ in range(70)]
        for reader in readers:
            reader.sendall(b"GET page\r\n")
            reader.recv(1, socket.MSG_PEEK)
        for reader in readers:
            assert len(stack.enter_context(reader.makefile("rb")).read(20 * MB)) == 20 * MB
