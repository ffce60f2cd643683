"""fastcore._internal.durable: what is synced and in which order, access rights, and failures."""

import errno
import os
import resource
import stat
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from fastcore._internal import directories, durable
from tests.support.forks import run_in_child
from tests.support.namespaces import UNSHARE, require_namespaces

NOBODY = 65534
ACCESS_ACL = "system.posix_acl_access"
DEFAULT_ACL = "system.posix_acl_default"
# The owner may read and write, and user 12345 may read. Each entry is a tag, permissions and an ID.
ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 6, -1, 2, 4, 12345, 4, 0, -1, 16, 4, -1, 32, 0, -1)
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to change owners")


@pytest.fixture
def synced(monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    """The paths that have been synced, in order."""
    paths: list[Path] = []
    monkeypatch.setattr(os, "fsync", lambda fd: paths.append(Path(f"/proc/self/fd/{fd}").readlink()))
    return paths


def set_attribute(path: Path, name: str, value: bytes) -> None:
    try:
        os.setxattr(path, name, value)
    except OSError as error:
        pytest.skip(f"the file system does not support {name}: {error}")


def test_write_syncs_the_new_file_before_the_rename_and_then_the_directory(tmp_path: Path, synced: list[Path]) -> None:
    durable.write(tmp_path / "file", b"new")
    temporary, directory = synced
    assert temporary.suffix == ".tmp" and directories.NEUTRAL.fullmatch(temporary.name) and directory == tmp_path
    assert list(tmp_path.iterdir()) == [tmp_path / "file"]
    assert stat.S_IMODE((tmp_path / "file").stat().st_mode) == 0o600


@pytest.mark.parametrize("exists", [False, True])
def test_make_directory_syncs_every_parent(tmp_path: Path, synced: list[Path], exists: bool) -> None:
    if exists:
        (tmp_path / "a/b/c").mkdir(parents=True)
    durable.make_directory(tmp_path / "a/b/c")
    assert {tmp_path, tmp_path / "a", tmp_path / "a/b"} <= set(synced)


def test_creating_a_file_that_already_exists_fsyncs_it_without_overwriting_it(
    tmp_path: Path, synced: list[Path]
) -> None:
    durable.create(tmp_path / "file", b"first")
    synced.clear()
    durable.create(tmp_path / "file", b"second")
    assert [file.read_bytes() for file in tmp_path.iterdir()] == [b"first"]
    assert synced == [tmp_path / "file", tmp_path]


def test_append_terminates_a_torn_line_and_syncs_the_directory(tmp_path: Path, synced: list[Path]) -> None:
    (tmp_path / "log").write_bytes(b"torn")
    durable.append_line(tmp_path / "log", b"line")
    assert (tmp_path / "log").read_bytes() == b"torn\nline\n" and synced == [tmp_path / "log", tmp_path]


def test_write_through_a_symlink_replaces_its_target(tmp_path: Path, synced: list[Path]) -> None:
    (tmp_path / "real").mkdir()
    (tmp_path / "link").symlink_to("real/file")
    for data in (b"created", b"replaced"):
        durable.write(tmp_path / "link", data)
        assert (tmp_path / "link").is_symlink() and (tmp_path / "real/file").read_bytes() == data
        assert synced[-1] == tmp_path / "real"


@pytest.mark.parametrize("number", [errno.ECONNRESET, errno.EIO], ids=errno.errorcode.get)
def test_os_error_raised_by_the_caller_during_an_atomic_file_replacement_propagates_unchanged(
    tmp_path: Path, number: int
) -> None:
    error = OSError(number, os.strerror(number))
    with pytest.raises(OSError) as raised, durable.replacing(tmp_path / "file"):
        raise error
    assert raised.value is error and error.filename is None and not list(tmp_path.iterdir())


@pytest.mark.parametrize("size", [100, 1 << 20], ids=["buffered", "unbuffered"])
def test_write_error_names_the_target_file(tmp_path: Path, size: int) -> None:
    def write_beyond_the_limit() -> None:
        resource.setrlimit(resource.RLIMIT_FSIZE, (10, 10))
        with pytest.raises(OSError) as raised:
            durable.write(tmp_path / "file", bytes(size))
        assert (raised.value.errno, raised.value.filename) == (errno.EFBIG, str(tmp_path / "file"))

    assert run_in_child(write_beyond_the_limit) == 0 and not list(tmp_path.iterdir())


def test_write_refuses_to_replace_a_named_pipe(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(OSError, match="regular file"):
        durable.write(tmp_path / "pipe", b"new")


@needs_root
@pytest.mark.parametrize("has_acl", [False, True])
def test_file_permissions_are_copied_before_any_data_is_written(tmp_path: Path, has_acl: bool) -> None:
    def rights(path: Path | int) -> object:
        status = os.stat(path)  # noqa: PTH116
        return status.st_mode, status.st_uid, status.st_gid, {key: os.getxattr(path, key) for key in os.listxattr(path)}

    file = tmp_path / "file"
    file.touch(0o640)
    os.chown(file, 1234, 5678)
    set_attribute(file, "user.note", b"kept")
    set_attribute(*((file, ACCESS_ACL) if has_acl else (tmp_path, DEFAULT_ACL)), ACL)
    before = rights(file)
    with durable.replacing(file) as new:
        assert rights(new.fileno()) == before
        new.write(b"new")
    assert rights(file) == before and file.read_bytes() == b"new"


@needs_root
@pytest.mark.parametrize(
    ("directory_mode", "owner", "mode", "is_replaced"),
    [
        pytest.param(0o777, (0, 0), 0o644, True, id="owned_by_root"),
        pytest.param(0o777, (1234, NOBODY), 0o660, False, id="other_owner"),
        pytest.param(0o777, (NOBODY, 1234), 0o640, False, id="other_group"),
        pytest.param(0o755, (NOBODY, NOBODY), 0o600, False, id="read_only_directory"),
        pytest.param(0o733, (NOBODY, NOBODY), 0o400, True, id="unreadable_directory"),
    ],
)
def test_write_by_a_non_root_user_keeps_the_file_permissions_whether_it_succeeds_or_fails(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    directory_mode: int,
    owner: tuple[int, int],
    mode: int,
    is_replaced: bool,
) -> None:
    def write_as_nobody() -> None:
        os.chroot(tmp_path)
        os.setgroups([])
        os.setgid(NOBODY)
        os.setuid(NOBODY)
        if is_replaced:
            durable.write("/file", b"new")
        else:
            with pytest.raises(PermissionError, match="'/file'"):
                durable.write("/file", b"new")

    monkeypatch.setattr(os, "sync", lambda: None)  # It would wait for the writes of all other tests.
    file = tmp_path / "file"
    file.write_bytes(b"old")
    os.chown(file, *owner)
    file.chmod(mode)
    tmp_path.chmod(directory_mode)
    assert run_in_child(write_as_nobody) == 0
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [b"new" if is_replaced else b"old"]
    assert stat.S_IMODE(file.stat().st_mode) == mode


@pytest.mark.parametrize(
    ("failing", "contents"), [(stat.S_ISREG, b"old"), (stat.S_ISDIR, b"new")], ids=["file", "directory"]
)
def test_failed_fsync_raises_os_error_with_the_path_and_leaves_no_temporary_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failing, contents: bytes
) -> None:
    def fsync(fd: int) -> None:
        if failing(os.fstat(fd).st_mode):
            raise OSError(errno.ENOSPC, "No space left on device")

    (tmp_path / "file").write_bytes(b"old")
    monkeypatch.setattr(os, "fsync", fsync)
    with pytest.raises(OSError, match="No space left") as caught:
        durable.write(tmp_path / "file", b"new")
    assert caught.value.filename in (str(tmp_path / "file"), str(tmp_path))
    assert [file.read_bytes() for file in tmp_path.iterdir()] == [contents]


def test_replacing_a_bind_mounted_file_fails_with_a_helpful_error(tmp_path: Path) -> None:
    require_namespaces()
    (tmp_path / "file").write_bytes(b"old")
    script = (
        """mount --bind file file && "$0" -c 'from fastcore._internal import durable; durable.write("file", b"new")'"""
    )
    result = subprocess.run(
        [*UNSHARE, "sh", "-c", script, sys.executable], cwd=tmp_path, capture_output=True, text=True
    )
    assert "mount its directory instead" in result.stderr
    assert [file.read_bytes() for file in tmp_path.iterdir()] == [b"old"]


@needs_root
@pytest.mark.parametrize(
    ("owner", "mode", "is_replaced"),
    [
        pytest.param((0, 1234), 0o644, True, id="group_without_extra_rights"),
        pytest.param((0, 1234), 0o640, False, id="group"),
        pytest.param((1234, 0), 0o664, False, id="owner"),
    ],
)
def test_write_that_cannot_keep_the_file_owner_in_a_user_namespace_fails_if_a_user_would_lose_access(
    tmp_path: Path, owner: tuple[int, int], mode: int, is_replaced: bool
) -> None:
    unshare = ["unshare", "--user", "--map-root-user"]
    if subprocess.run([*unshare, "true"], capture_output=True).returncode != 0:
        pytest.skip("needs user namespaces")
    file = tmp_path / "file"
    file.write_bytes(b"old")
    os.chown(file, *owner)
    file.chmod(mode)
    script = "from fastcore._internal import durable; durable.write('file', b'new')"
    result = subprocess.run([*unshare, sys.executable, "-c", script], cwd=tmp_path, capture_output=True, text=True)
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [b"new" if is_replaced else b"old"], result.stderr
    assert is_replaced or "cannot preserve the owner and group" in result.stderr
    assert stat.S_IMODE(file.stat().st_mode) == mode


def test_concurrent_writers_leave_one_complete_version(tmp_path: Path) -> None:
    versions = [bytes([number]) * 100_000 for number in range(16)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda data: durable.write(tmp_path / "file", data), versions))
    [file] = tmp_path.iterdir()
    assert file.read_bytes() in versions
