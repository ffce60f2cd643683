"""The documents that a worker has in memory, and the path of an update: validate, store, relay.

All workers share one store, and each catches up with a room's log before it uses the document. Work on a document runs
in greenlets that yield to the event loop and holds only that room's lock.

Compaction works on its own copy of the stored document, and takes the room's lock only to store the snapshot. The
other workers then replace their copies in the same way, to free the deleted content.

Parsed input can be a hundred times larger than its bytes. It is therefore parsed only under the room's lock, and with a
permit that limits how many rooms do so at once. Locks are waited for in this order: compaction, entry, permit,
room (between workers).
"""

import contextlib
import logging
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from gevent.event import AsyncResult
from gevent.lock import Semaphore
from gevent.pool import Group

from fastcore._internal.yjs import CLIENTS_MAX, Change, Document, MalformedError, TooLargeError
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.realtime.collab.compaction import compact, load
from fastcore_services.realtime.collab.store.base import (
    LARGE_BYTES,
    Log,
    Position,
    StorageLimitError,
    Store,
    Version,
    Writer,
)
from fastcore_services.realtime.config.collab import Collab

log = logging.getLogger("fastcore.realtime")

# Estimated memory overhead of a cached document, of a client or pending update in it, and of a struct.
DOCUMENT_BYTES = 4096
ITEM_BYTES = 512
STRUCT_BYTES = 16
PENDING_MAX = 10_000  # Maximum number of updates per document that may wait for missing dependencies.
# A document may grow to this multiple of its size limit through updates that only delete content. Deletions take extra
# space until the next compaction, so users could otherwise not delete anything from a full document.
DELETION_HEADROOM = 2
# A document is compacted once its update log reaches 1/8 of its snapshot's size. Compaction time grows with the
# snapshot, so shorter logs are not worth it.
SNAPSHOT_TO_LOG_RATIO = 8
# Maps an input size in bytes to the number of documents that may parse a larger input at the same time. This bounds the
# memory used for parsing. For example, only 2 documents at a time may parse more than 1 MiB.
PERMITS = {1 << 20: 2, 64 << 10: 4, 2 << 10: 32}


class Changes(NamedTuple):
    """The Yjs updates that bring an editor from the update number `after` of a document to `position`."""

    after: int
    position: Position
    updates: list[bytes]


class _Write(NamedTuple):
    updates: Sequence[bytes]
    is_allowed: Callable[[], bool]
    stored_max: int
    """Up to this stored size, the updates are known to fit into the document once it is compacted. -1 if unknown."""
    result: AsyncResult[Exception | None]


class _Entry:
    """A room's document in memory. Only the holder of `lock` may use the document."""

    def __init__(self, name: str):
        self.name = name
        self.lock = Semaphore()
        self.queue: list[_Write] = []
        self.users = 0
        self.charged_bytes = 0
        self.reset(Document(), None)

    def reset(self, document: Document, version: Version | None, snapshot: bytes | None = None) -> None:
        self.document = document
        self.version = version
        self.last_compacted = version.last_compacted if version else 0
        self.snapshot_bytes = len(snapshot or b"")
        """The `last_compacted` and the size of the snapshot that `document` was built from."""

    @property
    def stored_bytes(self) -> int:
        return self.version.bytes if self.version else 0


