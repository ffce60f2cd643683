"""Integrity checks and repair for `fastcore.lsm` stores.

    report = verify("/var/lib/app/store")       # the store must be closed
    if not report.ok:
        for problem in report.problems:
            print(problem.file, problem.offset, problem.reason)
        report = repair("/var/lib/app/store")   # moves damaged files to lost/

Use `Store.verify()` to check the tables of an open store. docs/storage/operations.md describes what repair can recover.
"""

from collections.abc import Callable
from os import PathLike
from typing import Literal, NamedTuple

from fastcore.disk import Disk
from fastcore.lsm import Store

__all__ = ["CheckReport", "Loss", "Problem", "RepairReport", "repair", "verify"]

class Problem(NamedTuple):
    """A problem found by `verify`.

    Attributes:
        kind: "damage" (corrupt data), "missing" (a required file is absent) or "leftover" (a harmless unreferenced file).
        file, offset: The file name and byte offset of the problem.
        reason: A description of the problem.
    """

    kind: Literal["damage", "missing", "leftover"]
    file: str
    offset: int
    reason: str

class _CheckReport(NamedTuple):
    bytes: int
    keyspaces: int
    tables: int
    blocks: int
    entries: int
    log_records: int
    log_torn_bytes: int
    manifest: bool
    damages: int
    problems: tuple[Problem, ...]

class CheckReport(_CheckReport):
    """The result of `verify`.

    Attributes:
        bytes, keyspaces, tables, blocks, entries, log_records: How much data was checked.
        log_torn_bytes: Size of the incomplete records at the end of the log, which were never acknowledged as durable.
        manifest: Whether the manifest was readable, so that tables could be checked against it.
        damages: Number of problems, excluding harmless leftover files.
        problems: The first 65,536 problems, as Problem tuples.
    """
    @property
    def ok(self) -> bool:
        """Whether the check found no damaged or missing files."""

_Key = bytes | None

class Loss(NamedTuple):
    """Data that `repair` could not recover.

    Attributes:
        file, offset, bytes: The location and size of the lost data.
        reason: A description of the damage.
        keyspace: The keyspace name, or None if it is unknown or the data was in the shared write-ahead log.
        first, last: Inclusive bounds on the lost keys, or None if unknown.
    """

    file: str
    offset: int
    bytes: int
    reason: str
    keyspace: str | None
    first: _Key
    last: _Key

class RepairReport(NamedTuple):
    """The result of `repair`.

    Attributes:
        changed: False if there was nothing to repair.
        tables_intact, tables_lost: Numbers of undamaged and of unrecoverable tables.
        tables_salvaged: Damaged tables whose intact blocks were copied to a new table.
        log_records: Records recovered from the log into tables.
        keyspaces_rebuilt: Keyspaces whose tables were all merged and rewritten.
        losses: A Loss for each range of unrecoverable data.
        moved: New paths of the damaged or replaced files, relative to the store's directory.
    """

    changed: bool
    tables_intact: int
    tables_salvaged: int
    tables_lost: int
    entries_salvaged: int
    log_records: int
    keyspaces_rebuilt: int
    bytes_lost: int
    manifest_lost: bool
    log_replaced: bool
    losses: tuple[Loss, ...]
    moved: tuple[str, ...]

_Where = str | bytes | PathLike[str] | PathLike[bytes]
_Progress = Callable[[int, int], object]

def verify(location: _Where | Disk | Store, *, progress: _Progress | None = None) -> CheckReport:
    """Check a store for corruption without modifying it, and return a CheckReport.

    Args:
        location: The directory or Disk of a closed store, or an open Store. For an open Store, only its current tables
            are checked, and it remains usable.
        progress: Called several times a second with the bytes checked so far and the total. An exception that it raises
            aborts the check.

    Raises:
        LockedError: A directory or Disk was given, but the store is open.
        MissingError: The store does not exist.
    """

def repair(location: _Where | Disk, *, progress: _Progress | None = None) -> RepairReport:
    """Repair a damaged store so that it can be opened, and return a RepairReport.

    An undamaged store is not modified. Damaged files are moved to the subdirectory "lost" and never deleted. Repair
    needs about as much free space as the damaged tables occupy, or as all tables occupy if the manifest is damaged.

    Args:
        location: The directory or Disk of a closed store.
        progress: Called several times a second with the bytes processed so far and the total. An exception that it
            raises aborts the repair and leaves the store as it was.

    Raises:
        LockedError: The store is open.
        MissingError: The store does not exist.
    """
