"""`fastcore kv import` from RDB files and from a real Redis."""

import random
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore_services.cli.main import main
from fastcore_services.kv.transfer.client import Connection
from fastcore_services.kv.transfer.writer import MARKER, Writer
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.kv.support.rdb import add_expanding_stream, fill, length, rdb_file, read_all, string, strings
from tests.support.fragmenting import Pki
from tests.support.ports import free_ports
from tests.support.redis_server import RedisServer
from tests.support.tutorial import Tutorial
from tests.support.waiting import eventually

NO_DELAY = {"repl-diskless-sync-delay": "0"}
LIBRARY = "#!lua name=answers\nredis.register_function('answer', function() return 42 end)"
Fastcore = Callable[..., tuple[int, str]]


@pytest.fixture(scope="module")
def running_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("import"), "limits: {request: 64KB}\n")
    yield process
    process.stop()


@pytest.fixture
def node(running_node: KvProcess) -> KvProcess:
    with running_node.client() as client:
        client.flushall()
        client.function_flush()
    return running_node


@pytest.fixture
def ours(node: KvProcess) -> Iterator[redis.Redis]:
    with node.client(2, decode_responses=False) as client:
        yield client


@pytest.fixture
def source(tmp_path: Path) -> Iterator[RedisServer]:
    with closing(RedisServer(tmp_path, NO_DELAY)) as server:
        yield server


@pytest.fixture
def fastcore(
    node: KvProcess, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Fastcore:
    """Return a function that runs `fastcore kv`, by default against `node`, and returns its status and output."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))

    def run(*arguments: object, port: int = node.port) -> tuple[int, str]:
        status = main(["kv", *map(str, arguments), "--port", str(port)])
        return status, "".join(capsys.readouterr())

    return run


def fill_with_large_values(client: redis.Redis) -> None:
    """Create the keys of `fill`, and some that exceed the node's request limit, even in a single item."""
    fill(client)
    noise = random.Random(1).randbytes(200_000)
    client.set("large:string", noise, pxat=5 * 10**12)
    client.hset("large:{}hash", mapping={"field": noise, "small": 1})
    client.xadd("large:stream", {"field": noise})


def read_databases(port: int, *numbers: int) -> list[dict[bytes, Any]]:
    with ExitStack() as stack:
        return [read_all(stack.enter_context(redis.Redis(port=port, db=db, protocol=2))) for db in numbers]


def interrupt_after(monkeypatch: pytest.MonkeyPatch, name: str, calls: int) -> None:
    """Make one call of a method of Writer fail, after it has succeeded `calls` times."""
    method = getattr(Writer, name)
    remaining = iter(range(calls, -(10**6), -1))

    def failing(*arguments: Any) -> Any:
        if next(remaining) == 0:
            raise ConnectionResetError("interrupted by the test")
        return method(*arguments)

    monkeypatch.setattr(Writer, name, failing)


@pytest.mark.parametrize("method", ["file", "diskless", "disk", "scan"])
def test_import_copies_types_ttls_databases_groups_and_libraries(
    method: str, source: RedisServer, node: KvProcess, ours: redis.Redis, fastcore: Fastcore
) -> None:
    theirs = source.client()
    fill_with_large_values(theirs)
    source.client(db=15).rpush("list:small", "other database")
    theirs.function_load(LIBRARY)
    theirs.config_set("repl-diskless-sync", "no" if method == "disk" else "yes")
    denied = ["-sync", "-psync"] * (method == "scan")
    theirs.execute_command("ACL", "SETUSER", "reader", "on", ">p@ss", "~*", "+@all", *denied)
    theirs.save()
    url = f"redis://reader:p%40ss@127.0.0.1:{source.port}"
    status, output = fastcore("import", source.directory / "dump.rdb" if method == "file" else url)
    assert status == 0, output
    assert f"imported {theirs.dbsize() + 1} keys and 1 function library\n" in output
    assert ("refused SYNC" in output) == (method == "scan")
    assert read_databases(node.port, 0, 15) == read_databases(source.port, 0, 15)
    assert ours.fcall("answer", 0) == 42


def test_import_reports_the_progress_of_each_phase(
    source: RedisServer, fastcore: Fastcore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fastcore_services.common.runtime.progress.LINE_DELAY_SECONDS", 0)
    fill_with_large_values(source.client())
    output = fastcore("import", source.url)[1]
    assert set(re.findall(r"(\w+): \d+ % of", output)) == {"download", "validate", "import"}


def test_tls_source_is_imported_with_a_value_that_restore_would_reject(
    node: KvProcess, fastcore: Fastcore, tmp_path: Path
) -> None:
    pki = Pki(tmp_path)
    tls = {"tls-cert-file": str(pki.pem), "tls-key-file": str(pki.pem), "tls-ca-cert-file": str(pki.ca_file)}
    with closing(RedisServer(tmp_path, tls | NO_DELAY)) as source:
        add_expanding_stream(source.client(), "stream")
        url = f"rediss://127.0.0.1:{source.public_port}"
        assert "certificate verify failed" in fastcore("import", url, "--source-cert", pki.pem)[1]
        status, output = fastcore("import", url, "--source-ca", pki.ca_file, "--source-cert", pki.pem)
        assert status == 0, output
        assert read_databases(node.port, 0) == read_databases(source.port, 0)


def test_existing_keys_are_overwritten_only_on_request(ours: redis.Redis, fastcore: Fastcore, tmp_path: Path) -> None:
    file = tmp_path / "dump.rdb"
    file.write_bytes(rdb_file(b"".join(b"\0" + strings(name, b"new") for name in (b"a", b"b", b"c"))))
    ours.mset({"b": "old", "unrelated": "old"})
    ours.set("c", "new", ex=1000)
    status, output = fastcore("import", file)
    assert (status, ours.exists("a")) == (1, 0)
    assert re.search(r"such as '[bc]' \(database 0\); use --replace", output)
    assert "1 key and 0 function libraries, but not 2 that" in fastcore("import", file, "--skip-existing")[1]
    assert ours.mget("a", "b") == [b"new", b"old"]
    assert fastcore("import", file, "--replace")[0] == 0
    assert (ours.mget("b", "unrelated"), ours.ttl("c")) == ([b"new", b"old"], -1)
    ours.delete("a", "b", "c")
    assert (fastcore("import", file)[0], ours.dbsize()) == (0, 4)


FIRST = b"\0" + strings(b"first", b"value")


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (rdb_file(FIRST + b"\0" + strings(b"k", b"value"))[:-11], "corrupt at offset 26, in the key 'k' (database 0)"),
        (rdb_file(FIRST).replace(b"value", b"VALUE"), "corrupt at offset 23: the checksum"),
        (rdb_file(b"\xfe\0" + FIRST).replace(b"\xfe\0", b"\xfe\x20", 1), "corrupt at offset 25: the checksum"),
        (
            rdb_file(FIRST + b"\7" + string(b"doc")),
            "at offset 22, in the key 'doc' (database 0): the data types of mod",
        ),
        (rdb_file(FIRST + b"\xfe\x10" + FIRST), "no database 16"),
        (b"*2\r\n$6\r\nSELECT\r\n", "corrupt at offset 0: the file does not start with an RDB header"),
    ],
    ids=["truncated", "checksum", "damaged database number", "module", "database", "aof"],
)
def test_invalid_file_is_reported_before_anything_is_written(
    data: bytes, message: str, ours: redis.Redis, fastcore: Fastcore, tmp_path: Path
) -> None:
    (tmp_path / "dump.rdb").write_bytes(data)
    status, output = fastcore("import", tmp_path / "dump.rdb")
    assert message in output
    assert (status, output.splitlines()[-1], ours.dbsize()) == (1, "nothing was imported", 0)


