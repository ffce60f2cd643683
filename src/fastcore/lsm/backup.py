"""Incremental backups of a store. Each backup is complete, and backups share unchanged table files.

    backup(store, "/mnt/backups/orders")                 # online; copies only new tables
    for info in backups("/mnt/backups/orders"):
        print(info.number, info.created, info.bytes)
    restore("/mnt/backups/orders", "/var/lib/app/store")
    purge("/mnt/backups/orders", keep=7)

Directory layout:

    <path>/tables/<table number>-<digest>.tbl      immutable tables, shared between backups
    <path>/<number>/backup.json                    checksummed metadata that lists the backup's files
    <path>/<number>/CURRENT, MANIFEST-...          the store's other files

Files are synced before the metadata that references them is published, and metadata is removed before its files. A
crash therefore leaves only complete backups and possibly unreferenced files, which the next purge removes. Files are
copied rather than linked, so a backup can be on another filesystem and is unaffected by later corruption of the store.
"""

import contextlib
import errno
import fcntl
import hashlib
import json
import os
import re
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from fastcore._internal import directories, durable
from fastcore.disk import Disk, File
from fastcore.lsm import CorruptionError, ExistsError, FormatError, LockedError, MissingError, Store, StoreError
from fastcore.lsm.integrity import verify as verify_store

__all__ = ["Backup", "backup", "backup_from", "backups", "purge", "restore"]

FORMAT = 1
METADATA = "backup.json"
TABLES = "tables"
# The temporary checkpoint from which a backup is copied. It is inside the store's directory, because hard links cannot
# cross filesystems.
CHECKPOINT = "backup.leaving"
INCOMING = ".incoming"  # The subdirectory of the backups in which `backup_from` receives a checkpoint.
STORE_FILE = re.compile(
    rf"\d{{6,}}\.tbl|MANIFEST-\d+|KEYSPACES|LOCK|wal\.lock|(next|spare|ballast|[0-9a-f]{{16}})\.tmp|{directories.LOG_FILE}"
)
COPY_BYTES = 1 << 20
# A backed-up table file is named after a hash of its size, its modification time and this many bytes from its end. Its
# original name is not unique enough: a restored store and its original can use the same name for different tables.
TAIL_BYTES = 64 << 10

StrPath = str | os.PathLike[str]
Progress = Callable[[int, int], object]


class Backup(NamedTuple):
    """A summary of one backup.

    Attributes:
        number: Sequential backup ID, starting at 1.
        created: Creation time in seconds since the Unix epoch.
        bytes: Total size of the backup's tables.
        tables: Number of tables in the backup.
        copied_tables: Number of tables that were copied because no earlier backup contained them.
        copied_bytes: Total size of the copied tables.
    """

    number: int
    created: float
    bytes: int
    tables: int
    copied_tables: int
    copied_bytes: int


# --- files -----------------------------------------------------------------------------------------------------------


def _copy(source: Path, target: Path, on_copied: Callable[[int], None]) -> None:
    """Copy a file and its modification time, atomically and durably."""
    with source.open("rb") as reader, durable.replacing(target) as writer:
        while data := reader.read(COPY_BYTES):
            writer.write(data)
            on_copied(len(data))
        writer.flush()  # A later write would change the modification time again.
        status = os.fstat(reader.fileno())
        os.utime(writer.fileno(), ns=(status.st_atime_ns, status.st_mtime_ns))


def _digest(table: Path) -> str:
    status = table.stat()
    with table.open("rb") as reader:
        reader.seek(max(status.st_size - TAIL_BYTES, 0))
        tail = reader.read()
    identity = b"%d %d " % (status.st_size, status.st_mtime_ns) + tail
    return hashlib.blake2b(identity, digest_size=8).hexdigest()


class _ProgressCounter:
    """Counts copied bytes and reports them to a progress callback."""

    def __init__(self, total: int, progress: Progress | None):
        self.done = 0
        self.total = total
        self.progress = progress

    def __call__(self, n: int) -> None:
        self.done += n
        if self.progress:
            self.progress(self.done, self.total)


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[File]:
    """Hold the exclusive lock on a backup directory."""
    with Disk(path, create=False) as disk:
        try:
            lock = disk.lock("LOCK")
        except BlockingIOError:
            text = "another backup or purge is running in this directory; wait until it is done"
            raise LockedError(errno.EBUSY, text, str(path)) from None
        with lock:
            yield lock


