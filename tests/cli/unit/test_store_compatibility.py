"""A store that this installation cannot read is not damaged: it is refused untouched, and the advice works."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from fastcore import lsm
from fastcore.hashing import crc32c, crc32c_mask
from fastcore_services.cli.main import main

OPTIONS = {"segment_bytes": 65536, "ballast": False}
CONTENT = {b"key%04d" % i: b"v" * 100 for i in range(300)}


def create(path: Path, compression: str | None = None) -> Path:
    with lsm.Store(path, compression=compression, **OPTIONS) as store:
        for key, value in CONTENT.items():
            store.put(key, value)
        store.flush()
    return path


def read(path: Path) -> dict[bytes, bytes]:
    with lsm.Store(path, **OPTIONS) as store:
        return dict(store.scan())


def hide_library(library: str, directory: Path) -> dict[str, str]:
    """Return an environment with an empty library of that name. LD_LIBRARY_PATH would lose to Python's own RPATH."""
    empty = directory / library
    subprocess.run(["cc", "-shared", f"-Wl,-soname,{library}", "-o", empty, "-x", "c", os.devnull], check=True)
    return {**os.environ, "LD_PRELOAD": f"{os.environ.get('LD_PRELOAD', '')} {empty}"}


def read_files(path: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in path.rglob("*") if file.is_file()}


# For each kind of file: the offsets of its header or footer, of the version in that, and of its checksum.
VERSION_FIELDS = {"MANIFEST-*": (0, 7, 20), "*.wal": (0, 7, 28), "*.tbl": (-64, 48, 52)}


def increment_version(path: Path, pattern: str, *, update_checksum: bool) -> Callable[[], object]:
    """Change the format version of a file, and return a function that undoes the change."""
    (file,) = path.glob(pattern)
    original = file.read_bytes()
    data = bytearray(original)
    start, version, checksum = VERSION_FIELDS[pattern]
    data[start + version] += 1
    if update_checksum:
        at = start + checksum
        data[at : at + 4] = crc32c_mask(crc32c(data[start:at])).to_bytes(4, "little")
    file.write_bytes(data)
    return lambda: file.write_bytes(original)


@pytest.mark.parametrize("pattern", VERSION_FIELDS)
def test_store_with_a_newer_format_version_is_refused_and_not_modified(
    pattern: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = create(tmp_path / "store")
    match_version = increment_version(path, pattern, update_checksum=True)
    before = read_files(path)
    advice = "use the version of fastcore that wrote it, or another directory"
    with pytest.raises(lsm.FormatError, match=advice):
        read(path)
    for action in ("verify", "repair", "stats"):
        assert main(["store", action, str(path)]) == 2
        assert advice in capsys.readouterr().err
    assert read_files(path) == before

    assert read(create(tmp_path / "another")) == CONTENT
    match_version()  # There is no later version to run, so the file is made to match this one.
    assert read(path) == CONTENT


@pytest.mark.parametrize("pattern", VERSION_FIELDS)
def test_store_with_a_corrupt_format_version_field_can_be_repaired(pattern: str, tmp_path: Path) -> None:
    increment_version(create(tmp_path), pattern, update_checksum=False)
    with pytest.raises(lsm.CorruptionError, match="run `fastcore store repair`"):
        read(tmp_path)
    assert main(["store", "repair", str(tmp_path)]) in (0, 1)
    assert read(tmp_path) == CONTENT


def test_store_is_repairable_when_its_manifest_pointer_file_is_oversized(tmp_path: Path) -> None:
    (create(tmp_path) / "CURRENT").write_bytes(bytes(4096))
    with pytest.raises(lsm.CorruptionError, match="run `fastcore store repair`"):
        read(tmp_path)
    assert main(["store", "repair", str(tmp_path)]) == 0
    assert read(tmp_path) == CONTENT


@pytest.mark.full
@pytest.mark.parametrize(("compression", "library"), [("lz4", "liblz4.so.1"), ("zstd", "libzstd.so.1")])
def test_store_commands_refuse_a_compressed_store_until_its_compression_library_is_installed(
    compression: str, library: str, tmp_path: Path
) -> None:
    path = create(tmp_path / "store", compression)
    with lsm.Store(path, compression=compression, **OPTIONS) as store:
        store.backup(tmp_path / "backups")
    without_library = hide_library(library, tmp_path)

    def run(words: tuple[str, ...], environment: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "fastcore_services.cli.main", "store", *words]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)

    commands = [("verify", "store"), ("repair", "store"), ("restore", "backups", "restored"), ("dump", "store")]
    before = read_files(path)
    for words in commands:
        assert read_files(path) == before
        refused = run(words, without_library)
        assert refused.returncode == 2 and "install liblz4.so.1 and libzstd.so.1" in refused.stderr
        assert "damaged" not in refused.stdout + refused.stderr
        assert "corrupt" not in refused.stdout + refused.stderr

    assert [run(words).returncode for words in commands] == [0] * len(commands)
    assert read(path) == read(tmp_path / "restored") == CONTENT


REQUEST_COMPRESSION = """
import sys
from fastcore import lsm

def attempt(function, name):
    try:
        function(name, compression=sys.argv[1])
    except ValueError as error:
        print(error)

attempt(lsm.Store, "compressed")
with lsm.Store("plain", segment_bytes=65536, compression=None) as store:
    attempt(store.keyspace, "compressed")
    attempt(store.keyspace, "default")
    print(*store.keyspaces())
"""


@pytest.mark.full
@pytest.mark.parametrize(("compression", "library"), [("lz4", "liblz4.so.1"), ("zstd", "libzstd.so.1")])
def test_compression_is_rejected_until_its_library_is_installed(compression: str, library: str, tmp_path: Path) -> None:
    def request_compression(environment: dict[str, str] | None = None) -> list[str]:
        command = [sys.executable, "-c", REQUEST_COMPRESSION, compression]
        return subprocess.check_output(command, cwd=tmp_path, env=environment, text=True).splitlines()

    error = f"compression={compression!r} needs {library}, which cannot be loaded; install it, or use compression=None"
    assert request_compression(hide_library(library, tmp_path)) == [error, error, error, "default"]
    assert not (tmp_path / "compressed").exists()

    assert request_compression() == ["compressed default"]
