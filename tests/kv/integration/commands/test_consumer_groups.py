"""Stream consumer groups: long histories compared with Redis, and blocked readers."""

import random
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore.resp import pack
from tests.kv.support.cluster import KvCluster
from tests.kv.support.command_cases import normalize
from tests.kv.support.process import KvProcess
from tests.kv.support.redis_twin import RedisTwin, Word
from tests.support.redis_server import RedisServer
from tests.support.seeds import SEED
from tests.support.waiting import SECONDS, eventually

Block = Callable[..., socket.socket]


@pytest.fixture(scope="module")
def reference(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    server = RedisServer(tmp_path_factory.mktemp("redis"))
    yield server
    server.close()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"))
    yield process
    process.stop()


@pytest.fixture
def client(node: KvProcess) -> Iterator[Any]:
    with node.client(protocol=2) as connection:
        connection.flushall()
        connection.xgroup_create("s", "g", "$", mkstream=True)
        yield connection


@pytest.fixture
def block(node: KvProcess, client: Any) -> Iterator[Block]:
    """Return a function that blocks a new connection in XREADGROUP on the stream "s"."""
    with ExitStack() as stack:

        def start(group: str = "g", consumer: str = "alice", *options: Word) -> socket.socket:
            before = client.info("clients")["blocked_clients"]
            reader = stack.enter_context(socket.create_connection(("127.0.0.1", node.port), SECONDS))
            reader.sendall(pack("XREADGROUP", *options, "GROUP", group, consumer, "BLOCK", 0, "STREAMS", "s", ">"))
            eventually(lambda: client.info("clients")["blocked_clients"] > before, "the reader blocks")
            return reader

        yield start
    eventually(lambda: client.info("clients")["blocked_clients"] == 0, "the readers are gone")


def random_command(rng: random.Random, newest: int) -> list[Word]:
    def entry() -> int:
        return max(0, newest - rng.randrange(rng.choice([5, 300])))

    def maybe(*words: Word) -> tuple[Word, ...]:
        return words if rng.random() < 0.4 else ()

    group = rng.choice(["g", "gg", ""])
    consumer = rng.choice(["a", "ab", "b", ""])
    count = maybe("COUNT", rng.randrange(9))
    rare: list[list[Word]] = [
        ["XGROUP", "DESTROY", "s", group],
        ["XGROUP", "DELCONSUMER", "s", group, consumer],
        ["XGROUP", "CREATECONSUMER", "s", group, consumer],
        ["XGROUP", "SETID", "s", group, rng.choice([entry(), "$", 0]), *maybe("ENTRIESREAD", entry())],
        ["XSETID", "s", newest, *maybe("ENTRIESADDED", newest), *maybe("MAXDELETEDID", entry())],
        ["XTRIM", "s", "MAXLEN", rng.choice([0, 2, 200, 200])],
        ["XDEL", "s", entry(), entry()],
        ["XINFO", "STREAM", "s", *maybe("FULL", *count)],
    ]
    return rng.choice([
        *[["XADD", "s", newest, "f", "v"]] * 4,
        ["XGROUP", "CREATE", "s", group, rng.choice([entry(), "$", 0]), "MKSTREAM"],
        ["XREADGROUP", "GROUP", group, consumer, *count, *maybe("NOACK"), "STREAMS", "s", ">"],
        ["XREADGROUP", "GROUP", group, consumer, *count, "STREAMS", "s", entry()],
        ["XACK", "s", group, entry(), entry()],
        ["XCLAIM", "s", group, consumer, 0, entry(), entry(), *maybe("FORCE"), *maybe("JUSTID"), *maybe("TIME", 5),
         *maybe("RETRYCOUNT", 7), *maybe("LASTID", entry())],
        ["XAUTOCLAIM", "s", group, consumer, rng.choice([0, 10**9]), entry(), *count, *maybe("JUSTID")],
        ["XPENDING", "s", group, *maybe(*maybe("IDLE", 10**9), entry(), "+", 5, *maybe(consumer))],
        ["XINFO", "GROUPS", "s"],
        ["XINFO", "CONSUMERS", "s", group],
        rng.choice(rare),
    ])  # fmt: skip


@pytest.mark.parametrize("protocol", [2, 3])
def test_long_history_of_one_stream_matches_redis(reference: RedisServer, protocol: int) -> None:
    rng = random.Random(SEED + protocol)
    with RedisTwin(reference.port, protocol) as twin:
        for first in range(0, 6000, 100):
            commands = [random_command(rng, number // 3) for number in range(first, first + 100)]
            for command in commands:
                twin.queue_for_redis(*command)
            for command, expected in zip(commands, twin.redis_replies(), strict=True):
                name = str(command[0]).lower()
                actual = twin.run(*command)
                assert actual is not None
                assert normalize(name, actual) == normalize(name, expected), f"seed {SEED}: {command}"


def test_entry_wakes_the_first_reader_of_every_group(client: Any, block: Block) -> None:
    groups = [f"group {number}" for number in range(20)]
    for group in groups:
        client.xgroup_create("s", group, "$")
    first = [block(group, "first") for group in groups]
    second = [block(group, "second") for group in groups]
    client.xadd("s", {"f": "v"}, "1-1")
    assert all(b"1-1" in reader.recv(1000) for reader in first)
    assert client.info("clients")["blocked_clients"] == len(second)
    client.xadd("s", {"f": "v"}, "2-1")
    assert all(b"2-1" in reader.recv(1000) for reader in second)


def test_entries_of_one_script_are_shared_among_the_blocked_readers(client: Any, block: Block) -> None:
    readers = [block("g", f"consumer {number}", "NOACK", "COUNT", 1) for number in range(5)]
    client.eval("for i = 1, 5 do redis.call('xadd', 's', i, 'f', 'v') end", 0)
    assert all(b"%d-0" % number in reader.recv(1000) for number, reader in enumerate(readers, 1))
    assert client.xpending("s", "g")["pending"] == 0


def test_rewinding_the_group_wakes_its_reader(client: Any, block: Block) -> None:
    client.xadd("s", {"f": "v"}, "1-1")
    client.xgroup_setid("s", "g", "$")
    reader = block()
    client.xgroup_setid("s", "g", "0")
    assert b"1-1" in reader.recv(1000)


@pytest.mark.parametrize(
    "command",
    [
        "DEL s",
        "SET s text",
        "RENAME s t",
        "MOVE s 1",
        "SWAPDB 0 1",
        "FLUSHDB",
        "FLUSHALL",
        "PEXPIRE s 1",
        "XGROUP DESTROY s g",
    ],
)
def test_blocked_readers_get_an_error_when_their_group_disappears(client: Any, block: Block, command: str) -> None:
    readers = [block(), block("g", "bob")]
    client.execute_command(*command.split())
    expected = b"-NOGROUP the consumer group" if "DESTROY" in command else b"-UNBLOCKED the stream key no longer exists"
    for reader in readers:
        assert reader.recv(1000).startswith(expected)


def log_entries(node: KvProcess) -> int:
    return int(node.get("/metrics").split("\nfastcore_kv_log_entries_total ")[1].split()[0])


def check_idle_polls_are_not_logged(node: KvProcess, client: Any, timeouts: list[int | None]) -> None:
    before = log_entries(node)
    for timeout in timeouts:
        assert not client.xreadgroup("g", "alice", {"s": ">"}, block=timeout)
    assert log_entries(node) == before


def test_idle_polls_write_nothing_to_the_log(node: KvProcess, client: Any) -> None:
    check_idle_polls_are_not_logged(node, client, [1, 1, None])


@pytest.mark.full
def test_replicated_nodes_do_not_log_idle_polls_and_deliver_each_entry_once(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, replicated=True)
    with ExitStack() as stack:
        stack.callback(cluster.kill)
        cluster.wait_until_balanced()
        clients = [stack.enter_context(node.client()) for node in cluster.nodes.values()]
        for node, client in zip(cluster.nodes.values(), clients, strict=True):
            client.delete("s")
            client.xgroup_create("s", "g", "$", mkstream=True)
            check_idle_polls_are_not_logged(node, client, [1, 1, 1])
        clients[0].xgroup_setid("s", "g", "$")
        readers = [
            stack.enter_context(socket.create_connection(("127.0.0.1", n.port), SECONDS)) for n in cluster.running
        ]
        for reader in readers:
            reader.sendall(pack("XREADGROUP", "GROUP", "g", "alice", "COUNT", 1, "BLOCK", 0, "STREAMS", "s", ">"))
        eventually(lambda: all(client.info()["blocked_clients"] for client in clients), "the readers block")
        added = [client.xadd("s", {"f": "v"}).encode() for client in clients]
        assert sorted(reader.recv(1000).split(b"\r\n")[7] for reader in readers) == sorted(added)


def test_group_can_be_destroyed_but_not_created_at_the_memory_limit(tmp_path: Path) -> None:
    node = KvProcess(tmp_path, "limits: {memory: 1MB}")
    try:
        with node.client() as client:
            client.xgroup_create("s", "g", "$", mkstream=True)
            client.set("large", "x" * 2_000_000)
            with pytest.raises(redis.OutOfMemoryError):
                client.xgroup_create("s", "other")
            assert client.xgroup_destroy("s", "g")
    finally:
        node.kill()


def test_group_commands_send_the_same_notifications_as_redis(node: KvProcess, reference: RedisServer) -> None:
    commands = """XGROUP CREATE e g 0 MKSTREAM; XADD e 1 f v; XREADGROUP GROUP g a STREAMS e >; XCLAIM e g b 0 1;
        XAUTOCLAIM e g c 0 0; XGROUP CREATECONSUMER e g c; XGROUP CREATECONSUMER e g d; XACK e g 1; XSETID e 2;
        XGROUP DELCONSUMER e g d; XGROUP DELCONSUMER e g d; XGROUP SETID e g 0; XGROUP DESTROY e g; DEL e"""

    def events(port: int) -> list[bytes]:
        with redis.Redis(port=port, socket_timeout=SECONDS) as client, client.pubsub() as listener:
            client.config_set("notify-keyspace-events", "KA")
            listener.subscribe("__keyspace@0__:e")
            messages = (message["data"] for message in listener.listen())
            next(messages)
            for command in commands.split(";"):
                client.execute_command(*command.split())
            client.config_set("notify-keyspace-events", "")
            return list(iter(messages.__next__, b"del"))

    assert events(node.port) == events(reference.port)


def test_group_can_be_read_from_a_script_and_with_once(client: Any) -> None:
    for number in (1, 2, 3):
        client.xadd("s", {"f": "v"}, str(number))
    read = ["XREADGROUP", "GROUP", "g", "streams", "COUNT", 1, "STREAMS", "s", ">"]
    assert client.eval("return redis.call(unpack(ARGV))", 0, *read) == [["s", [["1-0", ["f", "v"]]]]]
    for _ in range(2):
        assert client.execute_command("ONCE", "token", 60_000, *read) == [["s", [["2-0", ["f", "v"]]]]]
    with pytest.raises(redis.ResponseError, match="non-blocking"):
        client.execute_command("ONCE", "other", 60_000, read[0], "BLOCK", 0, *read[1:])
    assert client.xpending("s", "g")["pending"] == 2


def test_reader_can_block_on_hundreds_of_streams(client: Any) -> None:
    assert not client.xread({f"s{number}": "$" for number in range(1000)}, block=1)


def test_trimming_stops_at_its_limit_also_after_a_restart(tmp_path: Path) -> None:
    node = KvProcess(tmp_path)
    trim = ["XTRIM", "s", "MINID", "~", 90, "LIMIT", 2]
    try:
        with node.client(protocol=2) as client:
            client.eval("for i = 1, 100 do redis.call('xadd', 's', i, 'f', 'v') end", 0)
            assert client.execute_command(*trim) == 2
            assert client.eval("return redis.call(unpack(ARGV))", 0, *trim) == 2
            assert [client.execute_command("ONCE", "token", 60_000, *trim) for _ in range(2)] == [2, 2]
            assert client.pipeline().xlen("s").execute_command(*trim).xlen("s").execute() == [94, 2, 92]
            assert client.xadd("s", {"limit": 1}, "101", maxlen=0, limit=3) == "101-0"
            with pytest.raises(redis.ResponseError, match="equal or smaller"):
                client.xadd("s", {"f": "v"}, "1", maxlen=0, limit=3)
            assert client.xtrim("missing", maxlen=0, limit=3) == 0
            assert client.xtrim("s", maxlen=89, limit=50) == 1
            assert client.xtrim("s", maxlen=80, limit=0) == 9
        node.kill()
        node.start()
        with node.client() as client:
            assert [entry for entry, _ in client.xrange("s")] == [f"{number}-0" for number in range(22, 102)]
    finally:
        node.kill()
