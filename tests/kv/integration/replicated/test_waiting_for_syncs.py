"""A request waits only for the disk syncs that it depends on."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.kv.support import hosts
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.kv.support.redis_twin import Word
from tests.kv.support.scripts import Pending
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually

INCREMENT = "return redis.call('incr', KEYS[1])"
ANNOUNCE = "return redis.call('publish', 'news', ARGV[1])"
REPEATS = 100
Command = tuple[Word, ...]
BETWEEN_WRITES: dict[str, list[Command]] = {
    "transaction": [("MULTI",), ("INCR", "n"), ("EXPIRE", "n", 60), ("EXEC",)],
    "read-only transaction": [("MULTI",), ("GET", "n"), ("PING",), ("EXEC",)],
    "script in a transaction": [("MULTI",), ("EVAL", INCREMENT, 1, "n"), ("GET", "n"), ("EXEC",)],
    "discarded": [("MULTI",), ("INCR", "n"), ("DISCARD",), ("UNWATCH",)],
    "aborted": [("MULTI",), ("INCR", "n"), ("INCR",), ("EXEC",), ("EXEC",)],
    "reads": [("GET", "n"), ("DBSIZE",), ("TYPE", "n"), ("ECHO", "text")],
    "scripts": [("SCRIPT", "LOAD", INCREMENT), ("EVAL", INCREMENT, 1, "n"), ("SCRIPT", "EXISTS", "0" * 40)],
    "streams": [("XADD", "s", "0-*", "f", 1), ("XREAD", "STREAMS", "s", "$"), ("XTRIM", "s", "MAXLEN", 1)],
    "databases": [("SELECT", 3), ("INCRBY", "n", 5), ("SELECT", 0)],
    "messages": [("PUBLISH", "news", 1), ("EVAL", ANNOUNCE, 0, 2), ("PUBSUB", "NUMPAT")],
    "server": [("CLIENT", "SETNAME", "a"), ("CLIENT", "GETNAME"), ("CONFIG", "GET", "timeout"), ("INFO", "none")],
}


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("kv")


@pytest.fixture(scope="module")
def cluster(directory: Path) -> Iterator[KvCluster]:
    source = Path(hosts.__file__).with_name("failing_disk.c")
    library = directory / hosts.SHIM
    subprocess.run(["gcc", "-shared", "-fPIC", "-o", library, source], check=True)
    preload = f"{os.environ.get('LD_PRELOAD', '')} {library}"
    environments = {i: {"LD_PRELOAD": preload, "FASTCORE_FAILING_DISK": f"{directory}/disk-{i}"} for i in (1, 2, 3)}
    nodes = KvCluster(directory, replicated=True, environments=environments)
    try:
        eventually(lambda: all(node.get("/status")["connected"] == 2 for node in nodes.running), "all connections")
        yield nodes
    finally:
        nodes.kill()


@pytest.fixture(scope="module")
def single(directory: Path) -> Iterator[KvProcess]:
    node = KvProcess(directory)
    yield node
    node.kill()


@pytest.fixture(scope="module")
def reference(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    with contextlib.closing(RedisServer(tmp_path_factory.mktemp("redis"))) as server:
        yield server


@contextlib.contextmanager
def held_syncs(cluster: KvCluster, *nodes: KvProcess) -> Iterator[None]:
    files = [node.file.with_name(f"disk-{number}") for number, node in cluster.nodes.items() if node in nodes]
    for file in files:
        file.write_text("lags")
    try:
        yield
    finally:
        for file in files:
            file.unlink()


def replies_to(node: KvProcess | RedisServer, commands: list[Command]) -> list[Any]:
    with Pending(node, *commands) as pending:
        return [pending.reply() for _ in commands]


@pytest.mark.parametrize("through", ["single", "leader", "follower"])
@pytest.mark.parametrize("case", BETWEEN_WRITES)
def test_pipeline_shares_its_log_entries_whatever_it_mixes(
    single: KvProcess, cluster: KvCluster, reference: RedisServer, case: str, through: str
) -> None:
    logger = single if through == "single" else cluster.leader()
    node = cluster.followers()[0] if through == "follower" else logger
    commands = [("FLUSHALL",), *[("INCR", "n"), *BETWEEN_WRITES[case]] * REPEATS]
    before = logger.count_entries()
    assert replies_to(node, commands) == replies_to(reference, commands)
    assert logger.count_entries() - before < REPEATS / 4


def test_reads_and_messages_do_not_wait_for_the_writes_of_other_clients(cluster: KvCluster) -> None:
    leader = cluster.leader()
    nodes = cluster.running
    assert replies_to(leader, [("SET", "b", "old"), ("SET", "a", 0)]) == [("+", b"OK")] * 2
    with contextlib.ExitStack() as stack:
        with held_syncs(cluster, *nodes):
            before = leader.count_entries()
            writers = [stack.enter_context(Pending(node, ("INCR", "a"))) for node in nodes]
            eventually(lambda: leader.count_entries() >= before + len(nodes), "the writes are in the log")
            writers += [stack.enter_context(Pending(node, ("EVAL", INCREMENT, 1, "a"))) for node in nodes]
            for node in nodes:
                with node.client(2) as client, client.pubsub() as subscriber:
                    assert client.get("b") == "old"
                    assert client.pipeline().get("a").exists("b").execute() == ["0", 1]
                    subscriber.subscribe("news")
                    assert subscriber.get_message(timeout=None)["type"] == "subscribe"
                    for publisher in nodes:
                        replies_to(publisher, [("PUBLISH", "news", "text")])
                        assert subscriber.get_message(timeout=None)["data"] == "text"
        assert sorted(int(writer.reply()[1]) for writer in writers) == list(range(1, 7))


def test_scripts_through_a_follower_do_not_wait_for_its_disk(cluster: KvCluster) -> None:
    leader = cluster.leader()
    follower = cluster.followers()[0]
    with held_syncs(cluster, follower), follower.client() as client, leader.client() as other:
        client.delete("n")
        for count in range(0, 20, 2):
            assert (client.eval(INCREMENT, 1, "n"), other.incr("n")) == (count + 1, count + 2)


def test_plain_messages_are_not_written_to_disk(cluster: KvCluster) -> None:
    secret = os.urandom(16).hex()
    for node in cluster.running:
        replies_to(node, [("PUBLISH", "news", secret), ("SET", "k", "kept" * 8), ("PUBLISH", "news", secret)])
        replies_to(node, [("SET", "k", "last")])
    stored = b"".join(path.read_bytes() for path in cluster.leader().data.rglob("*") if path.is_file())
    assert b"kept" * 8 in stored and secret.encode() not in stored


def test_messages_of_a_connection_keep_their_order_however_they_are_published(cluster: KvCluster) -> None:
    def publish(way: int, text: int) -> list[Command]:
        plain: list[Command] = [("PUBLISH", "news", text)]
        ways = [plain, [("SET", "k", 1), *plain], [("EVAL", ANNOUNCE, 0, text)], [("MULTI",), *plain, ("EXEC",)]]
        return ways[way]

    ways = [way for first in range(4) for second in range(4) for way in (first, second)]
    with contextlib.ExitStack() as stack:
        subscribers = [stack.enter_context(Pending(node, ("SUBSCRIBE", "news"))) for node in cluster.running]
        for subscriber in subscribers:
            subscriber.reply()
        for node in cluster.running:
            replies_to(node, [command for text, way in enumerate(ways) for command in publish(way, text)])
            for text, way in enumerate(ways):
                replies_to(node, publish(way, text))
            for subscriber in subscribers:
                assert [int(subscriber.reply()[1][2][1]) for _ in ways * 2] == list(range(len(ways))) * 2


def test_subscriber_that_does_not_read_is_closed_at_32_megabytes(single: KvProcess) -> None:
    with Pending(single, ("SUBSCRIBE", "large")) as subscriber, single.client() as client:
        subscriber.reply()
        receivers = [client.publish("large", "x" * (1 << 20)) for _ in range(50)]
    assert receivers[:30] == [1] * 30 and receivers[-1] == 0