def test_databases_are_selected_and_expired_keys_left_out(node: KvProcess, fastcore: Fastcore, tmp_path: Path) -> None:
    expired = b"\xfc" + (1000).to_bytes(8, "little") + b"\0" + strings(b"expired", b"")
    (tmp_path / "dump.rdb").write_bytes(rdb_file(FIRST + b"\xfe" + length(200) + expired + FIRST))
    status, output = fastcore("import", tmp_path / "dump.rdb", "--db", "200:1")
    assert status == 0, output
    assert read_databases(node.port, 0, 1) == [{}, {b"first": (b"string", -1, b"value")}]


@pytest.mark.parametrize("flags", [["--db", 0, "--db", "1:0"], ["--follow", "--db", 0], ["--follow", "--replace"]])
def test_conflicting_flags_are_rejected(flags: list[object], fastcore: Fastcore) -> None:
    status, output = fastcore("import", "redis://127.0.0.1:1", *flags)
    assert status != 0 and "--db" in output


def test_key_that_scan_returns_twice_is_imported_once(
    source: RedisServer, ours: redis.Redis, fastcore: Fastcore, monkeypatch: pytest.MonkeyPatch
) -> None:
    source.client().rpush("list", 1)
    execute = Connection.execute

    def repeat_keys(connection: Connection, *command: Any) -> Any:
        reply = execute(connection, *command)
        return [reply[0], reply[1] * 2] if command[0] == "SCAN" else reply

    monkeypatch.setattr(Connection, "execute", repeat_keys)
    assert (fastcore("import", source.url, "--scan")[0], ours.lrange("list", 0, -1)) == (0, [b"1"])


