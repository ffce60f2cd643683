"""`fastcore kv import --follow` from fastcore, and into a sharded cluster."""

import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from fastcore._internal.kvtransfer import MARKER
from fastcore.hashing import crc16_slot
from fastcore_services.cli.main import main
from fastcore_services.kv.transfer.client import StoreClient
from tests.kv.support.cluster import KvCluster, sharded_node
from tests.kv.support.follow import NO_DELAY, SERVERS, Importer
from tests.kv.support.process import KvProcess
from tests.kv.support.workload import Workload, check_equal, connect, read_contents, read_specs
from tests.support.redis_server import RedisServer
from tests.support.short_runs import runs
from tests.support.waiting import eventually

LIBRARY = "#!lua name=%s\nredis.register_function('%s', function() return 42 end)"
Follow = Callable[..., Importer]


@pytest.fixture(scope="module")
def running_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path_factory.mktemp("shards"), groups=6)
    yield cluster
    cluster.kill()


@pytest.fixture
def shards(running_cluster: KvCluster) -> list[int]:
    """The ports of an empty sharded cluster."""
    running_cluster.start()
    running_cluster.wait_until_balanced()
    ports = [node.port for node in running_cluster.nodes.values()]
    with closing(StoreClient(("127.0.0.1", ports[0]))) as store:
        store.execute_on_leaders("FLUSHALL")
        store.execute_on_leaders("FUNCTION", "FLUSH")
    return ports


@pytest.fixture(scope="module")
def running_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("source"), "write: memory\n")
    yield process
    process.kill()


@pytest.fixture
def node(running_node: KvProcess) -> KvProcess:
    """An empty standalone node."""
    with running_node.client() as client:
        client.flushall(), client.function_flush(), client.config_resetstat()
    return running_node


@pytest.fixture(params=["fastcore", *SERVERS])
def source(request: pytest.FixtureRequest, node: KvProcess, tmp_path: Path) -> Iterator[int]:
    """The port of an empty source of each kind."""
    if request.param == "fastcore":
        yield node.port
        return
    with closing(RedisServer(tmp_path, NO_DELAY, command=request.param)) as server:
        yield server.port


@pytest.fixture
def follow(tmp_path: Path) -> Iterator[Follow]:
    """Return a function that starts an importer from one port to another."""
    with ExitStack() as stack:
        yield lambda source, target, **options: stack.enter_context(
            closing(Importer(tmp_path, f"redis://127.0.0.1:{source}", "--port", target, **options))
        )


def send(port: int, *commands: str) -> None:
    with connect(port) as server:
        for command in commands:
            server.execute(*command.split())


def create_workload(node: KvProcess, databases: bool = False) -> Workload:
    return Workload(read_specs(node.port), databases)


