"""Size-limited reading of the files that settings refer to, such as keys, certificates and response bodies."""

import contextlib
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import ContextVar
from fnmatch import fnmatchcase
from pathlib import Path

from fastcore._internal import durable
from fastcore_services.common.config.damage import EMPTY_FILE, is_blank

BYTES_MAX = 1 << 20
LISTING = "files matching "
"""With a path that has wildcards appended, this names a pseudo-file that lists the matches, each followed by NUL. It is
recorded, restored and watched like a file."""

_to_sync: ContextVar[set[str] | None] = ContextVar("to_sync", default=None)

recorded_files: ContextVar[dict[str, bytes] | None] = ContextVar("recorded_files", default=None)
"""Receives the contents of the files that are read."""
restored_files: ContextVar[Mapping[str, bytes] | None] = ContextVar("restored_files", default=None)
"""Earlier contents of files, which are read in place of the current ones."""
root_reader: ContextVar[Callable[[str, int], bytes] | None] = ContextVar("root_reader", default=None)
"""In a root process that is acting as another user: the `read_prefix` for files that this user cannot read."""
root_only_files: dict[str, bytes] = {}
"""In a process that has dropped root: the contents of the files that the master read on its behalf."""


@contextlib.contextmanager
def syncing_reads() -> Iterator[None]:
    """Record the files that the `with` block reads through this module, and fsync them when the block ends.

    Nothing is synced if the block raises an exception. `sync_files` explains why the files are synced.
    """
    files: set[str] = set()
    token = _to_sync.set(files)
    try:
        yield
    finally:
        _to_sync.reset(token)
    sync_files(files)


@contextlib.contextmanager
def reading_from(contents: Mapping[str, bytes] | None) -> Iterator[None]:
    """Make the block read these earlier `contents` in place of the files."""
    token = restored_files.set(contents)
    try:
        yield
    finally:
        restored_files.reset(token)


def sync_files(files: Iterable[str]) -> None:
    """Fsync config files before the service uses them, so that a power cut cannot restore their previous versions.

    Editors and deployment tools rarely call fsync. The directories and symbolic links that lead to a file are synced
    too. Errors are ignored, because the files can be on read-only media.
    """
    pending = list(map(Path, files))
    seen = set()
    while pending:
        with contextlib.suppress(OSError):
            path = pending.pop().absolute()
            if path in seen:
                continue
            seen.add(path)
            pending.append(path.parent)
            if (path.is_file() or path.is_dir()) and os.access(path, os.R_OK):
                if path.is_symlink():
                    pending.append(path.parent / path.readlink())
                durable.sync(path)


def read_prefix(file: str, size: int) -> bytes:
    """Return up to `size` bytes from the start of a file. Raises OSError if it cannot be read."""
    restored = restored_files.get() or {}
    data = restored[file][:size] if file in restored else _read_from_disk(file, size)
    if (recorded := recorded_files.get()) is not None:
        recorded[file] = data
    return data


def files_of(file: str) -> list[str]:
    """Return the sorted files of a listing, without hidden ones, or else `file` itself. Raises OSError."""
    if not file.startswith(LISTING):
        return [file]
    pattern = Path(file.removeprefix(LISTING))
    matches = (path for path in pattern.parent.iterdir() if fnmatchcase(path.name, pattern.name))
    return sorted(str(path) for path in matches if not path.name.startswith("."))


def _read_from_disk(file: str, size: int) -> bytes:
    """Read up to `size` bytes of a file or a listing. If permission is denied, use root's access or its copy."""
    if file.startswith(LISTING):
        return b"".join(os.fsencode(name) + b"\0" for name in files_of(file))[:size]
    files_to_sync = _to_sync.get()
    if files_to_sync is not None:
        files_to_sync.add(file)
    try:
        with Path(file).open("rb") as stream:
            return stream.read(size)
    except PermissionError:
        read_as_root = root_reader.get()
        if read_as_root is not None:
            return read_as_root(file, size)
        if file in root_only_files:
            return root_only_files[file][:size]
        raise


def read(file: str, *, allow_empty: bool = False) -> bytes:
    """Return the contents of a file.

    Raises:
        ValueError: The file is longer than BYTES_MAX, or is blank and `allow_empty` is false.
        OSError: The file cannot be read.
    """
    data = read_prefix(file, BYTES_MAX + 1)
    if len(data) > BYTES_MAX:
        raise ValueError(f"{file}: the file must not be longer than {BYTES_MAX} bytes")
    if not allow_empty and is_blank(data):
        raise ValueError(f"{file}: {EMPTY_FILE}")
    return data


def find_problem(file: str) -> str | None:
    """Return an error message if `file` is unreadable or empty, and otherwise None."""
    try:
        Path(file).open("rb").close()  # A library will open this file, so a copy from the master does not suffice.
        return f"{file}: {EMPTY_FILE}" if is_blank(_read_from_disk(file, BYTES_MAX)) else None
    except (OSError, ValueError) as error:
        return describe_error(error)


def describe_error(error: OSError | ValueError) -> str:
    """Return a readable message for `error`. For an OSError, it includes the file name."""
    if isinstance(error, OSError) and error.strerror:
        return f"{error.filename}: {error.strerror}"
    return str(error)


def file_version(file: str, *, ctime: bool = False) -> str:
    """Return a string that changes when `file` is modified or replaced, or "" if the file is inaccessible.

    With `ctime`, it also changes with the file's permissions, and after an edit that preserves the modification time.
    """
    if file in (restored_files.get() or {}):  # What has been read is not the version on disk.
        return ""
    try:
        if file.startswith(LISTING):
            return repr([(name, file_version(name, ctime=ctime)) for name in files_of(file)])
        # stat() follows symbolic links, so pointing a link at another file also counts as a change.
        stat = os.stat(file)  # noqa: PTH116
    except OSError:
        return ""
    changed_ns = stat.st_ctime_ns if ctime else stat.st_mtime_ns
    return f"{stat.st_dev} {stat.st_ino} {changed_ns} {stat.st_size}"
