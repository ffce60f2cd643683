"""Follows a source by copying each key whole after it has changed, in rounds.

Unlike commands, whole keys can be written to any shard, in any order and more than once. Expiry needs no pause either:
if a key expires in the store although the source has extended its TTL, that change brings it back.
"""

import contextlib
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from fastcore._internal.kvtransfer import MARKER
from fastcore_services.kv.transfer import sharding
from fastcore_services.kv.transfer.changes import Changes
from fastcore_services.kv.transfer.copier import BEHIND_SECONDS, Copier, Show
from fastcore_services.kv.transfer.existing import Key
from fastcore_services.kv.transfer.manifest import Progress
from fastcore_services.kv.transfer.rdb import Phases, RdbImport
from fastcore_services.kv.transfer.source import count_keys, dump_functions, write_keys
from fastcore_services.kv.transfer.writer import Writer


class KeyCopier(Copier):
    """Copies the keys that `changes` lists. Temporary files are in `directory`."""

    def __init__(self, changes: Changes, writer: Writer, directory: Path, phases: Phases, show: Show) -> None:
        super().__init__(writer, phases, show)
        self._changes = changes
        self._directory = directory
        self._functions: bytes | None = None
        """The store's function libraries as the source has dumped them, or None if they are unknown."""

    @property
    def written_at(self) -> float:
        return self._changes.written_at

    @property
    def has_backlog(self) -> bool:
        return not self._changes.is_empty

    def catch_up(self) -> None:
        previous_seconds = float("inf")
        while True:
            began = time.monotonic()
            self._changes.collect()
            self._check_databases()
            if self._changes.gap:
                self._copy_all()
                continue
            count = len(self._changes.keys)
            self._copy_changed()
            self._copy_functions()
            seconds = time.monotonic() - began
            if seconds < BEHIND_SECONDS:
                return
            self._show("behind", f": {seconds:.0f} s to copy {count:,} changed keys")
            if seconds >= previous_seconds:  # The lag does not shrink any further while the writers are running.
                return
            previous_seconds = seconds

    def idle(self, until: float) -> None:
        time.sleep(max(until - time.monotonic(), 0))

    def keep_alive(self) -> None:
        self._changes.keep_alive()

    def close(self) -> None:
        self._changes.close()

    def _check_databases(self) -> None:
        if self._writer.store.is_sharded:
            with self._changes.connected() as server:
                sharding.check_databases(count_keys(server))

    def _copy_all(self) -> None:
        """Replace all keys of the store. The changes that are noticed meanwhile remain to be copied."""
        reason = self._changes.gap
        self._changes.gap = ""
        self._changes.keys.clear()
        try:
            snapshot = self._changes.download_all(self._show_phase)
        except BaseException:
            self._changes.gap = reason
            raise
        with snapshot:
            self._load(snapshot, reason)
        self._functions = None
        self._changes.written_at = time.monotonic()

    def _copy_changed(self) -> None:
        """Copy the changed keys, and delete those that the source no longer has."""
        # `keep_alive` may add to the changes at any time, also keys that this round has already downloaded.
        keys = [key for key in self._changes.keys if self._belongs_in_store(key)]
        self._changes.keys.clear()
        if not keys:
            return
        with tempfile.TemporaryFile(dir=self._directory) as file:
            try:
                with self._changes.connected() as server:
                    missing = write_keys(server, keys, file, self.keep_alive)
            except BaseException:
                self._changes.keys.update(keys)
                raise
            for db in {db for db, _ in missing}:
                self._writer.delete(db, (name for its_db, name in missing if its_db == db))
            if len(missing) < len(keys):
                files = {"a changed key of the source": file}
                RdbImport(files, self._writer, self._hide_phase, databases={}, existing="replace").write()

    def _belongs_in_store(self, key: Key) -> bool:
        db, name = key
        if name == MARKER:
            return False
        return db == 0 or not self._writer.store.is_sharded  # `_check_databases` has found the others empty.

    @contextlib.contextmanager
    def _hide_phase(self, name: str) -> Iterator[Progress]:
        yield lambda done, total: self.keep_alive()

    def _copy_functions(self) -> None:
        with self._changes.connected() as server:
            functions = dump_functions(server)
        if functions == self._functions:
            return
        if functions:
            self._writer.store.execute_on_leaders("FUNCTION", "RESTORE", functions, "FLUSH")
        self._functions = functions
        self._changes.written_at = time.monotonic()