@pytest.mark.parametrize("kind", ["fastcore", *(pytest.param(path, marks=pytest.mark.full) for path in SERVERS)])
def test_shards_equal_the_source_after_random_writes(
    kind: str, node: KvProcess, shards: list[int], follow: Follow, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        port = node.port
        if kind != "fastcore":
            port = stack.enter_context(closing(RedisServer(tmp_path, NO_DELAY, command=kind))).port
        workload = Workload(read_specs(node.port), for_redis=kind != "fastcore")
        with workload.running(port):
            workload.wait_for_steps(300)
            importer = follow(port, shards[0])
            importer.wait_for("caught up")
            workload.wait_for_steps(runs(2000))
        importer.finish()
        assert "the import is complete" in importer.output and "replacing" not in importer.output
        assert check_equal(port, shards) > 50


@pytest.mark.full
def test_all_databases_of_a_node_are_copied_to_a_store_without_shards(
    node: KvProcess, follow: Follow, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        stack.callback((target := KvProcess(tmp_path)).kill)
        workload = create_workload(node, databases=True)
        with workload.running(node.port):
            importer = follow(node.port, target.port, is_never_safe=True)
            importer.wait_for("caught up")
            workload.wait_for_steps(1000)
            send(node.port, "SWAPDB 0 1")
            importer.wait_for("replacing the store's keys"), importer.wait_for("caught up")
            workload.wait_for_steps(2000)
        importer.finish()
        assert check_equal(node.port, [target.port]) > 50


@pytest.mark.full
def test_changes_without_a_keyspace_event_are_copied(source: int, shards: list[int], follow: Follow) -> None:
    for name in ("read", "acknowledged", "claimed"):
        send(source, f"XADD {name} 1 a 1", f"XADD {name} 2 a 2", f"XGROUP CREATE {name} g 0")
        send(source, f"XREADGROUP GROUP g c COUNT 1 STREAMS {name} >")
    with connect(source) as server:
        server.execute("FUNCTION", "LOAD", LIBRARY % ("old", "old"))
        importer = follow(source, shards[0])
        importer.wait_for("safe to switch")
        send(source, "XREADGROUP GROUP g c STREAMS read >", "XACK acknowledged g 1", "XCLAIM claimed g c 0 1")
        server.execute("FUNCTION", "DELETE", "old")
        server.execute("FUNCTION", "LOAD", LIBRARY % ("new", "new"))
    importer.finish()
    assert check_equal(source, shards) == 4


@pytest.mark.full
def test_flush_removes_the_keys_from_all_shards(source: int, shards: list[int], follow: Follow) -> None:
    send(source, *(f"SET {number} 1" for number in range(50)))
    importer = follow(source, shards[0], is_never_safe=True)
    importer.wait_for("caught up")
    send(source, "FLUSHALL")
    importer.wait_for("replacing the store's keys"), importer.wait_for("caught up")
    assert set(read_contents(shards)) == {(0, MARKER)}
    send(source, "SET early 1", "FLUSHDB", "SET late 1")
    importer.finish()
    assert set(read_contents(shards)) == {(0, b"late")}


@pytest.mark.full
def test_key_that_expires_in_the_store_returns_if_the_source_has_extended_its_ttl(
    source: int, shards: list[int], follow: Follow
) -> None:
    importer = follow(source, shards[0])
    importer.wait_for("caught up")
    send(source, "SET session 1 PX 3000")
    eventually(lambda: (0, b"session") in read_contents(shards), "the copy")
    importer.process.send_signal(signal.SIGSTOP)
    send(source, "EXPIRE session 900")
    eventually(lambda: (0, b"session") not in read_contents(shards), "the expiry")
    importer.process.send_signal(signal.SIGCONT)
    importer.finish()
    assert check_equal(source, shards) == 1


@pytest.mark.full
def test_value_that_exceeds_the_request_limit_of_the_store_is_copied(
    node: KvProcess, shards: list[int], follow: Follow
) -> None:
    importer = follow(node.port, shards[0])
    importer.wait_for("caught up")
    send(node.port, "SETRANGE large 5000000 x")
    importer.finish()
    assert check_equal(node.port, shards) == 1


@pytest.mark.full
def test_second_run_removes_the_keys_that_were_deleted_meanwhile(
    source: int, shards: list[int], follow: Follow
) -> None:
    send(source, "MSET kept 1 deleted 1")
    importer = follow(source, shards[0], is_never_safe=True)
    importer.wait_for("caught up")
    importer.close()
    send(source, "DEL deleted")
    importer = follow(source, shards[0])
    importer.wait_for("caught up")
    importer.finish()
    assert set(read_contents(shards)) == {(0, b"kept")}


@pytest.mark.full
@pytest.mark.parametrize("event", ["flush", "second run"])
def test_writes_to_the_store_survive_after_it_was_safe_to_switch(
    event: str, source: int, shards: list[int], follow: Follow
) -> None:
    send(source, "SET old 1")
    importer = follow(source, shards[0])
    importer.wait_for("safe to switch")
    with closing(StoreClient(("127.0.0.1", shards[0]))) as store:
        store.execute(crc16_slot(b"new"), "SET", "new", 1)
        if event == "flush":
            send(source, "FLUSHALL")
        else:
            importer.close()
            importer = follow(source, shards[0])
        importer.check_refuses_to_empty(lambda: store.execute(crc16_slot(b"new"), "EXISTS", "new") == 1)
    assert main(["kv", "import", "--accept", "--port", str(shards[0])]) == 0
    assert set(read_contents(shards)) == {(0, b"old"), (0, b"new")}


@pytest.mark.full
def test_copy_survives_the_crash_and_return_of_a_node_of_the_store(
    node: KvProcess, running_cluster: KvCluster, shards: list[int], follow: Follow
) -> None:
    workload = create_workload(node)
    with workload.running(node.port):
        importer = follow(node.port, shards[0])
        importer.wait_for("caught up")
        running_cluster.nodes[1].kill()
        importer.wait_for("waiting for the store"), importer.wait_for("caught up")
        running_cluster.start()
        running_cluster.wait_until_balanced()
        workload.wait_for_steps(200)
    importer.finish()
    assert "replacing" not in importer.output and check_equal(node.port, shards) > 50


@pytest.mark.full
@pytest.mark.parametrize("through", ["leader", "follower"])
def test_copy_survives_a_failover_of_a_replicated_source(
    through: str, node: KvProcess, shards: list[int], follow: Follow, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        stack.callback((cluster := KvCluster(tmp_path, replicated=True)).kill)
        leader = cluster.leader()
        follower, other = cluster.followers()
        workload = create_workload(node)
        with workload.running(other.port):
            importer = follow(leader.port if through == "leader" else follower.port, shards[0], is_never_safe=True)
            importer.wait_for("caught up")
        leader.kill()
        send(other.port, "SET after-the-crash 1")
        with workload.running(other.port):
            workload.wait_for_steps(500)
        importer.finish()
        assert ("replacing the store's keys" in importer.output) == (through == "leader")
        assert check_equal(other.port, shards) > 20


@pytest.mark.full
def test_store_is_kept_if_the_source_restarts_without_its_keys(
    shards: list[int], follow: Follow, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        stack.callback((source := KvProcess(tmp_path, "write: memory\n")).kill)
        send(source.port, "SET precious 1")
        importer = follow(source.port, shards[0], is_never_safe=True)
        importer.wait_for("caught up")
        source.kill(), source.start()
        importer.wait_for("the store may have the only copy")
        assert importer.process.wait(60) == 1 and (0, b"precious") in read_contents(shards)


@pytest.mark.full
@pytest.mark.parametrize("kind", ["fastcore", "redis"])
def test_copy_is_accepted_after_the_source_has_stopped(
    kind: str, shards: list[int], follow: Follow, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        source = KvProcess(tmp_path) if kind == "fastcore" else RedisServer(tmp_path, NO_DELAY)
        stack.callback(source.kill if isinstance(source, KvProcess) else source.close)
        send(source.port, "SET a 1")
        importer = follow(source.port, shards[0])
        importer.wait_for("safe to switch")
        source.stop()
        importer.finish()
        assert "accepted as it is" in importer.output and set(read_contents(shards)) == {(0, b"a")}


@pytest.mark.full
def test_import_fails_if_the_source_starts_to_use_another_database(
    source: int, shards: list[int], follow: Follow
) -> None:
    send(source, "SET a 0")
    importer = follow(source, shards[0])
    importer.wait_for("caught up")
    send(source, "SELECT 2", "SET a 2")
    importer.wait_for("1 in database 2")
    assert importer.process.wait(60) == 1


@pytest.mark.full
def test_deletion_in_another_database_spares_the_key_of_the_same_name(
    source: int, shards: list[int], follow: Follow
) -> None:
    send(source, "SET a 0")
    importer = follow(source, shards[0])
    importer.wait_for("caught up")
    send(source, "MULTI", "SELECT 2", "SET a 2", "DEL a", "EXEC")
    importer.finish()
    assert check_equal(source, shards) == 1


@pytest.mark.parametrize("flags", [["--follow"], []])
def test_obstacles_to_sharding_are_reported_before_anything_is_written(
    flags: list[str], node: KvProcess, shards: list[int], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    send(node.port, "SADD _kombu.binding.emails x", "SADD rq:queues x", "MGET a b", "ACL SETUSER worker")
    send(node.port, "SELECT 3", "MSET a 1 b 2", "MOVE a 4")
    url = f"redis://127.0.0.1:{node.port}"
    assert main(["kv", "import", url, "--port", str(shards[0]), "--work-dir", str(tmp_path), *flags]) == 1
    send(node.port, "ACL DELUSER worker")
    output = capsys.readouterr().err
    for text in ("Celery does not", "RQ does not", "SELECT (1)", "MOVE (1)", "MGET (1)", "every node: worker"):
        assert text in output
    assert "1 in database 3, 1 in database 4" in output and "nothing was imported" in output
    assert not read_contents(shards)


def test_sharded_source_and_the_store_itself_cannot_be_followed(
    node: KvProcess, shards: list[int], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for port, message in ((shards[0], "cannot read a sharded source"), (node.port, "are the same")):
        flags = ["--follow", "--port", str(node.port), "--work-dir", str(tmp_path)]
        assert main(["kv", "import", f"redis://127.0.0.1:{port}", *flags]) != 0
        assert message in capsys.readouterr().err


def test_source_with_leaderless_keys_is_refused_because_a_scan_omits_them(
    node: KvProcess, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    sharded = sharded_node(tmp_path, "leaderless: [{prefix: 'views:', kind: counter}]\n")
    try:
        send(sharded.port, "SET a 1")
        flags = ["--port", str(node.port), "--work-dir", str(tmp_path)]
        assert main(["kv", "import", f"redis://127.0.0.1:{sharded.port}", *flags]) != 0
    finally:
        sharded.kill()
    output = capsys.readouterr().err
    assert "leaderless prefixes (views:)" in output
    assert "fastcore kv backup" in output
    assert not read_contents([node.port])
