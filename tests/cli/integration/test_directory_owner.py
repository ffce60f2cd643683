"""Offline commands that root runs on another user's data directory have only that user's rights."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore import lsm
from fastcore._internal.kvserver import Node
from fastcore.lsm.backup import backup, restore
from fastcore_client._shared.exits import NO_PERMISSION, UNAVAILABLE, CommandError
from fastcore_services.cli.directory_owner import find_other_owner
from tests.kv.support.process import KvProcess
from tests.support.unprivileged import NOBODY, home_directory, prepare_master
from tests.support.waiting import SECONDS

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture
def home() -> Iterator[Path]:
    with home_directory() as directory:
        yield directory


def run(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "fastcore_services.cli.main", *arguments]
    return subprocess.run(
        command, capture_output=True, text=True, preexec_fn=prepare_master, cwd="/", check=False, timeout=SECONDS
    )


def give_away(directory: Path) -> None:
    for path in directory, *directory.rglob("*"):
        os.chown(path, NOBODY.pw_uid, NOBODY.pw_gid, follow_symlinks=False)


def owners(directory: Path) -> set[int]:
    return {path.lstat().st_uid for path in directory.rglob("*")}


def create_kv_directory(home: Path) -> Path:
    Node(home / "own", request_bytes=1 << 16, segment_bytes=1 << 20)
    give_away(home / "own")
    return home / "own"


def test_kv_repair_does_not_give_away_linked_files(home: Path) -> None:
    data = create_kv_directory(home)
    (data / "repair.pending").mkdir()
    (data / "available").symlink_to(home / "private")
    give_away(data)
    result = run("kv", "repair", "--data", data)
    assert result.returncode == 0, result.stderr
    assert owners(home / "private") == {0}


@pytest.mark.full
def test_kv_repair_rejects_a_manifest_that_names_files_outside_the_directory(home: Path) -> None:
    data = create_kv_directory(home)
    (data / "repair.pending").mkdir()
    (data / "repair.pending/manifest.json").write_text(json.dumps({"backup": "b", "replaced": ["../private/secret"]}))
    give_away(data)
    assert "must name only files in the data directory" in run("kv", "repair", "--data", data).stderr


@pytest.mark.full
def test_kv_convert_writes_the_data_as_its_owner_and_the_settings_as_root(home: Path) -> None:
    data = create_kv_directory(home)
    result = run("kv", "convert", "--data", data, "--dir", home / "private/node")
    assert result.returncode == 0, result.stderr
    assert (owners(data), owners(home / "private")) == ({NOBODY.pw_uid}, {0})


@pytest.mark.full
@pytest.mark.parametrize(
    "command",
    [
        "store stats HOME/own/store",
        "store restore HOME/own/backups HOME/own/new",
        "tasks restore HOME/own/backups --data HOME/own/new",
        "kv init --dir HOME/own/new",
    ],
)
def test_command_creates_files_as_the_owner(home: Path, command: str) -> None:
    with lsm.Store(home / "own/store", segment_bytes=1 << 20, ballast=False) as store:
        store.keyspace("jobs").put(b"key", b"value")
        backup(store, home / "own/backups")
    give_away(home / "own")
    result = run(*command.replace("HOME", str(home)).split())
    assert result.returncode == 0 and "running as user nobody" in result.stderr, result.stderr
    assert owners(home / "own") == {NOBODY.pw_uid}


@pytest.mark.full
def test_kv_cluster_does_not_overwrite_linked_files(home: Path) -> None:
    (home / "own/peers.secret").symlink_to(home / "private/secret")
    give_away(home / "own")
    result = run("kv", "cluster", "--nodes", "1", "--data", home / "own")
    assert "Permission denied" in result.stderr and (home / "private/secret").read_text() == "secret"


@pytest.mark.full
def test_kv_backup_creates_files_as_the_owner_of_its_directory(home: Path) -> None:
    node = KvProcess(home / "private", "limits: {request: 64KB}\n")
    try:
        result = run("kv", "backup", home / "own/new", "--port", str(node.port))
    finally:
        node.kill()
    assert result.returncode == 0, result.stderr
    assert owners(home / "own") == {NOBODY.pw_uid}


@pytest.mark.full
def test_kv_backup_with_a_password_of_root_is_only_for_root(home: Path) -> None:
    node = KvProcess(home / "private", "password: secret\nlimits: {request: 64KB}\n")
    try:
        options = ["--port", str(node.port), "--password-file", str(home / "private/secret")]
        refused, kept = (run("kv", "backup", home / name / "new", *options) for name in ("own", "private"))
    finally:
        node.kill()
    assert (refused.returncode, kept.returncode) == (NO_PERMISSION, 0), refused.stderr + kept.stderr
    assert owners(home / "own") == set() and owners(home / "private/new") == {0}


@pytest.mark.full
@pytest.mark.parametrize(("data", "status"), [("private", NO_PERMISSION), ("own", UNAVAILABLE)])
def test_tasks_backup_with_a_token_of_root_is_only_for_the_owner_of_the_data(
    home: Path, data: str, status: int
) -> None:
    settings = {"data": str(home / data), "control": "127.0.0.1:1", "control_token": "a token that only root knows"}
    (file := home / "private/tasks.yaml").write_text(json.dumps(settings))
    result = run("tasks", "backup", home / "own/new", "-c", file)
    assert result.returncode == status, result.stderr


@pytest.mark.full
def test_store_of_a_user_is_backed_up_into_a_directory_of_root(home: Path) -> None:
    with lsm.Store(home / "own", segment_bytes=1 << 20, ballast=False) as store:
        store.keyspace("jobs").put(b"key", b"value")
    give_away(home / "own")
    for _ in range(2):
        result = run("store", "backup", home / "own", home / "private/backups", "--keep", "1")
        assert result.returncode == 0, result.stderr
    assert "in 0 tables copied" in result.stdout
    assert (owners(home / "own"), owners(home / "private")) == ({NOBODY.pw_uid}, {0})
    restore(home / "private/backups", home / "restored")
    with lsm.Store(home / "restored", segment_bytes=1 << 20, ballast=False) as store:
        assert store.keyspace("jobs").get(b"key") == b"value"


@pytest.mark.full
def test_backup_for_root_reads_the_store_with_the_rights_of_its_owner(home: Path) -> None:
    lsm.Store(home / "own", segment_bytes=1 << 20, ballast=False).close()
    (home / "own/CURRENT").rename(home / "private/CURRENT")
    (home / "own/CURRENT").symlink_to(home / "private/CURRENT")
    give_away(home / "own")
    assert "Permission denied" in run("store", "backup", home / "own", home / "private/backups").stderr


@pytest.mark.full
@pytest.mark.parametrize("command", ["store backup HOME/store HOME/own", "tasks backup HOME/own --control 127.0.0.1:1"])
def test_backup_does_not_write_through_links_in_its_directory(home: Path, command: str) -> None:
    with lsm.Store(home / "store", segment_bytes=1 << 20, ballast=False) as store:
        store.keyspace("jobs").put(b"key", b"value")
        backup(store, home / "own")
    shutil.rmtree(home / "own/tables")
    (home / "own/tables").symlink_to(home / "private")
    give_away(home / "own")
    result = run(*command.replace("HOME", str(home)).split())
    assert [path.name for path in (home / "private").iterdir()] == ["secret"]
    assert "running as user nobody" in result.stderr


def test_link_to_a_directory_of_root_is_refused_unless_root_owns_the_link(home: Path) -> None:
    (link := home / "own/data").symlink_to("../private")
    assert find_other_owner(link) is None
    give_away(home / "own")
    with pytest.raises(CommandError, match="does not own"):
        find_other_owner(link / "new")