class DocumentCache:
    """A worker's cache of the stored documents. Create it after fork. Its methods block the calling greenlet."""

    def __init__(
        self,
        settings: Collab,
        store: Store,
        on_stored: Callable[[str, Changes], None] = lambda room, changes: None,
        on_read: Callable[[str, Position], None] = lambda room, position: None,
    ):
        """Create an empty cache. The callbacks must not block.

        Args:
            on_stored: Called with the changes that this worker has committed to a room.
            on_read: Called, in order, with each position that this worker finds in the store or commits to it.
        """
        self._settings = settings
        self.store = store
        self._on_stored = on_stored
        self._on_read = on_read
        self._entries: OrderedDict[str, _Entry] = OrderedDict()
        self._bytes = 0
        self._writers = Group()
        self._permits = {size: Semaphore(count) for size, count in PERMITS.items()}
        self._compaction = Semaphore()  # A compaction holds several copies of a document, so only one may run.
        self._outdated: set[str] = set()
        """The rooms for which `_rebuild_later` has started a greenlet."""

    def wait(self) -> None:
        """Wait for the queued writes and compactions."""
        self._writers.join()

    def stop(self) -> None:
        """Finish the queued writes and the running compaction, and close the store."""
        self._outdated.clear()
        self.wait()
        self.store.close()

    def diff(self, room: str, state_vector: bytes) -> tuple[bytes, bytes]:
        """Return the document's state vector, and the update that an editor with `state_vector` lacks.

        Raises:
            MalformedError: The state vector is invalid.
            UnreadableDocumentError: The stored document is invalid.
        """
        if self._settings.retention and not self.store.failure:
            # A download counts as a use, which postpones the document's expiry.
            self.store.touch([room], int(time.time()))
        with self._using(room) as entry, entry.lock, self._caught_up(entry, len(state_vector), is_download=True):
            return entry.document.state_vector(), entry.document.diff(state_vector)

    def export(self, room: str) -> list[bytes]:
        """Return Yjs updates that reproduce the document, including its pending structs."""
        with self._using(room) as entry, entry.lock, self._caught_up(entry, 0, is_download=True):
            return [entry.document.diff(), *entry.document.pending]

    def changes_since(self, room: str, known: Position) -> Changes | None:
        """Return the updates after position `known`, or None if there are none or that document no longer exists."""
        with self._using(room) as entry, entry.lock, self._caught_up(entry, entry.stored_bytes):
            version = entry.version
            assert version is not None
            # The ID 0 means that the room had no document yet at `known`.
            is_same_document = known.epoch == version.epoch and known.id in (0, version.id)
            if not is_same_document or known.last >= version.last:
                return None
            if known.last >= version.last_compacted:
                missed = self.store.read(room, version._replace(last=known.last))
                if missed.snapshot is None:
                    # The store may have gained further updates, which the cached document does not have yet.
                    update = entry.document.extract(missed.updates[: version.last - known.last])
                    return Changes(known.last, version.position, [update])
            return Changes(0, version.position, [entry.document.diff()])  # The missed updates have been compacted.

    def write(self, room: str, *updates: bytes, is_allowed: Callable[[], bool] = lambda: True) -> None:
        """Store the new parts of Yjs updates in one transaction, and send them to the room's editors.

        They are synced to disk within a second. Call `store.sync` to wait for that. If one update is rejected, only
        those before it are stored.

        Args:
            is_allowed: Called once the room is locked. If it returns False, the updates are discarded. This keeps a
                queued update from recreating a document that was removed in the meantime.

        Raises:
            MalformedError: An update is invalid.
            StorageLimitError: An update exceeds a limit.
            UnreadableDocumentError: The stored document is invalid.
            SyncFailedError: An earlier disk sync failed. Nothing was stored.
            StoreUnavailableError: The database cannot be used. The write may have succeeded, and can be repeated.
        """
        error = self._submit(room, updates, is_allowed)
        if _is_full(error):  # The updates may still fit once the document is compacted.
            with self._compaction:
                for data in updates:
                    error = self._write_to_full_document(room, data, is_allowed)
                    if error:
                        break
        try:
            if error is not None:
                raise error
        finally:
            # Break the reference cycle between the exception and this frame, which would keep the rejected update in
            # memory until the garbage collector runs.
            del error

    def _submit(
        self, room: str, updates: Sequence[bytes], is_allowed: Callable[[], bool], stored_max: int = -1
    ) -> Exception | None:
        """Queue a write, wait until it has been processed, and return its error, or None. See `_Write`."""
        write = _Write(updates, is_allowed, stored_max, AsyncResult())
        with self._using(room) as entry:
            entry.queue.append(write)
            if len(entry.queue) == 1:  # Otherwise a writer is already waiting for the lock, and takes this one too.
                self._writers.spawn(self._write_queue, room)
            return write.result.get()

    def _write_to_full_document(self, room: str, data: bytes, is_allowed: Callable[[], bool]) -> Exception | None:
        """Store an update if the compacted document with it is within the size limit. Return the error, if any."""
        error = self._submit(room, [data], is_allowed)
        if not _is_full(error):  # Another write may have made room.
            return error
        stored = self.store.read(room, None)
        limit = self._settings.limits.document
        # Measure what a compaction would leave of the document with this update.
        stored.updates.append(data)
        free_bytes = limit - len(load(room, stored, Document()).snapshot(limit))
        stored_bytes = stored.version.bytes
        del stored  # Free the copy before waiting for the write.
        if free_bytes < 0:
            return error
        # Other writes may arrive meanwhile. The update fits as long as they add no more than `free_bytes`.
        error = self._submit(room, [data], is_allowed, stored_max=stored_bytes + free_bytes)
        if not error:
            self._rebuild(room, compacts=True)
        return error

    def remove(self, room: str) -> None:
        """Delete a room's document from the store and the cache."""
        with self._using(room) as entry, entry.lock, self.store.locking(room) as writer:
            writer.remove(room)
            entry.reset(Document(), None)

    def expire(self, open_rooms: Iterable[str]) -> None:
        """Delete the documents that have been unused for longer than the `collab.retention` setting.

        The documents of `open_rooms` are first marked as used. Call this at least once an hour, so that other workers
        do not delete them.
        """
        if self._settings.retention and not self.store.failure:
            now = int(time.time())
            self.store.touch(open_rooms, now)
            self.store.remove_unused(now - self._settings.retention // 1000)

    def _write_queue(self, room: str) -> None:
        """Commit all updates that are queued for a room in one transaction."""
        with self._using(room) as entry, entry.lock:
            batch = entry.queue
            entry.queue = []
            size = sum(len(data) for write in batch for data in write.updates)
            try:
                self._commit(entry, batch, size)
            except Exception as error:
                # Discard the cached document, because it may contain updates that were not written to the database.
                entry.reset(Document(), None)
                for write in batch:
                    write.result.set(error)

    def _commit(self, entry: _Entry, batch: Sequence[_Write], size: int) -> None:
        """Apply and store `batch`, announce the new updates, and give each write its result."""
        with self._locked(entry, size) as writer:
            rows, errors = self._apply(entry, batch)
            version = entry.version
            assert version is not None
            if rows:
                version = writer.append(entry.name, version, [data for data, _ in rows])
                entry.version = version
        if rows:
            self._on_read(entry.name, version.position)
            integrated = [data for data, is_integrated in rows if is_integrated]
            previous_last = version.last - len(rows)
            self._on_stored(entry.name, Changes(previous_last, version.position, integrated))
            log_bytes = version.bytes - entry.snapshot_bytes
            has_long_log = log_bytes * SNAPSHOT_TO_LOG_RATIO >= entry.snapshot_bytes
            # Compact only if the number of one of the new updates is a multiple of `compact_after`. Only one worker
            # stores that update, so workers do not repeat each other's work.
            has_passed_multiple = version.last % self._settings.compact_after < len(rows)
            if has_long_log and has_passed_multiple:
                self._rebuild_later(entry.name, compacts=True)
        for write, error in zip(batch, errors, strict=True):
            write.result.set(error)

    def _apply(self, entry: _Entry, batch: Sequence[_Write]) -> tuple[list[tuple[bytes, bool]], list[Exception | None]]:
        """Apply the valid updates in `batch` to the cached document.

        Returns the updates to store, each with whether it was integrated, and the error of each write, if any.
        """
        rows: list[tuple[bytes, bool]] = []
        errors: list[Exception | None] = []
        stored_bytes = entry.stored_bytes
        for write in batch:
            try:
                updates = write.updates if write.is_allowed() else []
                for data in updates:
                    change = entry.document.apply(data)
                    # `integrated` can include pending updates that this one released, which are already counted.
                    added_bytes = min(len(data), len(change.integrated)) + sum(map(len, change.pending))
                    if added_bytes:
                        refusal = self._check_limits(
                            entry.document, change, stored_bytes, added_bytes, write.stored_max
                        )
                        if refusal:
                            entry.document.undo(change)
                            raise StorageLimitError(*refusal)
                    stored_bytes += added_bytes
                    if change.integrated:
                        rows.append((change.integrated, True))
                    rows += [(pending, False) for pending in change.pending]
            except TooLargeError as error:
                errors.append(StorageLimitError("structs", str(error)))
            except (MalformedError, StorageLimitError) as error:
                # Drop the traceback, which would keep the parsed update in memory.
                errors.append(error.with_traceback(None))
            else:
                errors.append(None)
        return rows, errors

    def _check_limits(
        self, document: Document, change: Change, size: int, added: int, stored_max: int
    ) -> tuple[str, str] | None:
        """Return the exceeded limit and a message, if any. `change` has added `added` bytes to `size` bytes."""
        if document.clients > CLIENTS_MAX:
            message = f"a document must not have edits from more than {CLIENTS_MAX} Yjs client IDs"
            return "structs", message
        if change.pending and len(document.pending) > PENDING_MAX:
            message = f"{PENDING_MAX} updates already depend on edits that the server lacks; send those first"
            return "pending", message
        # An update starts with its number of clients that have added structs, so a 0 means that it only deletes.
        only_deletes = change.integrated.startswith(b"\0") and not change.pending
        limit: float = self._settings.limits.document
        fits_after_compaction = size <= stored_max
        # Deleted content takes up space until the next compaction, so the stored size may exceed the limit meanwhile.
        if fits_after_compaction or only_deletes:
            limit *= DELETION_HEADROOM
        if size + added > limit:
            return "document", "the update is not saved, because it would exceed collab.limits.document"
        return None

    def _rebuild_later(self, room: str, *, compacts: bool) -> None:
        """Run `_rebuild` in the background, unless that is already scheduled for the room."""

        def rebuild() -> None:
            with self._compaction:
                if room in self._outdated:  # `stop` clears the set to cancel the rebuilds that have not begun.
                    self._rebuild(room, compacts=compacts)
                    self._outdated.discard(room)

        if room not in self._outdated:
            self._outdated.add(room)
            self._writers.spawn(rebuild)

    def _rebuild(self, room: str, *, compacts: bool) -> None:
        """Replace the cached document with a new copy of the stored one, after compacting that if `compacts` is set."""
        try:
            stored = self.store.read(room, None)
            version = stored.version
            snapshot = stored.snapshot
            compacts = compacts and bool(stored.updates)
            if compacts:
                snapshot, document = compact(room, stored, max(version.bytes, self._settings.limits.document))
            else:
                document = load(room, stored, Document())
            del stored  # Free the copy before waiting for the lock.
            with self._using(room) as entry, entry.lock:
                if compacts and snapshot:
                    with self.store.locking(room) as writer:
                        writer.replace(room, version, snapshot)
                    version = version._replace(bytes=len(snapshot), last_compacted=version.last)
                entry.reset(document, version, snapshot)  # The next use loads the updates that have arrived meanwhile.
        except StoreUnavailableError:
            pass  # The store has logged the outage.
        except Exception:
            log.exception("room %r: keeping the original updates, because compaction failed", room)

    @contextlib.contextmanager
    def _caught_up(self, entry: _Entry, input_bytes: int, *, is_download: bool = False) -> Iterator[None]:
        """Bring the cached document in `entry` up to date with the database before the `with` block runs.

        Parsing takes much memory, so this also waits until few enough other rooms are parsing large inputs.
        `input_bytes` is the size of the input that the block will parse.
        """
        changes = self.store.read(entry.name, entry.version)
        # After a compaction by another worker, the cached copy still has deleted content. A download must not include
        # that, so the document is loaded from the start.
        if is_download and changes.snapshot is None and changes.version.last_compacted != entry.last_compacted:
            entry.reset(Document(), None)
            changes = self.store.read(entry.name, None)
        permit = self._permit(input_bytes + changes.size)
        must_wait = permit.locked()
        if must_wait:
            # Free the updates while this room waits for other rooms to finish parsing, and read them again afterwards.
            # Any number of rooms can wait here, so keeping the updates could exhaust memory.
            del changes
        with permit:
            self._load(entry, self.store.read(entry.name, entry.version) if must_wait else changes)
            yield

    @contextlib.contextmanager
    def _locked(self, entry: _Entry, input_bytes: int) -> Iterator[Writer]:
        """Lock the room against other workers, and catch up as `_caught_up` does.

        The lock can occupy a database connection that other rooms need. If the permit is not free, or if there is much
        to load, the lock is therefore released, and requested again with the permit after loading.
        """
        with self.store.locking(entry.name, input_bytes) as writer:
            changes = writer.read(entry.name, entry.version)
            permit = self._permit(input_bytes + changes.size)
            if not permit.locked() and changes.size <= LARGE_BYTES:
                with permit:
                    self._load(entry, changes)
                    yield writer
                return
            del changes  # Free the updates during the wait. They are read again below.
        with self._caught_up(entry, input_bytes), self.store.locking(entry.name, input_bytes) as writer:
            self._load(entry, writer.read(entry.name, entry.version))
            yield writer

    def _permit(self, size: int) -> Semaphore:
        return next((permit for above, permit in self._permits.items() if size > above), Semaphore())

    def _load(self, entry: _Entry, changes: Log) -> None:
        self._on_read(entry.name, changes.version.position)
        if changes.snapshot is not None:
            entry.reset(Document(), changes.version, changes.snapshot)
        # Clear the cached version first, so that the next attempt reloads the whole document if this one fails.
        entry.version = None
        load(entry.name, changes, entry.document)
        entry.version = changes.version
        # Another worker has compacted the document. The cached copy still has the deleted content, so replace it.
        if entry.last_compacted != changes.version.last_compacted:
            self._rebuild_later(entry.name, compacts=False)

    @contextlib.contextmanager
    def _using(self, room: str) -> Iterator[_Entry]:
        """Yield a room's cache entry, and protect it from eviction during the `with` block.

        Afterwards, evict the least recently used idle entries while the cache exceeds the `collab.memory` setting.
        """
        entry = self._entries.get(room)
        if entry is None:
            entry = _Entry(room)
            self._entries[room] = entry
        entry.users += 1
        try:
            yield entry
        finally:
            entry.users -= 1
            self._charge(entry)
            self._entries.move_to_end(room)
            while self._bytes > self._settings.memory:
                idle = next((other for other in self._entries.values() if not other.users), entry)
                if idle is entry:  # No other idle entry is left, because this one is the most recently used.
                    break
                self._bytes -= self._entries.pop(idle.name).charged_bytes
            # If the documents in use by other rooms still exceed the memory limit, free this room's document too. It is
            # reloaded from the database on its next use.
            if self._bytes - entry.charged_bytes > self._settings.memory and not entry.lock.locked():
                entry.reset(Document(), None)
                self._charge(entry)

    def _charge(self, entry: _Entry) -> None:
        document = entry.document
        size = DOCUMENT_BYTES + entry.stored_bytes + STRUCT_BYTES * document.structs
        size += ITEM_BYTES * (document.clients + len(document.pending))
        self._bytes += size - entry.charged_bytes
        entry.charged_bytes = size


def _is_full(error: Exception | None) -> bool:
    return isinstance(error, StorageLimitError) and error.limit == "document"
