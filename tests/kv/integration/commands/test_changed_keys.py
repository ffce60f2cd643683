"""BACKUP CHANGES, which lists the keys that have changed."""

from collections.abc import Iterator
from typing import Any

import pytest

from fastcore.resp import ReplyError, pack
from fastcore_services.kv.transfer.client import Connection
from fastcore_services.kv.transfer.source import count_keys
from tests.kv.support.command_cases import LIBRARY
from tests.kv.support.process import KvProcess
from tests.kv.support.workload import Workload, connect, read_specs
from tests.support.short_runs import runs
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("changes"), "write: memory\nlimits: {request: 1MB, output: 4MB}\n")
    yield process
    process.kill()


@pytest.fixture
def writer(node: KvProcess) -> Iterator[Connection]:
    with connect(node.port) as connection:
        connection.execute("FLUSHALL")
        connection.execute("PAUSEEXPIRY", 0)
        yield connection


@pytest.fixture
def reader(node: KvProcess, writer: Connection) -> Iterator[Connection]:
    with connect(node.port) as connection:
        assert connection.execute("BACKUP", "CHANGES") is None
        yield connection


def dump_all(server: Connection) -> dict[tuple[int, bytes], Any]:
    found = {}
    for db in count_keys(server):
        server.execute("SELECT", db)
        keys = server.execute("KEYS", "*")
        server.send(b"".join(pack("DUMP", key) + pack("PEXPIRETIME", key) for key in keys))
        for key in keys:
            found[db, key] = server.read_replies(2)
    return found


def test_every_command_lists_the_keys_that_it_changes(node: KvProcess, writer: Connection, reader: Connection) -> None:
    workload = Workload(read_specs(node.port), databases=True)
    writer.execute("FUNCTION", "LOAD", "REPLACE", LIBRARY)
    writer.execute("PAUSEEXPIRY", 10**6)  # A key that has expired is hidden a moment before it is listed.
    writes = [spec for spec in workload.cases.specs if "write" in spec.flags and spec.name != "pauseexpiry"]
    group_commands = [spec for spec in writes if spec.name in ("xack", "xclaim", "xautoclaim", "xreadgroup")]
    for spec in [*writes, *group_commands * 5, *[None] * 50] * runs(12):
        writer.execute("FLUSHALL")
        reader.execute("BACKUP", "CHANGES")
        before = {}
        requests = workload.generate(spec)
        for request in requests:
            writer.send(pack(*request))
            writer.read_reply()
            after = dump_all(reader)
            changed = {key for key in {*before, *after} if before.get(key) != after.get(key)}
            assert changed <= {(db, key) for db, key, _ in reader.execute("BACKUP", "CHANGES")}, requests
            before = after


def test_expiry_and_eviction_are_listed_as_not_caused_by_a_command(writer: Connection, reader: Connection) -> None:
    changes = []

    def has_listed(key: bytes) -> bool:
        changes.extend(reader.execute("BACKUP", "CHANGES"))
        return [0, key, 0] in changes

    writer.execute("SET", "expired", 1, "PX", 1)
    eventually(lambda: has_listed(b"expired"), "the expiry")
    writer.execute("HSETEX", "fields", "PX", 1, "FIELDS", 1, "f", 1)
    eventually(lambda: has_listed(b"fields"), "the expiry of the last field")
    assert changes[-1] == [0, b"fields", 0]
    writer.execute("SET", "evicted", "x" * 500_000)
    writer.execute("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", 100_000)
    eventually(lambda: has_listed(b"evicted"), "the eviction")
    writer.execute("CONFIG", "SET", "maxmemory", 0)


@pytest.mark.parametrize("command", ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"])
def test_reply_is_null_once_after_a_whole_database_has_changed(
    command: str, writer: Connection, reader: Connection
) -> None:
    writer.execute("SET", "a", 1)
    writer.execute(*command.split())
    assert reader.execute("BACKUP", "CHANGES") is None
    writer.execute("SET", "b", 1)
    assert reader.execute("BACKUP", "CHANGES") == [[0, b"b", 1]]


def test_client_that_falls_behind_gets_null_and_does_not_affect_another(
    node: KvProcess, writer: Connection, reader: Connection
) -> None:
    name = b"k" * 500_000
    with connect(node.port) as slow:
        slow.execute("BACKUP", "CHANGES")
        for _ in range(5):
            writer.execute("SET", name, 1)
            assert reader.execute("BACKUP", "CHANGES") == [[0, name, 1]]
        assert slow.execute("BACKUP", "CHANGES") is None
        slow.execute("RESET")
        assert slow.execute("BACKUP", "CHANGES") is None
    writer.execute("SET", "a", 1)
    assert reader.execute("BACKUP", "CHANGES") == [[0, b"a", 1]]


def test_user_who_may_not_read_all_keys_is_refused(writer: Connection, reader: Connection) -> None:
    writer.execute("ACL", "SETUSER", "partial", "on", ">secret", "~own:*", "+@all")
    reader.execute("AUTH", "partial", "secret")
    with pytest.raises(ReplyError, match="NOPERM"):
        reader.execute("BACKUP", "CHANGES")
