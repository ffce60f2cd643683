"""The parts of plyvel's API that are built on the store's own: options, properties, raw iterators and `destroy_db`."""

import contextlib
import errno
import os
import re
import shutil
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from fastcore._internal import directories
from fastcore.disk import Disk
from fastcore.lsm._lsm import ClosedError, FormatError, Iterator, IteratorInvalidError, LockedError, StoreStats, repair

if TYPE_CHECKING:
    from collections.abc import Buffer

__all__ = ["RawIterator", "destroy_db", "repair_db"]

# Each plyvel option maps to the store's option and its range. LevelDB also clamps sizes to the range that it supports.
OPTIONS = {
    "write_buffer_size": ("memtable_bytes", 64 << 10, 1 << 30),
    "lru_cache_size": ("cache_bytes", 64 << 10, 1 << 50),
    "block_size": ("block_bytes", 512, 1 << 20),
    "block_restart_interval": ("restart_interval", 1, 128),
    "max_file_size": ("table_bytes", 4096, 1 << 30),
    "bloom_filter_bits": ("filter_bits", 0, 32),
}
UNSUPPORTED_OPTIONS = {
    "comparator": "keys are always ordered bytewise, so encode them in a way that sorts in the required order",
    "comparator_name": "keys are always ordered bytewise",
    "max_open_files": "every table stays open, so use a larger max_file_size to reduce their number",
}
# Files and subdirectories that a store creates in addition to `backup.STORE_FILE`.
OTHER_STORE_ENTRY = re.compile(r"CURRENT(\.new)?|checkpoint\.leaving-\d+|backup\.leaving")


def translate_options(options: dict[str, Any]) -> dict[str, Any]:
    """Return a copy of `options` in which plyvel's options are replaced by the store's. None selects the default."""
    translated = dict(options)
    translated.pop("paranoid_checks", None)  # The store always makes the checks that this option enables.
    for name, reason in UNSUPPORTED_OPTIONS.items():
        if translated.pop(name, None) is not None:
            raise ValueError(f"{name} is not supported: {reason}")
    for name, (native, lowest, highest) in OPTIONS.items():
        if (value := translated.pop(name, None)) is None:
            continue
        if native in translated:
            raise TypeError(f"{name} and {native} are the same option; pass only one of them")
        if value < 0:
            raise ValueError(f"{name} must not be negative, but is {value}")
        translated[native] = min(max(value, lowest), highest)
    return translated


def format_property(stats: StoreStats, name: bytes) -> bytes | None:
    """Return the LevelDB property `name`, totaled over all keyspaces, or None if there is no such property."""
    keyspaces = stats.keyspaces.values()
    levels = []  # The number of tables and their size in bytes, for each level.
    for keyspace_levels in zip(*(keyspace.levels for keyspace in keyspaces), strict=True):
        tables = sum(level.tables for level in keyspace_levels)
        size = sum(level.bytes for level in keyspace_levels)
        levels.append((tables, size))
    match = re.fullmatch(rb"leveldb\.num-files-at-level(\d+)", name)
    if match and int(match[1]) < len(levels):
        tables, _ = levels[int(match[1])]
        return b"%d" % tables
    if name == b"leveldb.approximate-memory-usage":
        keyspace_bytes = sum(keyspace.memtable_bytes + keyspace.table_memory for keyspace in keyspaces)
        return b"%d" % (stats.cache.bytes + keyspace_bytes)
    if name == b"leveldb.stats":
        rows = [b"%5d %6d %8.0f\n" % (i, tables, size / 2**20) for i, (tables, size) in enumerate(levels) if tables]
        return b"Level  Files Size(MB)\n" + b"".join(rows)
    return None


class RawIterator:
    """A cursor that stands on an entry instead of between two, returned by `raw_iterator()`.

    It is invalid until the first seek, and after it moves past either end. Reading or stepping it then raises
    IteratorInvalidError.
    """

    def __init__(self, iterator: Iterator[tuple[bytes, bytes]]):
        self._iterator = iterator  # While there is a current entry, this cursor lies just after it.
        self._entry: tuple[bytes, bytes] | None = None

    def _read_next(self) -> None:
        self._entry = None  # The iterator stays invalid if the read fails.
        self._entry = next(self._iterator, None)

    def _read_back(self, steps: int) -> None:
        self._entry = None
        with contextlib.suppress(StopIteration):
            for _ in range(steps):
                self._iterator.prev()
            self._read_next()

    def valid(self) -> bool:
        """Return whether the iterator is positioned on an entry."""
        if self._iterator.closed:
            raise ClosedError(errno.EBADF, "the iterator or its store is closed")
        return self._entry is not None

    def seek_to_first(self) -> None:
        """Move to the smallest key."""
        self._iterator.seek_to_start()
        self._read_next()

    def seek_to_last(self) -> None:
        """Move to the largest key."""
        self._iterator.seek_to_stop()
        self._read_back(1)

    def seek(self, target: Buffer) -> None:
        """Move to the first key that is greater than or equal to `target`."""
        self._iterator.seek(target)
        self._read_next()

    def next(self) -> None:
        """Move to the next key."""
        self.item()
        self._read_next()

    def prev(self) -> None:
        """Move to the previous key."""
        self.item()
        self._read_back(2)

    def item(self) -> tuple[bytes, bytes]:
        """Return the current key and value."""
        if not self.valid() or self._entry is None:
            raise IteratorInvalidError(errno.EINVAL, "the iterator is not on an entry; seek first and check valid()")
        return self._entry

    def key(self) -> bytes:
        """Return the current key."""
        return self.item()[0]

    def value(self) -> bytes:
        """Return the current value."""
        return self.item()[1]

    def close(self) -> None:
        """Release the iterator's resources. Closing it again has no effect."""
        self._iterator.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def repair_db(name: directories.AnyPath) -> None:
    """Repair the closed store in the directory `name`. `repair` does the same and also reports what was lost."""
    repair(name)


def destroy_db(name: directories.AnyPath) -> None:
    """Delete the closed store in the directory `name`, and the directory too unless it contains other files.

    A missing directory is not an error. If the call is interrupted, call it again.

    Raises:
        LockedError: The store is open.
        FormatError: The directory contains something else. It is left untouched.
    """
    from fastcore.lsm.backup import STORE_FILE  # Imported lazily, because opening a store does not need that module.

    path = Path(os.fsdecode(name))
    if not path.exists():
        return
    directories.require(path, directories.Format.STORE, FormatError)
    with Disk(path, create=False) as disk:
        try:
            lock = disk.lock("LOCK")
        except BlockingIOError:
            raise LockedError(errno.EBUSY, "the store is open; close it before destroying it", str(path)) from None
        with lock:
            entries = [
                entry for entry in disk.list() if STORE_FILE.fullmatch(entry) or OTHER_STORE_ENTRY.fullmatch(entry)
            ]
            # CURRENT identifies the directory as a store and LOCK keeps others out, so they are removed last.
            for entry in sorted(entries, key=lambda entry: (entry == "LOCK", entry == "CURRENT")):
                if (path / entry).is_dir():
                    shutil.rmtree(path / entry)
                else:
                    disk.remove(entry)
            disk.sync_dir()
    with contextlib.suppress(OSError):  # The directory has other files, or is a mount point.
        path.rmdir()