# --- metadata --------------------------------------------------------------------------------------------------------


def _checksum(content: dict[str, Any]) -> str:
    text = json.dumps(content, sort_keys=True)
    return hashlib.blake2b(text.encode(), digest_size=16).hexdigest()


def _read_metadata(path: Path, number: int) -> dict[str, Any]:
    """Return the metadata of backup `number`. Raises StoreError if it is damaged or has a later format."""
    file = path / str(number) / METADATA
    try:
        content: dict[str, Any] = json.loads(file.read_text())
        checksum = content.pop("checksum")
    except ValueError, KeyError, AttributeError, FileNotFoundError:
        checksum = None  # No content has this checksum, so the check below reports the damage.
        content = {}
    if checksum != _checksum(content):
        message = (
            f"the metadata of backup {number} is damaged; delete the directory {file.parent}, and use another backup"
        )
        raise CorruptionError(errno.EBADMSG, message, str(file))
    if content["format"] != FORMAT:
        message = f"backup {number} was made by a later version of fastcore; use that version, or another backup"
        raise StoreError(errno.ENOTSUP, message, str(file))
    return content


def _backup_numbers(path: Path) -> list[int]:
    directories.require(path, directories.Format.STORE_BACKUPS, FormatError)
    if not path.is_dir():
        raise MissingError(errno.ENOENT, "no backups found: the directory does not exist", str(path))
    return sorted(int(entry.name) for entry in path.iterdir() if re.fullmatch("[1-9][0-9]*", entry.name))


def _summarize(number: int, content: dict[str, Any]) -> Backup:
    tables = content["tables"]
    total = sum(table["bytes"] for table in tables)
    return Backup(number, content["created"], total, len(tables), content["copied_tables"], content["copied_bytes"])


def backups(path: StrPath) -> list[Backup]:
    """Return the backups in the directory `path`, oldest first."""
    root = Path(path)
    return [_summarize(number, _read_metadata(root, number)) for number in _backup_numbers(root)]


# --- backing up ------------------------------------------------------------------------------------------------------


def backup(store: Store, path: StrPath, *, progress: Progress | None = None) -> Backup:
    """Back up all writes made so far. The store remains usable during the backup.

    Args:
        path: The backup directory, which must not be shared with other stores. It is created if its parent exists.
        progress: Called with the bytes copied so far and the total.

    Raises:
        LockedError: Another backup or purge is running in `path`.
        FormatError: `path` contains something other than backups.
    """
    if store.path is None:
        raise ValueError("a store on a simulated disk has no files to back up")
    checkpoint = Path(os.fsdecode(store.path)) / CHECKPOINT
    with _locked(root := _create_root(path)):
        shutil.rmtree(checkpoint, ignore_errors=True)  # A crashed backup may have left its checkpoint.
        store.checkpoint(checkpoint)
        try:
            return _copy_checkpoint(checkpoint, root, progress)
        finally:
            shutil.rmtree(checkpoint, ignore_errors=True)


def backup_from(fetch: Callable[[Path], object], path: StrPath) -> Backup:
    """Back up a store that another process has open. The files are verified before they become a backup.

    Args:
        fetch: Writes the files of a checkpoint, with their modification times, into the given temporary directory.
        path: The backup directory, as for `backup`.

    Raises:
        CorruptionError: The checkpoint is damaged.
    """
    with _locked(root := _create_root(path)):
        incoming = root / INCOMING
        shutil.rmtree(incoming, ignore_errors=True)  # An interrupted backup may have left it.
        incoming.mkdir(0o700)  # Not durable: it is temporary.
        try:
            fetch(incoming)
            files = set(incoming.iterdir())
            if (damage := _find_damage(incoming)) is not None:
                text = f"the store is damaged: {damage}; no backup was made. See `fastcore store repair --help`"
                raise CorruptionError(errno.EBADMSG, text)
            # Verification has created lock files, which do not belong in the backup.
            for lock in set(incoming.iterdir()) - files:
                lock.unlink()
            return _copy_checkpoint(incoming, root, None)
        finally:
            shutil.rmtree(incoming, ignore_errors=True)


