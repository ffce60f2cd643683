"""Imports RDB files in four passes: validate the files, compare with the target, write, and verify.

Nothing is written before the first two have succeeded. Each key is written atomically, and keys that the target already
has are left out, so an interrupted import resumes when it is run again.
"""

import os
import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import IO, Literal

from fastcore._internal.kvrdb import Key, Library, ModuleData, RdbError, RdbReader
from fastcore_services.kv.backup.manifest import Progress
from fastcore_services.kv.importer.errors import ImportFailedError, describe_key
from fastcore_services.kv.importer.index import BATCH_ROWS, Action, KeyIndex, Row
from fastcore_services.kv.importer.target import Target

BATCH_BYTES = 1 << 20
EXAMPLES_MAX = 5
VALUE_BYTES_MAX = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 2

Phases = Callable[[str], AbstractContextManager[Progress]]
"""Returns a progress display for the phase with the given name."""
Existing = Literal["fail", "replace", "skip"]
"""What to do with a key or function library that the target has with different contents."""


@dataclass(frozen=True)
class RdbFile:
    """A seekable RDB file. `name` is for messages. If it was assembled with SCAN, it may repeat keys."""

    name: str
    file: IO[bytes]
    may_repeat: bool = False


@dataclass
class Report:
    """The outcome of an import."""

    keys: Counter[Action] = field(default_factory=Counter)
    expired: int = 0
    removed: int = 0
    """Keys of an interrupted attempt that the source no longer has."""
    libraries: int = 0
    skipped_libraries: int = 0
    modules: set[str] = field(default_factory=set)
    """Modules whose data outside of keys, such as search indexes, was left out."""


class Examples:
    """Counts keys with a problem, and keeps the first few for the error message."""

    def __init__(self) -> None:
        self.count = 0
        self._first: list[str] = []

    def add(self, description: str) -> None:
        self.count += 1
        if self.count <= EXAMPLES_MAX:
            self._first.append(description)

    def __str__(self) -> str:
        more = [f"and {self.count - EXAMPLES_MAX:,} more"] * (self.count > EXAMPLES_MAX)
        return "".join(f"\n  {line}" for line in self._first + more)


