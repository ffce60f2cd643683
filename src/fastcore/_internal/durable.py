"""File operations that survive a power cut once they have returned.

Each function syncs what it changed, including directory entries, and raises OSError if it cannot. All of them block
until the disk has finished, so call them from a thread in a program that runs an event loop.
"""

import contextlib
import errno
import io
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

__all__ = ["append_line", "create", "make_directory", "remove", "rename", "replacing", "sync", "write"]

StrPath = str | os.PathLike[str]

LINKS_MAX = 40  # Linux's limit on nested symbolic links.
# Prefixes of the extended attributes that are copied when a file is replaced. Other `security.*` attributes are not
# copied, because they can hold signatures of the old contents.
PRESERVED_ATTRIBUTES = ("user.", "system.", "security.selinux")


def sync(path: StrPath) -> None:
    """Flush a file or directory to disk.

    If `path` was just created or renamed, sync its parent directory too, or the name may be lost in a crash.
    """
    try:
        fd = os.open(path, os.O_RDONLY)
    except PermissionError:
        # fsync needs an open descriptor, which requires read permission. Without that permission, sync all file systems
        # instead.
        os.sync()
        return
    try:
        os.fsync(fd)
    except OSError as error:
        # Some network and FUSE file systems do not implement fsync for directories.
        if error.errno != errno.EINVAL or not stat.S_ISDIR(os.fstat(fd).st_mode):
            raise OSError(error.errno, error.strerror, os.fspath(path)) from None
    finally:
        os.close(fd)


def make_directory(path: StrPath, mode: int = 0o700) -> None:
    """Create a directory and any missing parents, and sync them to disk. `mode` does not apply to the parents.

    Directories that already exist are synced too, because their creator may have crashed before syncing them.
    """
    Path(path).mkdir(mode, parents=True, exist_ok=True)
    directory = Path(path)
    status = Path(path).stat()
    while True:
        # Sync each ancestor directory, because mkdir may have created a subdirectory in it. Skip directories that this
        # user cannot write to, since mkdir cannot have changed them.
        if os.access(directory, os.W_OK, effective_ids=True):
            sync(directory)
        directory = directory / ".."
        child_status = status
        try:
            status = directory.stat()
        except PermissionError:
            # Stop at an ancestor that this user may not access. A relative `path` can have such an ancestor above the
            # working directory.
            return
        # Stop at the root of the file system, whose parent is itself or on another device.
        if status.st_dev != child_status.st_dev or status.st_ino == child_status.st_ino:
            return


def write(path: StrPath, data: bytes, mode: int = 0o600) -> None:
    """Atomically create or replace the file at `path` with `data`, and sync it. `mode` applies only to a new file."""
    with replacing(path, mode) as file:
        file.write(data)


@contextlib.contextmanager
def replacing(path: StrPath, mode: int = 0o600) -> Iterator[BinaryIO]:
    """Yield a temporary file that atomically replaces `path` when the `with` block ends without an exception.

    A replaced file keeps its mode, owner, group, ACL and extended attributes. If `path` is a symbolic link, its target
    is replaced. Among concurrent writers, the last one to finish wins. A crash can leave a hidden `.tmp` file behind.

    Args:
        mode: The permissions of a file that does not exist yet, before the umask is applied.

    Raises:
        OSError: Writing or replacing the file failed. `path` is unchanged, unless only the final sync of its directory
            failed. The error reports the destination's name, not the temporary file's.
    """
    target = _follow_links(path)
    exists = target.exists()
    if exists and not target.is_file():
        raise OSError(
            errno.EINVAL,
            "the destination is a directory or a special file; only a regular file can be replaced",
            str(target),
        )
    # A replacement stays private until it has received the old file's access rights.
    with _temporary_file(target, 0o600 if exists else mode) as (temporary, file):
        if exists:
            with _report_errors_as(target, temporary):
                _copy_access_rights(target, file.fileno())
        yield file
        with _report_errors_as(target, temporary):
            file.flush()
            os.fsync(file.fileno())
            try:
                temporary.replace(target)
            except OSError as error:
                # EBUSY means that the target is a mount point. Do not fall back to overwriting it, which would not be
                # atomic.
                if error.errno == errno.EBUSY:
                    error.strerror = "a file that is a mount point cannot be replaced; mount its directory instead"
                raise
    sync(target.parent)


def create(path: StrPath, data: bytes, mode: int = 0o600) -> None:
    """Atomically create a file unless it exists. An existing file is kept and synced."""
    target = _follow_links(path)
    if not target.exists():
        with _temporary_file(target, mode) as (temporary, file), _report_errors_as(target, temporary):
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
            try:
                # Unlike a rename, a link fails if the target exists.
                os.link(temporary, target)
            except OSError:  # Another process created the file first, or the file system has no hard links.
                if not target.exists():
                    temporary.replace(target)
    sync(target)
    sync(target.parent)