def _create_root(path: StrPath) -> Path:
    root = Path(path)
    directories.require(root, directories.Format.STORE_BACKUPS, FormatError)
    if not root.is_dir():
        # Do not create parent directories: a missing parent can mean that the backup volume is not mounted.
        root.mkdir(0o700)
    durable.make_directory(root)
    return root


def _is_table(name: str) -> bool:
    return name.endswith(".tbl")


def _copy_checkpoint(source: Path, root: Path, progress: Progress | None) -> Backup:
    """Make the checkpoint in `source` a new backup under `root`. Only tables that `root` lacks are copied."""
    tables_directory = root / TABLES
    tables_directory.mkdir(0o700, exist_ok=True)
    tables = []
    tables_to_copy = []
    for table in sorted(entry for entry in source.iterdir() if _is_table(entry.name)):
        size = table.stat().st_size
        target = tables_directory / f"{table.stem}-{_digest(table)}.tbl"
        tables.append({"name": table.name, "file": target.name, "bytes": size})
        if not target.exists() or target.stat().st_size != size:
            tables_to_copy.append((table, target, size))
    bytes_to_copy = sum(size for _, _, size in tables_to_copy)
    counter = _ProgressCounter(bytes_to_copy, progress)
    for table, target, _ in tables_to_copy:
        _copy(table, target, counter)
    # Sync the directory even if nothing was copied: this backup may reuse table files that an interrupted backup copied
    # without syncing the directory.
    durable.sync(tables_directory)
    number = max(_backup_numbers(root), default=0) + 1
    metadata = {
        "format": FORMAT,
        "created": time.time(),
        "tables": tables,
        "copied_tables": len(tables_to_copy),
        "copied_bytes": bytes_to_copy,
    }
    _publish_backup(root, number, source, metadata)
    return _summarize(number, metadata)


def _publish_backup(root: Path, number: int, source: Path, content: dict[str, Any]) -> None:
    """Copy the files of `source` other than tables, write the metadata, and make the backup appear atomically."""
    staging = root / f"{number}.new"
    shutil.rmtree(staging, ignore_errors=True)
    staging.mkdir(0o700)
    others = sorted(entry for entry in source.iterdir() if entry.is_file() and not _is_table(entry.name))
    content["files"] = [entry.name for entry in others]
    for entry in others:
        _copy(entry, staging / entry.name, lambda _: None)
    metadata = json.dumps({**content, "checksum": _checksum(content)}, indent=1)
    durable.write(staging / METADATA, metadata.encode() + b"\n")
    durable.sync(root)
    durable.rename(staging, root / str(number))


# --- restoring -------------------------------------------------------------------------------------------------------


def restore(
    path: StrPath,
    target: StrPath,
    number: int | None = None,
    *,
    verify: bool = True,
    progress: Progress | None = None,
    prepare: Callable[[Path], object] | None = None,
) -> Backup:
    """Create a store from a backup, by default the newest. An interrupted restore can be run again.

    Args:
        target: A directory that is absent or empty. It may be the root of a new volume.
        verify: Check every block first. A damaged backup then raises CorruptionError and creates no store.
        progress: Called with the bytes copied so far and the total.
        prepare: Called with a temporary directory that holds the restored store, which it may modify.
    """
    root = Path(path)
    destination = Path(target).absolute()
    numbers = _backup_numbers(root)
    if number is None:
        if not numbers:
            raise MissingError(errno.ENOENT, "no such backup", str(root))
        number = numbers[-1]
    elif number not in numbers:
        available = "the directory contains no backups"
        if numbers:
            available = f"available backups are {', '.join(map(str, numbers))}"
        raise MissingError(errno.ENOENT, f"no backup {number}: {available}", str(root))
    content = _read_metadata(root, number)
    existed = destination.exists()
    # Stage the files inside the target directory, because it may be a mount point and rename cannot cross filesystems.
    staging = destination / directories.RESTORING
    with _reserve(destination):
        shutil.rmtree(staging, ignore_errors=True)
        durable.make_directory(staging)
        try:
            _copy_backup_files(root, number, content, staging, progress)
            if verify:
                _verify_restored(staging)
            if prepare is not None:
                prepare(staging)
        except BaseException:
            shutil.rmtree(staging, ignore_errors=True)
            if not existed:
                with contextlib.suppress(OSError):
                    destination.rmdir()
            raise
        _move_up(staging)
    return _summarize(number, content)