class Transfer:
    """One attempt at an import: call `prepare`, then `write`. Both raise ImportFailedError, OSError and ReplyError.

    Args:
        databases: The target's database for each source database to import. If empty, all keep their numbers.
    """

    def __init__(
        self, files: Sequence[RdbFile], target: Target, index: KeyIndex, phases: Phases, databases: Mapping[int, int]
    ) -> None:
        self._files, self._target, self._index, self._phases, self._databases = files, target, index, phases, databases
        self._libraries: dict[bytes, bytes] = {}
        self._first_numbers: dict[tuple[str, int], int] = {}
        """The number of the first key of each file and source database."""
        self._payload_bytes = 0
        self._report = Report()

    def prepare(self, existing: Existing) -> None:
        """Validate the files and decide what to do with each key, without changing the target."""
        self._index_files()
        conflicts = Examples()
        self._plan_libraries(existing, conflicts)
        self._plan_keys(existing, conflicts)
        if conflicts.count:
            raise ImportFailedError(
                f"the store already has different contents for:{conflicts}\n"
                "use --replace to overwrite them, or --skip-existing to keep them"
            )

    def write(self) -> Report:
        """Write the keys and libraries, and verify them."""
        self._index.save_journal()
        for name, code in self._libraries.items():
            self._target.load_library(name, code)
        if self._report.keys.total():  # An empty source has probably restarted, and the target has the only copy.
            self._remove_obsolete_keys()
        self._write_keys()
        self._verify()
        self._index.delete_journal()
        return self._report

    def _read(self, phase: str) -> Iterator[tuple[int, RdbFile, Key | Library | ModuleData]]:
        """Yield the records of all files, numbered from 1."""
        sizes = [source.file.seek(0, os.SEEK_END) for source in self._files]
        number = done = 0
        total = sum(sizes)
        with self._phases(phase) as progress:
            for source, size in zip(self._files, sizes, strict=True):
                source.file.seek(0)
                reported = 0
                try:
                    for record in RdbReader(source.file, VALUE_BYTES_MAX):
                        number += 1
                        yield number, source, record
                        if record.offset - reported > BATCH_BYTES // 16:
                            reported = record.offset
                            progress(done + reported, total)
                except RdbError as error:
                    raise ImportFailedError(_explain(source, error)) from None
                done += size

    def _index_files(self) -> None:
        now_ms = self._target.read_time_ms()
        records = self._read("validate")
        try:
            for number, source, record in records:
                if isinstance(record, ModuleData):
                    self._report.modules.add(record.name)
                elif isinstance(record, Library):
                    self._add_library(source, record)
                elif self._databases and record.db not in self._databases:
                    continue
                elif 0 < record.expires_ms <= now_ms:
                    self._report.expired += 1
                else:
                    self._add_key(number, source, record)
        except ImportFailedError:
            for _ in records:  # If the problem is a symptom of corruption, report the corruption instead.
                pass
            raise

    def _add_library(self, source: RdbFile, library: Library) -> None:
        where = f"{source.name}: the function library at offset {library.offset}"
        if not (match := re.match(rb"""#![^\n]*\s["']?(?i:name)=["']?(\w+)""", library.code)):
            raise ImportFailedError(f"{where} must start with a line such as `#!lua name=mylib`")
        if self._libraries.setdefault(match[1], library.code) != library.code:
            raise ImportFailedError(f"{where} differs from an earlier one that is also called '{match[1].decode()}'")

    def _add_key(self, number: int, source: RdbFile, key: Key) -> None:
        db = self._databases.get(key.db, key.db)
        self._target.check_key(db, key.name)
        first = self._first_numbers.setdefault((source.name, key.db), number)
        earlier = self._index.add(Row(number, db, key.name, key.checksum, key.expires_ms, len(key.payload)))
        if earlier is None:
            self._payload_bytes += len(key.payload)
        elif not source.may_repeat or earlier < first:  # A key of another database or server is not a repetition.
            raise ImportFailedError(
                f"{source.name}: the key {describe_key(db, key.name)} occurs a second time, at offset {key.offset}"
            )

    def _plan_libraries(self, existing: Existing, conflicts: Examples) -> None:
        for name, code in self._target.read_libraries().items() if self._libraries else ():
            if self._libraries.get(name, code) != code and existing == "skip":
                del self._libraries[name]
                self._report.skipped_libraries += 1
            elif self._libraries.get(name, code) != code and existing == "fail":
                conflicts.add(f"the function library '{name.decode()}'")
        self._report.libraries = len(self._libraries)

    def _compare(self, phase: str) -> Iterator[list[tuple[Row, int | None]]]:
        """Yield batches of keys, each with its checksum in the target."""
        done = 0
        with self._phases(phase) as progress:
            for rows in self._index.batches():
                yield list(zip(rows, self._target.read_checksums(rows), strict=True))
                done += sum(row.size for row in rows)
                progress(done, self._payload_bytes)

    def _plan_keys(self, existing: Existing, conflicts: Examples) -> None:
        for batch in self._compare("compare"):
            actions = []
            for row, checksum in batch:
                if checksum is None:
                    self._report.keys[Action.CREATE] += 1
                    continue
                if checksum == row.checksum:
                    action = Action.NONE
                elif existing == "replace" or self._index.was_written(row, checksum):
                    action = Action.REPLACE
                else:
                    action = Action.SKIP
                    if existing == "fail":
                        conflicts.add(describe_key(row.db, row.name))
                self._report.keys[action] += 1
                actions.append((action, row.number))
            self._index.set_actions(actions)

    def _remove_obsolete_keys(self) -> None:
        for rows in self._index.obsolete_batches():
            checksums = self._target.read_checksums(rows)
            unchanged = [row for row, checksum in zip(rows, checksums, strict=True) if checksum == row.checksum]
            self._target.delete(unchanged)
            self._report.removed += len(unchanged)

    def _write_keys(self) -> None:
        rows = (row for batch in self._index.batches() for row in batch if row.action <= Action.REPLACE)
        row = next(rows, None)
        pending: list[tuple[Row, bytes]] = []
        size = 0
        for number, source, record in self._read("import") if row else ():
            if row is None or number < row.number:
                continue
            if not isinstance(record, Key) or (record.name, record.checksum) != (row.name, row.checksum):
                raise ImportFailedError(f"{source.name} has changed during the import, at offset {record.offset}")
            pending.append((row, record.payload))
            size += len(row.name) + row.size
            row = next(rows, None)
            if row is None or size >= BATCH_BYTES or len(pending) == BATCH_ROWS:
                self._target.restore(pending)
                pending, size = [], 0

    def _verify(self) -> None:
        self._target.check_memory()
        differences = Examples()
        for batch in self._compare("verify"):
            now_ms = self._target.read_time_ms()
            for row, checksum in batch:
                has_expired = checksum is None and 0 < row.expires_ms <= now_ms
                if checksum != row.checksum and row.action != Action.SKIP and not has_expired:
                    differences.add(
                        f"{describe_key(row.db, row.name)} {'is missing' if checksum is None else 'differs'}"
                    )
        loaded = self._target.read_libraries() if self._libraries else {}
        for name, code in self._libraries.items():
            if loaded.get(name) != code:
                differences.add(f"the function library '{name.decode()}' differs")
        if differences.count:
            raise ImportFailedError(
                f"verification failed:{differences}\n"
                "check that no client writes to the store, and that it has enough memory not to evict keys"
            )


def _explain(source: RdbFile, error: RdbError) -> str:
    where = f"at offset {error.offset}"
    if error.key is not None:
        where += f", in the key {describe_key(error.db, error.key)}"
    if not error.unsupported:
        return f"{source.name} is corrupt {where}: {error}"
    advice = "" if error.key is None else "\nconvert or delete this key in Redis"
    return f"{source.name} cannot be imported {where}: {error}{advice}"
