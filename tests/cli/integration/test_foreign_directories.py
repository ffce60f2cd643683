"""Libraries, tools and services identify a directory of another format in their error, and leave it unchanged."""

import os
import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import plyvel
import pytest
import redis

from fastcore import lsm, wal
from fastcore._internal import directories
from fastcore._internal.kvserver import Node
from fastcore_client._shared.exits import CONFIG, UNAVAILABLE, USAGE
from fastcore_services.cli.main import main
from fastcore_services.kv.cluster import node_record
from fastcore_services.kv.cluster.bootstrap import bootstrap_directories
from fastcore_services.kv.cluster.metadata import state
from fastcore_services.realtime.collab.store.database import Database as DocumentStore
from fastcore_services.realtime.config.collab import Collab
from tests.support.foreign_directories import fingerprint, make_leveldb
from tests.support.ports import free_ports
from tests.support.postgres_server import binary, make_directory_for, run_as, unprivileged_user
from tests.support.redis_server import RedisServer
from tests.support.service_process import ServiceProcess

SMALL_NODE = {"request_bytes": 1 << 16, "segment_bytes": 1 << 20}


def make_rocksdb(directory: Path) -> None:
    """Imitate a RocksDB directory by adding two files to a LevelDB database."""
    make_leveldb(directory)
    (directory / "IDENTITY").write_text("6f1c1f3e-5d1a-4a57-9d55-0d6e1f1b2c3d")
    (directory / "OPTIONS-000007").write_text("[Version]\n  rocksdb_version=9.0.0\n")


def make_redis(directory: Path) -> None:
    directory.mkdir()
    server = RedisServer(directory)
    try:
        with redis.Redis(port=server.port) as client:
            client.save()
    finally:
        server.stop()


def make_postgresql(directory: Path) -> None:
    user = unprivileged_user()
    created = make_directory_for(user, "postgres")
    subprocess.run([binary("initdb"), "--no-sync", created], check=True, capture_output=True, cwd="/", **run_as(user))
    shutil.move(created, directory)
    os.chown(directory, os.getuid(), os.getgid())  # Otherwise main() would switch pytest to the directory's owner.


def make_kv(directory: Path) -> None:
    Node(directory, **SMALL_NODE)


def bootstrap_single_node(directory: Path) -> None:
    bootstrap_directories({directory: state.Node(1, "127.0.0.1", 1)}, groups=1, replicas=1)


def make_unrelated(directory: Path) -> None:
    (directory / "photos").mkdir(parents=True)
    (directory / "CURRENT").write_text("my current project")


@pytest.mark.parametrize(
    ("make", "description"),
    [
        pytest.param(make_leveldb, "a LevelDB database", id="leveldb"),
        pytest.param(make_rocksdb, "a RocksDB database", id="rocksdb"),
        pytest.param(make_redis, "Redis data", id="redis"),
        pytest.param(make_postgresql, "a PostgreSQL database cluster", id="postgresql", marks=pytest.mark.full),
        pytest.param(make_kv, "the data of a `fastcore kv` node", id="kv"),
        pytest.param(make_unrelated, "unrelated files such as 'photos'", id="unrelated"),
    ],
)
def test_lsm_store_and_store_cli_leave_a_data_directory_of_another_format_unchanged(
    make: Callable[[Path], object], description: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    other = tmp_path / "other"
    ours = tmp_path / "ours"
    new = tmp_path / "new"
    make(other)
    lsm.Store(ours, segment_bytes=1 << 16).close()
    before = fingerprint(other)
    for use in (lsm.Store, lsm.verify, lsm.repair, lambda path: lsm.purge(path, keep=1)):
        with pytest.raises(lsm.FormatError, match=f"contains {re.escape(description)}"):
            use(other)
    with pytest.raises(wal.FormatError, match=f"contains {re.escape(description)}"):
        wal.Log(other)
    for words in (
        *([action, other] for action in ("verify", "repair", "stats", "dump")),
        *([action, other, new] for action in ("checkpoint", "backup", "restore")),
        ["backup", ours, other],
        ["backup", "--list", other],
    ):
        assert main(["store", *map(str, words)]) == USAGE
        assert f"{other}: this directory contains {description}" in capsys.readouterr().err
    assert fingerprint(other) == before and not new.exists()


def test_kv_node_does_not_modify_an_lsm_store_directory(tmp_path: Path) -> None:
    lsm.Store(tmp_path, segment_bytes=1 << 16).close()
    before = fingerprint(tmp_path)
    with pytest.raises(OSError, match=r"contains a fastcore\.lsm store"):
        Node(tmp_path, **SMALL_NODE)
    assert fingerprint(tmp_path) == before


def test_kv_node_refuses_a_directory_with_the_wal_of_another_program_and_leaves_it_unchanged(tmp_path: Path) -> None:
    with wal.Log(tmp_path, segment_bytes=1 << 16) as log:
        log.append(b"an event")
    before = fingerprint(tmp_path)
    for use in (lambda path: Node(path, **SMALL_NODE), node_record.load):
        with pytest.raises(OSError, match="contains a fastcore write-ahead log"):
            use(tmp_path)
    assert fingerprint(tmp_path) == before


def test_kv_node_starts_after_an_interrupted_first_start_that_only_created_the_log(tmp_path: Path) -> None:
    wal.Log(tmp_path, segment_bytes=1 << 16).close()
    Node(tmp_path, **SMALL_NODE)
    assert directories.identify(tmp_path) is directories.Format.KV


@pytest.mark.parametrize(
    "use",
    [
        pytest.param(lambda path: lsm.Store(path, segment_bytes=1 << 16).close(), id="store"),
        pytest.param(lambda path: wal.Log(path, segment_bytes=1 << 16).close(), id="log"),
        pytest.param(make_kv, id="kv"),
        pytest.param(bootstrap_single_node, id="kv_bootstrap"),
        pytest.param(lambda path: DocumentStore(Collab(directory=str(path))).close(), id="documents"),
    ],
)
def test_new_data_directory_may_already_contain_config_log_and_pid_files(
    use: Callable[[Path], object], tmp_path: Path
) -> None:
    names = ["kv.yaml", "collab.yml", "collab.log", "tasks.log.1", "tasks.pid", "nohup.out", "peers.secret", "tls.pem"]
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "logs").mkdir()
    for name in names:
        (tmp_path / name).write_text(name)
    use(tmp_path)
    assert directories.identify(tmp_path) is not None
    assert [(tmp_path / name).read_text() for name in names] == names


