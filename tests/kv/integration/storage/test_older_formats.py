"""A data directory or backup in an older format is refused with the reason, and is not modified."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from fastcore.hashing import crc32c, crc32c_mask
from fastcore_services.kv.repair.directory import RepairError
from fastcore_services.kv.repair.procedures import Options, repair
from fastcore_services.kv.transfer import manifest
from tests.kv.support.damage import contents, failed_start
from tests.kv.support.process import KvProcess

SETTINGS = "limits: {request: 16KB}\n"
VERSION = 7  # The last byte of the magic number of a log segment or snapshot.


@pytest.fixture(scope="module")
def current(tmp_path_factory: pytest.TempPathFactory) -> Path:
    node = KvProcess(tmp_path_factory.mktemp("kv"), SETTINGS)
    try:
        with node.client() as client:
            assert client.set("saved", 1) and client.save() and client.set("logged", 1)
    finally:
        node.kill()
    return node.data


def older_log(data: Path) -> None:
    for file in data.glob("*.wal"):
        segment = bytearray(file.read_bytes())
        segment[VERSION] -= 1
        segment[28:32] = crc32c_mask(crc32c(segment[:28])).to_bytes(4, "little")
        file.write_bytes(segment)


def older_snapshot(data: Path) -> None:
    [file] = data.glob("*.copy")
    snapshot = bytearray(file.read_bytes())
    snapshot[VERSION] -= 1
    file.write_bytes(snapshot)


@pytest.mark.parametrize("downgrade", [older_log, older_snapshot])
def test_older_data_directory_is_refused_and_not_modified(
    current: Path, tmp_path: Path, downgrade: Callable[[Path], None]
) -> None:
    data = shutil.copytree(current, tmp_path / "data")
    downgrade(data)
    before = contents(data)
    log = failed_start(KvProcess(tmp_path, SETTINGS, data, start=False))
    assert "has the format of another version of fastcore; use the version that wrote it" in log
    assert "kv repair" not in log
    with pytest.raises(RepairError, match="another version"):
        repair(data, Options(), print)
    assert contents(data) == before


def test_older_backup_is_refused(tmp_path: Path) -> None:
    manifest.write_manifest(tmp_path, manifest.Backup(0, [], format=manifest.FORMAT - 1))
    with pytest.raises(OSError, match="made by another version of fastcore"):
        manifest.read_manifest(tmp_path)