def test_url_with_a_database_is_rejected_if_others_have_keys(
    source: RedisServer, node: KvProcess, fastcore: Fastcore
) -> None:
    url = f"redis://127.0.0.1:{source.port}/2"
    source.client(db=2).set("mine", 1)
    assert fastcore("import", url)[0] == 0
    source.client(db=5).set("foreign", 1)
    status, output = fastcore("import", url)
    assert status != 0 and "also has keys in database 5" in output
    assert fastcore("import", url, "--db", 2, "--replace")[0] == 0
    assert [list(keys) for keys in read_databases(node.port, 2, 5)] == [[b"mine"], []]


def test_import_interrupted_inside_a_large_value_resumes_without_leftovers(
    source: RedisServer, node: KvProcess, fastcore: Fastcore, monkeypatch: pytest.MonkeyPatch
) -> None:
    source.client().rpush("large", *(random.Random(i).randbytes(1000) for i in range(300)))
    source.client().save()
    interrupt_after(monkeypatch, "commit", 4)
    status, output = fastcore("import", source.directory / "dump.rdb")
    assert status == 1 and "run the same command again" in output
    assert sorted(key[:15] for key in read_databases(node.port, 0)[0]) == [b"fastcore:parts:", MARKER[:15]]
    assert fastcore("import", source.directory / "dump.rdb")[0] == 0
    assert read_databases(node.port, 0) == read_databases(source.port, 0)


def test_resumed_import_follows_a_changed_source_but_reports_keys_that_it_lacks(
    source: RedisServer, ours: redis.Redis, fastcore: Fastcore, monkeypatch: pytest.MonkeyPatch
) -> None:
    theirs = source.client(protocol=2)
    for name in "abcdefgh":
        theirs.rpush(name, random.Random(1).randbytes(5000))
    interrupt_after(monkeypatch, "write", 1)
    assert fastcore("import", source.url)[0] == 1
    changed, deleted, *_ = set(ours.keys()) - {MARKER}
    theirs.rpush(changed, 3), theirs.delete(deleted)
    status, output = fastcore("import", source.url)
    assert status == 1 and f"the source lacks, such as '{deleted.decode()}' (database 0)" in output
    ours.delete(deleted)
    assert fastcore("import", source.url)[0] == 0
    assert read_all(ours) == read_all(theirs)
    assert not list((source.directory / "fastcore").iterdir())


def test_repeated_requests_after_lost_replies_create_no_duplicates(
    source: RedisServer, node: KvProcess, fastcore: Fastcore, monkeypatch: pytest.MonkeyPatch
) -> None:
    theirs = source.client(db=2)
    send = Connection.send
    seen = set()
    theirs.rpush("small", 1, 2), theirs.rpush("large", random.Random(1).randbytes(100_000))

    def lose_first_reply(connection: Connection, requests: bytes) -> None:
        send(connection, requests)
        if (b"RESTORE" in requests or b"RPUSH" in requests) and (body := requests.split(MARKER)[0]) not in seen:
            seen.add(body)
            connection.read_reply()
            raise ConnectionResetError

    monkeypatch.setattr(Connection, "send", lose_first_reply)
    assert (fastcore("import", source.url, "--db", 2)[0], len(seen)) == (0, 9)
    assert read_databases(node.port, 2) == read_databases(source.port, 2)


def test_write_during_the_import_is_reported(
    source: RedisServer, fastcore: Fastcore, monkeypatch: pytest.MonkeyPatch
) -> None:
    theirs = source.client()
    finish = Writer.finish
    monkeypatch.setattr(Writer, "finish", lambda writer: (theirs.incr("a"), theirs.incr("a"), finish(writer)))
    status, output = fastcore("import", source.url)
    assert status == 0 and "the source executed 2 write commands during the import" in output


def test_wrong_command_or_server_is_explained(source: RedisServer, fastcore: Fastcore, tmp_path: Path) -> None:
    source.client().save()
    for path in (tmp_path, tmp_path / "dump.rdb"):
        assert f"use `fastcore kv import {tmp_path}/dump.rdb`" in fastcore("restore", path)[1]
    assert "`fastcore kv import redis://127.0.0.1:" in fastcore("backup", tmp_path / "new", port=source.port)[1]
    assert "the target is not a fastcore node" in fastcore("import", tmp_path / "dump.rdb", port=source.port)[1]
    source.client().config_set("requirepass", "right")
    status, output = fastcore("import", f"redis://:secret@127.0.0.1:{source.port}")
    assert status == 1 and "WRONGPASS" in output and "secret" not in output


