"""The common part of the two ways to keep a store equal to a running source: loading all keys in a full sync."""

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from typing import IO

from fastcore_services.kv.transfer.existing import find_key
from fastcore_services.kv.transfer.manifest import Progress
from fastcore_services.kv.transfer.rdb import Phases, RdbImport
from fastcore_services.kv.transfer.stream import NO_POSITION
from fastcore_services.kv.transfer.writer import TransferError, Writer, describe_key

BEHIND_SECONDS = 1.0
"""The lag from which the store is reported as behind."""
FLUSH_ATTEMPTS = 3
INTERRUPTED = "the import cannot continue where it left off"

Show = Callable[[str, str], None]
"""Reports the state of the import, given as a text and its details, which may be empty."""


class SourceUnavailableError(Exception):
    """The source cannot be followed at the moment. The message is the state to report."""


class StoreInUseError(TransferError):
    """The import could continue only by emptying a store to which the application may have switched."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"{reason}. The store is not emptied, because the application may have switched to it")


class Copier(ABC):
    """Copies a source's keys, and then their changes. The methods raise OSError and RespError.

    The position in the store's marker is empty unless a snapshot has been loaded completely. Once it has been safe to
    switch, the store is never emptied: the importer cannot tell the application's writes from its own.
    """

    def __init__(self, writer: Writer, phases: Phases, show: Show) -> None:
        self._writer = writer
        self._phases = phases
        self._show = show
        self.has_written = writer.is_resumed
        """Whether the store may have keys of the source."""

    @property
    @abstractmethod
    def written_at(self) -> float:
        """The monotonic time at which the last write of a client of the source was noticed."""

    @property
    @abstractmethod
    def has_backlog(self) -> bool:
        """Whether the store may lack a change that has been noticed."""

    @abstractmethod
    def catch_up(self) -> None:
        """Give the store all changes that the source has made before this call. Raises SourceUnavailableError."""

    @abstractmethod
    def idle(self, until: float) -> None:
        """Pass the time between two calls of `catch_up`. Raises SourceUnavailableError."""

    @abstractmethod
    def keep_alive(self) -> None:
        """Do what must not wait for the end of a long step. It is called often."""

    @abstractmethod
    def close(self) -> None:
        """Disconnect from the source."""

    @contextlib.contextmanager
    def _show_phase(self, name: str) -> Iterator[Progress]:
        def advance(done: int, total: int) -> None:
            progress(done, total)
            self.keep_alive()

        with self._phases(name) as progress:
            yield advance

    def _load(self, snapshot: IO[bytes], reason: str) -> None:
        """Make the store equal to the RDB file `snapshot`. `reason` says why earlier keys must be replaced."""
        if self._writer.was_safe:
            raise StoreInUseError(reason)
        files = {"the source's snapshot": snapshot}
        transfer = RdbImport(files, self._writer, self._show_phase, databases={}, existing="replace")
        # While the link was down, the source may have restarted without its data.
        if reason == INTERRUPTED and not transfer.contents.keys and find_key(self._writer.store):
            raise TransferError("the source has lost all its keys, so the store may have the only copy")
        self._writer.commit(position="")
        if self.has_written:
            self._show(f"{reason}; replacing the store's keys", "")
            self._empty_store()
        self.has_written = True
        transfer.write()
        self._writer.commit(position=NO_POSITION)
        self._show(f"loaded {transfer.summarize()}; applying the source's writes", "")

    def _empty_store(self) -> None:
        for attempt in range(1, FLUSH_ATTEMPTS + 1):  # A flush can miss a shard whose leader changes meanwhile.
            self._writer.flush()
            key = find_key(self._writer.store)
            if not key:
                return
            if attempt == FLUSH_ATTEMPTS:
                raise TransferError(
                    f"cannot empty the store, which still has the key {describe_key(*key)}; stop its other clients, "
                    "and delete any leaderless keys"
                )
