"""Imports RDB files. They are validated first, so that nothing is written if one is corrupt or cannot be imported."""

import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from typing import IO, Literal

from fastcore._internal.kvtransfer import Batch, Batcher, LargeValue, RdbError, RdbReader
from fastcore.resp import ReplyError
from fastcore_services.kv.transfer import leaderless
from fastcore_services.kv.transfer.existing import find_key, list_keys
from fastcore_services.kv.transfer.manifest import Progress
from fastcore_services.kv.transfer.writer import TransferError, Writer, describe_key

VALUE_BYTES_MAX = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 2
ADVICE = "use --replace to overwrite what the store has, or --skip-existing to keep it"

Phases = Callable[[str], AbstractContextManager[Progress]]
"""Returns a progress display for the phase with the given name."""
Existing = Literal["fail", "replace", "skip"]
"""What to do with a key or function library that the store already has."""


class RdbImport:
    """Validates `files` on construction; `write` then imports them. Both raise OSError and ReplyError.

    Args:
        files: Seekable files, by a name for messages.
        databases: The store's database for each source database to import. If empty, all keep their numbers.
    """

    def __init__(
        self,
        files: Mapping[str, IO[bytes]],
        writer: Writer,
        phases: Phases,
        databases: dict[int, int],
        existing: Existing,
    ) -> None:
        self._files = files
        self._writer = writer
        self._phases = phases
        self._databases = databases
        self._existing = existing
        self.contents = Batcher(databases=databases)
        list(self._read("validate", self.contents))  # Reading the files validates them, and fills `contents`.
        db = max(self.contents.databases, default=0)
        try:
            writer.store.check_database(db)
        except ReplyError as error:
            raise TransferError(
                f"the store has no database {db} ({error}); choose databases with --db, or renumber them, as in "
                f"--db {db}:0"
            ) from None
        prefixes = tuple(prefix.encode() for prefix in leaderless.fetch_kinds(writer.store))
        if prefixes:
            for db, key in self._list_keys():
                if key.startswith(prefixes):
                    raise TransferError(f"the key {describe_key(db, key)} has a leaderless prefix; rename it")
        self.libraries = self._choose_libraries()
        if existing == "fail":
            self._check_keys()

    def write(self) -> None:
        """Write the function libraries and the keys."""
        self._writer.commit()
        for code in self.libraries:
            self._writer.store.execute_on_leaders("FUNCTION", "LOAD", "REPLACE", code)
        for batch in self._read("import", self._writer.create_batcher(self._databases, self._existing != "skip")):
            self._writer.write(batch)

    def summarize(self) -> str:
        """Describe what was imported, and what was not."""
        keys = self.contents.keys - self._writer.skipped
        libraries = len(self.libraries)
        key_noun = "key" if keys == 1 else "keys"
        library_noun = "library" if libraries == 1 else "libraries"
        text = f"{keys:,} {key_noun} and {libraries} function {library_noun}"
        if self._writer.skipped:
            text += f", but not {self._writer.skipped:,} that the store already had"
        if self.contents.modules:
            text += f", but not the data of modules, such as search indexes: {', '.join(sorted(self.contents.modules))}"
        return text

    def _read(self, phase: str, batcher: Batcher) -> Iterator[Batch | LargeValue]:
        """Parse all files from their start, and yield the batches of `batcher`. Progress is shown as `phase`."""
        done = 0
        total = sum(file.seek(0, os.SEEK_END) for file in self._files.values())
        with self._phases(phase) as progress:
            for name, file in self._files.items():
                file.seek(0)
                reader = RdbReader(file, VALUE_BYTES_MAX)
                try:
                    while reader.read(batcher):
                        yield from batcher.take()
                        progress(done + reader.position, total)
                except RdbError as error:
                    raise TransferError(_explain(name, error)) from None
                done += reader.position
            yield from batcher.take(is_last=True)
            progress(done, total)

    def _list_keys(self) -> Iterator[tuple[int, bytes]]:
        return list_keys(self._read("compare", self._writer.create_batcher(self._databases)))

    def _check_keys(self) -> None:
        """Raise TransferError if the import would overwrite a key, or leave one of its own earlier run outdated."""
        is_resumed = self._writer.is_resumed
        if self._writer.is_taken:
            raise TransferError(f"the store has an interrupted restore, or import of another source; {ADVICE}")
        # A first run must find none of the source's keys in the store. A resumed one must find no others.
        key = find_key(self._writer.store, self._list_keys(), is_among=not is_resumed)
        if not key:
            return
        if is_resumed:
            raise TransferError(
                f"cannot resume: the store has keys that the source lacks, such as {describe_key(*key)}; empty the "
                "store, or use --replace to keep those keys"
            )
        raise TransferError(f"the store already has keys of the source, such as {describe_key(*key)}; {ADVICE}")

    def _choose_libraries(self) -> list[bytes]:
        """Return the code of the function libraries to load, given how the store's own of the same name are handled."""
        libraries = {}
        for code in self.contents.libraries:
            # A library's name is in its first line, as in `#!lua name=mylib`.
            match = re.match(rb"""#![^\n]*\s["']?(?i:name)=["']?(\w+)""", code)
            # Code without a name serves as its own key, so that it is still passed to the store.
            libraries[match[1] if match else code] = code
        if not libraries:
            return []
        for fields in self._writer.store.execute(0, "FUNCTION", "LIST", "WITHCODE"):
            # The reply alternates field names and values: `library_name` is first, and `library_code` is last.
            name = fields[1]
            code = fields[-1]
            has_other_code = libraries.get(name, code) != code
            if has_other_code and self._existing == "fail":
                raise TransferError(f"the store has another function library called '{name.decode()}'; {ADVICE}")
            if self._existing == "skip":
                libraries.pop(name, None)
        return list(libraries.values())


def _explain(name: str, error: RdbError) -> str:
    where = f"at offset {error.offset}"
    if error.key is not None:
        where += f", in the key {describe_key(error.db, error.key)}"
    if not error.unsupported:
        return f"{name} is corrupt {where}: {error}"
    advice = "" if error.key is None else "\nconvert or delete this key in Redis"
    return f"{name} cannot be imported {where}: {error}{advice}"
