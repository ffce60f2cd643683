"""Tests the inotify directory watcher."""

import os
import select
from pathlib import Path

import pytest

from fastcore._internal.filewatch import DirectoryWatch


def wait_for_changes(watch: DirectoryWatch) -> set[str] | None:
    assert select.select([watch], [], [], 10)[0]
    return watch.read()


def test_create_close_rename_and_delete_are_reported(tmp_path: Path) -> None:
    watch = DirectoryWatch(tmp_path)
    assert watch.read() == set()
    with (tmp_path / "a").open("w") as stream:
        assert wait_for_changes(watch) == {"a"}  # Creation is reported.
        stream.write("x")
        stream.flush()
        assert watch.read() == set()  # A write in progress is not reported.
    assert wait_for_changes(watch) == {"a"}
    (tmp_path / "b.new").write_text("y")
    (tmp_path / "b.new").replace(tmp_path / "b")
    assert wait_for_changes(watch) == {"b.new", "b"}
    (tmp_path / "a").unlink()
    assert wait_for_changes(watch) == {"a"}


def test_symlink_swap_is_reported(tmp_path: Path) -> None:
    """Kubernetes updates a ConfigMap by replacing the ..data symlink, without touching the file."""
    for version in ("1", "2"):
        (tmp_path / version).mkdir()
    (tmp_path / "..data").symlink_to("1")
    watch = DirectoryWatch(tmp_path)
    (tmp_path / "..new").symlink_to("2")
    (tmp_path / "..new").replace(tmp_path / "..data")
    changed = wait_for_changes(watch)
    assert changed is not None
    assert "..data" in changed


def test_read_returns_none_after_directory_is_deleted(tmp_path: Path) -> None:
    directory = tmp_path / "directory"
    directory.mkdir()
    watch = DirectoryWatch(directory)
    directory.rmdir()
    assert wait_for_changes(watch) is None


def test_events_exceeding_the_read_buffer_are_all_reported(tmp_path: Path) -> None:
    watch = DirectoryWatch(tmp_path)
    names = {f"{n:03}-{'long' * 30}" for n in range(200)}
    for name in names:
        (tmp_path / name).touch()
    assert wait_for_changes(watch) == names


def test_watching_a_missing_directory_or_a_file_fails(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        DirectoryWatch(tmp_path / "none")
    (tmp_path / "file").touch()
    with pytest.raises(NotADirectoryError):
        DirectoryWatch(tmp_path / "file")


def test_close_releases_descriptor_and_is_idempotent(tmp_path: Path) -> None:
    watch = DirectoryWatch(tmp_path)
    fd = watch.fileno()
    watch.close()
    watch.close()
    assert watch.fileno() == -1
    with pytest.raises(OSError, match="Bad file"):
        os.fstat(fd)
    with pytest.raises(OSError, match="Bad file"):
        watch.read()