@pytest.mark.full
def test_examples_of_the_migration_guide_produce_documented_output(source: RedisServer, node: KvProcess) -> None:
    ports = {" 6379": f" {source.port}", ":6379": f":{source.port}", " 6380": f" {node.port}"}

    def is_idle() -> bool:  # Redis rejects SAVE until it has reaped the process that sent the snapshot.
        return not source.client().info("persistence")["rdb_bgsave_in_progress"]

    tutorial = Tutorial("docs/kv/migrate.md", source.directory, ports, {"XDG_CACHE_HOME": str(source.directory)})
    assert len(tutorial.commands()) == 8
    with node.client() as client:
        tutorial.run({"fastcore kv import redis": lambda: client.exists("visits") and is_idle()})
        assert client.keys() == ["visits"]


@pytest.mark.full
def test_redis_cluster_is_imported_into_a_sharded_cluster(fastcore: Fastcore, tmp_path: Path) -> None:
    with ExitStack() as stack:
        servers = []
        bus_ports = free_ports(2)
        for number, slots in enumerate([(0, 8000), (8001, 16383)]):
            (directory := tmp_path / f"redis-{number}").mkdir()
            settings = {"cluster-enabled": "yes", "cluster-port": str(bus_ports[number]), **NO_DELAY}
            servers.append(stack.enter_context(closing(RedisServer(directory, settings))))
            servers[-1].client().execute_command("CLUSTER", "ADDSLOTSRANGE", *slots)
            servers[-1].client().function_load(LIBRARY)
        clients = [server.client() for server in servers]
        clients[0].execute_command("CLUSTER", "MEET", "127.0.0.1", servers[1].port, bus_ports[1])
        cluster = KvCluster(tmp_path, count=3, groups=5, small_log=False)
        stack.callback(cluster.stop)
        cluster.wait_until_balanced()
        eventually(lambda: all(b"state:ok" in c.execute_command("CLUSTER", "INFO") for c in clients), "Redis Cluster")
        theirs = stack.enter_context(redis.RedisCluster("127.0.0.1", servers[0].port))
        values = {f"key:{i}": b"%d" % i for i in range(300)} | {"{}large": random.Random(1).randbytes(17 << 20)}
        theirs.mset_nonatomic(values)
        status, output = fastcore("import", servers[1].url, port=cluster.nodes[1].port)
        assert status == 0, output
        ours = stack.enter_context(redis.RedisCluster("127.0.0.1", cluster.nodes[1].port))
        assert ours.mget_nonatomic(list(values)) == list(values.values())


@pytest.mark.full
def test_import_through_a_follower_survives_the_loss_of_the_leader(
    source: RedisServer, fastcore: Fastcore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill_with_large_values(source.client())
    fill(source.client(db=1))
    source.client().function_load(LIBRARY)
    with ExitStack() as stack:
        cluster = KvCluster(tmp_path, settings="limits: {request: 64KB}\n", replicated=True)
        stack.callback(cluster.stop)
        leader = cluster.leader()
        send = Connection.send
        follower = next(node for node in cluster.running if node is not leader)

        def kill_leader_during_upload(connection: Connection, requests: bytes) -> None:
            send(connection, requests)
            if b"RPUSH" in requests and leader in cluster.running:
                leader.kill()

        monkeypatch.setattr(Connection, "send", kill_leader_during_upload)
        status, output = fastcore("import", source.url.removesuffix("/0"), port=follower.port)
        assert (status, len(cluster.running)) == (0, 2), output
        assert read_databases(follower.port, 0, 1) == read_databases(source.port, 0, 1)


@pytest.mark.full
@pytest.mark.parametrize("percent", [97, 99])
def test_import_fails_if_its_last_write_exceeds_the_limit(
    fastcore: Fastcore, ours: redis.Redis, tmp_path: Path, percent: int
) -> None:
    members = length(400) + strings(*(b"member:%d" % number for number in range(400)))
    file = tmp_path / "dump.rdb"
    file.write_bytes(rdb_file(b"".join(b"\2" + string(b"set:%d" % number) + members for number in range(20))))
    assert fastcore("import", file)[0] == 0
    needed = ours.info("memory")["used_memory"]
    ours.flushall()
    ours.config_set("maxmemory", needed * percent // 100, "maxmemory-policy", "allkeys-lru")
    try:
        status, output = fastcore("import", file)
    finally:
        ours.config_set("maxmemory", 0, "maxmemory-policy", "noeviction")
    assert status != 0 and "evict" in output
