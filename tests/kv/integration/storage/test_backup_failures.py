"""Restores that are interrupted, and backups during which a node fails."""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from fastcore.hashing import crc16_slot
from fastcore.resp import pack
from fastcore_services.cli.main import main
from fastcore_services.kv.transfer.backup import create_backup
from fastcore_services.kv.transfer.client import Connection, StoreClient
from fastcore_services.kv.transfer.manifest import Progress
from fastcore_services.kv.transfer.restore import restore
from fastcore_services.kv.transfer.writer import MARKER
from tests.kv.support.cluster import KvCluster, repeat_until_accepted, sharded_node
from tests.kv.support.process import KvProcess
from tests.kv.support.rdb import read_all

ITEMS = [f"{number:01000}" for number in range(1500)]
"""Enough for several commands, transactions and download chunks."""
KEYS = 300


class InterruptionError(Exception):
    pass


def connect(node: KvProcess) -> contextlib.closing[StoreClient]:
    return contextlib.closing(StoreClient(("127.0.0.1", node.port)))


def back_up(node: KvProcess, directory: Path, progress: Progress = lambda done, total: None) -> Path:
    with connect(node) as store:
        create_backup(store, directory, progress)
    return directory


def restore_into(node: KvProcess, directory: Path, progress: Progress = lambda done, total: None) -> None:
    with connect(node) as store:
        restore(directory, store, progress)


def once(action: Callable[[], object]) -> Progress:
    """Return a progress callback that calls `action` the first time."""
    pending = [action]
    return lambda done, total: pending.pop()() if pending else None


def interrupt() -> None:
    raise InterruptionError


def fill(client: Any) -> None:
    pipeline = client.pipeline(transaction=False)
    pipeline.rpush("list", *ITEMS).set("long", "x" * 1_500_000).xgroup_create("stream", "g", "0", mkstream=True)
    for number in range(KEYS):
        pipeline.set(f"key:{number}", ITEMS[number]).xadd("stream", {"n": number}, f"1-{number}")
    pipeline.execute()
    client.xreadgroup("g", "alice", {"stream": ">"}, count=10)


def check(client: Any) -> None:
    assert client.lrange("list", 0, -1) == ITEMS
    assert client.strlen("long") == 1_500_000
    assert [client.get(f"key:{number}") for number in range(KEYS)] == ITEMS[:KEYS]
    assert (client.xlen("stream"), client.xpending("stream", "g")["pending"]) == (KEYS, 10)
    assert not client.exists(MARKER)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"))
    yield process
    process.kill()


@pytest.fixture(scope="module")
def backup(node: KvProcess, tmp_path_factory: pytest.TempPathFactory) -> Path:
    with node.client() as client:
        client.flushall()
        fill(client)
    return back_up(node, tmp_path_factory.mktemp("backup"))


@pytest.fixture
def client(node: KvProcess, backup: Path) -> Iterator[Any]:
    """A client of the empty node."""
    with node.client() as connection:
        connection.flushall()
        yield connection


@pytest.fixture(scope="module", params=["sharded", "replicated"])
def nodes(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path_factory.mktemp("cluster"), groups=3, replicated=request.param == "replicated")
    yield cluster
    cluster.kill()


@pytest.fixture
def cluster(nodes: KvCluster) -> KvCluster:
    """An empty cluster whose nodes are all running."""
    nodes.start()
    nodes.wait_until_balanced()
    for member in nodes.running:
        with member.client() as client:
            repeat_until_accepted(client.flushall)
    return nodes