@contextlib.contextmanager
def _reserve(target: Path) -> Iterator[None]:
    """Create `target` if necessary, lock it against other restores and check that it is empty."""
    occupied = ExistsError(errno.EEXIST, "the target is not empty; restore into a new or empty directory", str(target))
    try:
        durable.make_directory(target)
    except FileExistsError:
        raise occupied from None
    fd = os.open(target, os.O_RDONLY)
    try:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            message = "another restore is writing to this directory; wait until it is done"
            raise LockedError(errno.EBUSY, message, str(target)) from None
        if (target / directories.RESTORING / "CURRENT").exists() and not (target / "CURRENT").exists():
            for file in target.iterdir():  # A restore was interrupted while it moved these files up.
                if STORE_FILE.fullmatch(file.name):
                    file.unlink()
            durable.sync(target)
        if not directories.is_empty(target, ignore=directories.RESTORING):
            raise occupied
        yield
    finally:
        os.close(fd)


def _move_up(staging: Path) -> None:
    """Move the restored files from `staging` to its parent directory.

    The file CURRENT, which names the manifest, is moved last, so that an interrupted restore cannot be opened as a
    store.
    """
    # False sorts before True, so the order is the tables, the other files, and CURRENT.
    for file in sorted(staging.iterdir(), key=lambda file: (file.name == "CURRENT", not _is_table(file.name))):
        if file.name == "CURRENT":
            durable.sync(staging.parent)  # All other files must be in place on disk before CURRENT is.
        file.rename(staging.parent / file.name)
    staging.rmdir()
    durable.sync(staging.parent)


def _copy_backup_files(
    root: Path, number: int, content: dict[str, Any], staging: Path, progress: Progress | None
) -> None:
    """Copy the tables and other files of backup `number`, as its metadata `content` lists them, into `staging`."""
    counter = _ProgressCounter(sum(table["bytes"] for table in content["tables"]), progress)
    try:
        for table in content["tables"]:
            _copy(root / TABLES / table["file"], staging / table["name"], counter)
        for name in content["files"]:
            _copy(root / str(number) / name, staging / name, lambda _: None)
    except FileNotFoundError as error:
        text = f"a file of backup {number} is missing; restore another backup"
        raise CorruptionError(errno.EBADMSG, text, error.filename) from None


def _find_damage(directory: Path) -> str | None:
    report = verify_store(directory)
    if report.ok:
        return None
    bad = next(problem for problem in report.problems if problem.kind != "leftover")
    return f"{bad.reason} ({bad.file}, offset {bad.offset})"


def _verify_restored(staging: Path) -> None:
    if (damage := _find_damage(staging)) is not None:
        text = (
            f"the backup is damaged: {damage}; restore another backup, or "
            "restore this one with --no-verify (in Python, verify=False) and run `fastcore store repair` on the result"
        )
        raise CorruptionError(errno.EBADMSG, text, str(staging))


# --- purging ---------------------------------------------------------------------------------------------------------


def purge(path: StrPath, *, keep: int) -> list[int]:
    """Remove all but the newest `keep` backups, along with unreferenced tables and files left by crashes.

    Returns:
        The numbers of the removed backups.
    """
    if keep < 1:
        raise ValueError(f"keep must be at least 1, not {keep}; to delete all backups, remove the directory")
    root = Path(path)
    _backup_numbers(root)  # This refuses a missing or foreign directory, before the lock file is created in it.
    with _locked(root):
        numbers = _backup_numbers(root)  # Another backup may have finished meanwhile.
        removed = numbers[:-keep]
        # Read the metadata first, so that nothing is removed if a backup that should be kept is damaged.
        kept = [_read_metadata(root, number) for number in numbers[-keep:]]
        # The rename removes each backup atomically, before its files are deleted.
        for number in removed:
            (root / str(number)).rename(root / f"{number}.gone")
        durable.sync(root)
        for entry in root.iterdir():
            if re.fullmatch(r"[1-9][0-9]*\.(new|gone)", entry.name):
                shutil.rmtree(entry)
        referenced: set[str] = set()
        for content in kept:
            referenced.update(table["file"] for table in content["tables"])
        for entry in (root / TABLES).iterdir():
            if entry.name not in referenced:
                entry.unlink()
    return removed