def append_line(path: StrPath, line: bytes) -> None:
    """Append `line` and a newline to a file, which is created with mode 0600 if necessary.

    If an earlier append was interrupted, its incomplete line is terminated first.
    """
    fd = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o600)
    with os.fdopen(fd, "ab") as file:
        size = os.fstat(fd).st_size
        is_torn = size and os.pread(fd, 1, size - 1) != b"\n"
        if is_torn:
            line = b"\n" + line
        file.write(line + b"\n")
        file.flush()
        os.fsync(file.fileno())
    # Sync the directory on every append, because another writer or log rotation may have just created the file.
    sync(_follow_links(path).parent)


def rename(source: StrPath, target: StrPath) -> None:
    """Rename a file or directory and sync both parent directories. The caller must already have synced its contents."""
    Path(source).rename(target)
    for directory in dict.fromkeys((Path(target).parent, Path(source).parent)):
        sync(directory)


def remove(path: StrPath) -> None:
    """Remove a file if it exists, and sync its directory."""
    Path(path).unlink(missing_ok=True)
    sync(Path(path).parent)


def _follow_links(path: StrPath) -> Path:
    """Follow symbolic links in the last component of `path` only.

    Resolving a parent directory such as /proc/PID/root would give a path in the wrong mount namespace.
    """
    target = Path(path)
    for _ in range(LINKS_MAX):
        if not target.is_symlink():
            return target
        target = target.parent / target.readlink()
    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), os.fspath(path))


@contextlib.contextmanager
def _report_errors_as(target: Path, temporary: Path) -> Iterator[None]:
    """Report errors about the temporary file as errors about `target`."""
    try:
        yield
    except OSError as error:
        names_other_file = isinstance(error.filename, str) and error.filename != str(temporary)
        if error.errno is None or names_other_file:
            raise
        raise OSError(error.errno, error.strerror, str(target)) from None


class _NewFile(io.FileIO):
    """A temporary file that will be renamed to `target`. Its I/O errors report `target` as the file name."""

    def __init__(self, target: Path, temporary: Path, mode: int):
        self._paths = target, temporary
        with _report_errors_as(target, temporary):
            super().__init__(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "w")

    def write(self, data: ReadableBuffer, /) -> int:
        with _report_errors_as(*self._paths):
            return super().write(data)


@contextlib.contextmanager
def _temporary_file(target: Path, mode: int) -> Iterator[tuple[Path, BinaryIO]]:
    """Provide a hidden file beside `target`, and remove it afterwards."""
    # The target's name is shortened, so that the longer name stays within the file system's limit.
    temporary = target.with_name(f".{target.name[:50]}.{os.urandom(6).hex()}.tmp")
    try:
        with io.BufferedWriter(_NewFile(target, temporary, mode)) as file:
            yield temporary, file
    finally:
        with contextlib.suppress(OSError):
            temporary.unlink()


def _copy_access_rights(source: Path, fd: int) -> None:
    """Copy the owner, group, extended attributes and mode of `source` to the open file `fd`.

    The order of the steps ensures that no other user gains access in between.
    """
    old = source.stat()
    new = os.fstat(fd)
    # Copy the group and then the owner. Both may fail unless this process is root. Ignore a failure that takes access
    # away from no one: the old owner is root, or the old group has the same permissions as all other users.
    group_matters = (old.st_mode >> 3) & 0o7 != old.st_mode & 0o7
    # `ids` has the user and the group for fchown, where -1 leaves one unchanged.
    for differs, ids, matters in (
        (old.st_gid != new.st_gid, (-1, old.st_gid), group_matters),
        (old.st_uid != new.st_uid, (old.st_uid, -1), old.st_uid != 0),
    ):
        try:
            if differs:
                os.fchown(fd, *ids)
        except OSError as error:
            # EINVAL means that the user or group ID is not mapped in this user namespace.
            if error.errno not in (errno.EPERM, errno.EACCES, errno.EINVAL):
                raise
            if matters:
                reason = f"user {os.geteuid()} cannot preserve the owner and group {old.st_uid}:{old.st_gid}"
                raise OSError(
                    errno.EPERM, f"{reason}; change the file's owner to the user and group that this process runs as"
                ) from None
    wanted = _read_attributes(source)
    inherited = _read_attributes(fd)
    # Remove attributes that only the new file has, such as an ACL inherited from the directory.
    for name in inherited.keys() - wanted.keys():
        os.removexattr(fd, name)
    # Sort in reverse so that the `user.*` attributes are set before the ACL (`system.*`). Setting them requires write
    # permission, which the ACL may remove.
    for name, value in sorted(wanted.items(), reverse=True):
        if inherited.get(name) != value:
            os.setxattr(fd, name, value)
    if os.fstat(fd).st_mode != old.st_mode:
        os.fchmod(fd, stat.S_IMODE(old.st_mode))


def _read_attributes(file: Path | int) -> dict[str, bytes]:
    try:
        return {name: os.getxattr(file, name) for name in os.listxattr(file) if name.startswith(PRESERVED_ATTRIBUTES)}
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return {}