def test_restore_that_is_cut_off_at_any_write_can_be_run_again(
    node: KvProcess, backup: Path, client: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = Connection.send
    writes = 0
    monkeypatch.setattr("fastcore_services.kv.transfer.writer.VALUE_BYTES_MAX", 1 << 20)

    def send_and_fail(connection: Connection, requests: bytes) -> None:
        nonlocal writes
        send(connection, requests)
        if len(requests) > 1000 and (writes := writes - 1) < 0:
            interrupt()

    with monkeypatch.context() as patch:
        patch.setattr(Connection, "send", send_and_fail)
        for writes in range(6):  # noqa: B007
            with pytest.raises(InterruptionError):
                restore_into(node, backup)
    restore_into(node, backup)
    check(client)
    assert client.dbsize() == KEYS + 3
    with pytest.raises(FileExistsError, match=r"must be empty.*no interrupted restore"):
        restore_into(node, backup)


def test_delayed_write_of_an_interrupted_restore_has_no_effect(
    node: KvProcess, backup: Path, client: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = Connection.send
    delayed = list[tuple[Connection, bytes]]()

    def delay_keys(connection: Connection, requests: bytes) -> None:
        if b"RESTORE" in requests:
            delayed.append((connection, requests))
            interrupt()
        send(connection, requests)

    with connect(node) as stalled:
        with monkeypatch.context() as patch, pytest.raises(InterruptionError):
            patch.setattr(Connection, "send", delay_keys)
            restore(backup, stalled)
        restore_into(node, backup)
        [(connection, requests)] = delayed
        check(client)
        client.delete(*client.keys())
        connection.send(requests + pack("PING"))
        while connection.read_reply() != b"PONG":
            pass
    assert client.dbsize() == 0


def test_interrupted_restore_does_not_allow_overwriting_other_data(
    node: KvProcess, backup: Path, client: Any, tmp_path: Path
) -> None:
    other = back_up(node, tmp_path / "other")
    with pytest.raises(InterruptionError):
        restore_into(node, backup, once(interrupt))
    with pytest.raises(FileExistsError, match="another backup"):
        restore_into(node, other)
    with node.client(db=3) as application:
        application.set("list", "precious")
    with pytest.raises(FileExistsError, match=r"such as 'list' \(database 3"):
        restore_into(node, backup)
    client.flushdb()
    with pytest.raises(FileExistsError, match="must be empty"):
        restore_into(node, backup)


def test_restore_fails_if_the_store_is_emptied_meanwhile(node: KvProcess, backup: Path, client: Any) -> None:
    with pytest.raises(OSError, match="may have lost restored keys"):
        restore_into(node, backup, once(client.flushall))


def test_restore_continues_after_the_server_is_killed_and_restarted(node: KvProcess, backup: Path, client: Any) -> None:
    restore_into(node, backup, once(lambda: (node.kill(), node.start())))
    with node.client() as reconnected:
        check(reconnected)


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-ttl"])
def test_restore_fails_if_the_store_evicts_keys(node: KvProcess, client: Any, tmp_path: Path, policy: str) -> None:
    pipeline = client.pipeline(transaction=False)
    for number, item in enumerate(ITEMS):
        pipeline.set(f"key:{number}", item, ex=1000)
    pipeline.execute()
    directory = back_up(node, tmp_path / "backup")
    client.flushall()
    client.config_set("maxmemory", "1mb", "maxmemory-policy", policy)
    try:
        with connect(node) as store, pytest.raises(OSError, match="evicted"):
            restore(directory, store, skip_settings=True)
    finally:
        client.config_set("maxmemory", 0, "maxmemory-policy", "noeviction")


@pytest.mark.parametrize("percent", [85, 90, 95])
def test_restore_fails_if_its_last_write_exceeds_the_limit(
    node: KvProcess, client: Any, tmp_path: Path, percent: int
) -> None:
    for number in range(20):  # These need more memory than their commands suggest, so eviction starts late.
        client.zadd(f"ranks:{number}", dict.fromkeys(range(400), 0))
    needed = client.info("memory")["used_memory"]
    directory = back_up(node, tmp_path / "backup")
    client.flushall()
    client.config_set("maxmemory", needed * percent // 100, "maxmemory-policy", "allkeys-lru")
    try:
        with connect(node) as store, pytest.raises(OSError, match="maxmemory"):
            restore(directory, store, skip_settings=True)
    finally:
        client.config_set("maxmemory", 0, "maxmemory-policy", "noeviction")


def test_items_larger_than_the_request_limit_are_restored(
    node: KvProcess, client: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with node.client(2, db=2, decode_responses=False) as source:
        source.rpush("list", *ITEMS[:200])
        source.hset("{}hash", mapping={"large": "x" * 100_000, "small": 1})
        source.set("string", "x" * 100_000, pxat=5 * 10**12)
        source.xadd("stream", {"field": "x" * 100_000})
        source.xgroup_create("stream", "g", 0)
        source.set("small", 1)
        expected = read_all(source)
        directory = back_up(node, tmp_path / "backup")
    target = KvProcess(tmp_path, "limits: {request: 64KB}")
    try:
        with target.client(2, db=2, decode_responses=False) as restored:
            with pytest.raises(InterruptionError), monkeypatch.context() as patch:
                send = Connection.send
                patch.setattr(
                    Connection, "send", lambda c, data: interrupt() if b"RESTOREFROM" in data else send(c, data)
                )
                restore_into(target, directory)
            restore_into(target, directory)
            assert read_all(restored) == expected
    finally:
        target.kill()


@pytest.mark.full
def test_second_run_does_not_repeat_increments_or_siblings(tmp_path: Path) -> None:
    settings = "leaderless: [{prefix: 'views:', kind: counter}, {prefix: 'cart:', kind: siblings}]"
    with contextlib.ExitStack() as stack:
        source = sharded_node(tmp_path, settings)
        target = sharded_node(tmp_path, settings)
        stack.callback(source.kill)
        stack.callback(target.kill)
        with source.client() as client:
            client.pipeline(transaction=False).incrby("views:a", 5).set("cart:a", "left").set(
                "cart:a", "right"
            ).execute()
        directory = back_up(source, tmp_path / "backup")
        with pytest.raises(InterruptionError):
            restore_into(target, directory, lambda done, total: interrupt() if done == total else None)
        restore_into(target, directory)
        with target.client(decode_responses=False) as client:
            assert client.get("views:a") == b"5"
            assert sorted(client.execute_command("SIBLINGS", "cart:a")[1:]) == [b"left", b"right"]


@pytest.mark.full
def test_restore_and_backup_survive_the_loss_of_a_node(
    cluster: KvCluster, node: KvProcess, backup: Path, client: Any, tmp_path: Path
) -> None:
    leader = next(member for member in cluster.running if member.get("/status")["led_groups"])
    follower, third = (member for member in cluster.running if member is not leader)
    with pytest.raises(InterruptionError):
        restore_into(follower, backup, once(interrupt))
    restore_into(leader, backup, once(leader.kill))
    backups = [back_up(follower, tmp_path / "degraded")]
    cluster.start()
    cluster.wait_until_balanced()
    backups += [back_up(member, tmp_path / str(member.port)) for member in cluster.running]
    backups.append(back_up(third, tmp_path / "killed", once(third.kill)))
    backups.append(tmp_path / "alternatives")
    assert main(["kv", "backup", str(backups[-1]), "--host", f"127.0.0.1:{third.port},127.0.0.1:{leader.port}"]) == 0
    for directory in backups:
        client.flushall()
        restore_into(node, directory)
        check(client)
        assert client.dbsize() == KEYS + 3


@pytest.mark.full
def test_databases_are_restored_unless_the_cluster_is_sharded(
    cluster: KvCluster, node: KvProcess, client: Any, tmp_path: Path
) -> None:
    for db in (0, 7):
        with node.client(db=db) as source:
            source.rpush("list", db)
    directory = back_up(node, tmp_path / "backup")
    target = cluster.nodes[1]
    with connect(target) as store:
        if store.is_sharded:
            with pytest.raises(OSError, match="keys in database 7"):
                restore(directory, store)
            assert not any(store.connection(address).execute("DBSIZE") for _, _, address in store.leaders)
        else:
            restore(directory, store)
            for db in (0, 7):
                with target.client(db=db) as restored:
                    assert restored.lrange("list", 0, -1) == [str(db)]


LIBRARY = "#!lua name=library\nredis.register_function('first', function(keys) return keys[1] end)"


@pytest.mark.full
def test_functions_users_and_parameters_are_restored(cluster: KvCluster, tmp_path: Path) -> None:
    source = KvProcess(tmp_path)
    target = cluster.nodes[2]
    try:
        with source.client() as client:
            fill(client)
            client.function_load(LIBRARY)
            client.config_set("notify-keyspace-events", "Ex")
            client.execute_command("ACL", "SETUSER", "reader", "on", ">secret", "~key:*", "+get", "(~list +llen)")
            user = client.execute_command("ACL", "GETUSER", "reader")
        directory = back_up(source, tmp_path / "backup")
    finally:
        source.kill()
    with connect(target) as store:
        if store.is_sharded:
            with pytest.raises(OSError, match="--skip-settings"):
                restore(directory, store)
        restore(directory, store, skip_settings=store.is_sharded)
        for key in (b"a", b"b", b"c"):  # These belong to different groups of a sharded cluster.
            assert store.execute(crc16_slot(key), "FCALL", "first", 1, key) == key
        if not store.is_sharded:
            with target.client() as client:
                check(client)
                assert client.execute_command("ACL", "GETUSER", "reader") == user
                assert client.config_get("notify-keyspace-events") == {"notify-keyspace-events": "xE"}