def test_kv_init_accepts_a_data_directory_that_contains_only_lost_and_found(tmp_path: Path) -> None:
    (tmp_path / "data" / "lost+found").mkdir(parents=True)
    assert main(["kv", "init", "--dir", str(tmp_path)]) == 0


def test_store_refuses_to_open_a_directory_that_contains_a_leveldb_write_ahead_log(tmp_path: Path) -> None:
    with plyvel.DB(str(tmp_path), create_if_missing=True) as db:
        db.put(b"key", b"value")
    for name in ("CURRENT", "LOG"):
        (tmp_path / name).unlink()
    with pytest.raises(lsm.FormatError):
        lsm.Store(tmp_path)


def test_unrelated_files_do_not_prevent_creating_or_recognizing_a_store_directory(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    (tmp_path / ".keep").touch()
    lsm.Store(tmp_path, segment_bytes=1 << 16).close()
    (tmp_path / "dump.rdb").touch()
    assert directories.identify(tmp_path) is directories.Format.STORE


@pytest.mark.parametrize(
    ("service", "settings"),
    [
        pytest.param("tasks", "data: {data}", id="tasks"),
        pytest.param("realtime", "workers: 1\ncollab: {{directory: {data}}}", id="realtime", marks=pytest.mark.full),
        pytest.param("kv", "data: {data}", id="kv", marks=pytest.mark.full),
        pytest.param(
            "kv",
            "data: {data}\npeer_listen: 127.0.0.1:{peer}\njoin: [127.0.0.1:1]\npeer_secret: a secret of all nodes",
            id="kv_cluster_node",
        ),
    ],
)
def test_service_does_not_modify_a_data_directory_of_another_format(
    service: str, settings: str, tmp_path: Path
) -> None:
    data = make_leveldb(tmp_path / "data")
    before = fingerprint(data)
    port, control, peer = free_ports(3)
    file = tmp_path / "settings.yaml"
    addresses = f"listen: [127.0.0.1:{port}]\ncontrol: 127.0.0.1:{control}\n"
    file.write_text(addresses + settings.format(data=data, peer=peer))
    process = ServiceProcess(service, file, control, start=False)
    with pytest.raises(AssertionError, match="this directory contains a LevelDB database"):
        process.start()
    assert process.process.returncode == UNAVAILABLE and fingerprint(data) == before
    with plyvel.DB(str(data)) as db:
        assert db.get(b"in the log") == b"2"


@pytest.mark.parametrize("words", ["up --var", "kv cluster --data", "kv init --dir"])
def test_setup_commands_write_nothing_into_an_existing_database_directory(words: str, tmp_path: Path, capsys) -> None:
    data = make_leveldb(tmp_path / "data")
    before = fingerprint(data)
    assert main([*words.split(), str(data)]) == CONFIG
    assert "contains a LevelDB database" in capsys.readouterr().err and fingerprint(data) == before
