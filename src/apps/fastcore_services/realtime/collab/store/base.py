"""The interface of a document store: for each room, a snapshot and a numbered log of the updates that followed it."""

from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

LARGE_BYTES = 64 << 10  # Parsing more than this under a room's lock takes long enough to delay other rooms.


class Position(NamedTuple):
    """A point in the update log of a room's document."""

    epoch: int
    """Changes whenever the store may have lost committed writes, as after a failover to an asynchronous replica.
    Positions of different epochs cannot be compared.
    """
    id: int
    """The document's ID, or 0 if the room has no document. A document that is removed and recreated gets a new ID."""
    last: int
    """Number of the last update."""

    @property
    def document(self) -> tuple[int, int]:
        """The fields that identify the document."""
        return self.epoch, self.id


class Version(NamedTuple):
    """The version of a room's stored document: the fields of its Position, and its size in bytes."""

    epoch: int
    id: int
    last: int
    bytes: int
    last_compacted: int
    """Number of the last update that is part of the snapshot."""

    @property
    def position(self) -> Position:
        return Position(self.epoch, self.id, self.last)

    def appended(self, updates: Sequence[Sequence[int]]) -> Version:
        """Return the version that results from appending `updates`."""
        return self._replace(last=self.last + len(updates), bytes=self.bytes + sum(map(len, updates)))


class Log(NamedTuple):
    """The changes to a stored document since the version that the caller has."""

    version: Version
    """Its `id` is 0 if the room has no document."""
    snapshot: bytes | None
    """None if the caller can apply `updates` to its cached document. Otherwise the caller must rebuild the document
    from this snapshot and then apply `updates`. Empty if the document has never been compacted.
    """
    updates: list[bytes]

    @property
    def size(self) -> int:
        return len(self.snapshot or b"") + sum(map(len, self.updates))


class Notification(NamedTuple):
    """A record that a document has changed and that the application has not been notified yet."""

    room: str
    change: int
    """A random number that is replaced with each change."""
    attempts: int
    """Number of times that the notification has been claimed, including this one."""


class StorageLimitError(Exception):
    """A document update was rejected because it would exceed a storage limit.

    The attribute `limit` is "document" for a document's size, "structs" for its number of structs or client IDs,
    "rooms" for the number of stored documents, or "pending" for the number of updates that wait for earlier ones.
    """

    def __init__(self, limit: str, message: str = ""):
        super().__init__(message or f"the update would exceed collab.limits.{limit}")
        self.limit = limit


class Reader(Protocol):
    def read(self, name: str, known: Version | None) -> Log:
        """Return the updates that were stored for room `name` after `known`, the version that the caller has.

        Returns the whole document if `known` is None, if some of those updates have been compacted, or if the document
        has been recreated.
        """


class Writer(Reader, Protocol):
    """Changes the document of a locked room."""

    def append(self, name: str, known: Version, updates: Sequence[bytes]) -> Version:
        """Append Yjs updates, create the document if there is none, and return the new version.

        `known` is the version that the caller has read under the lock. If the store was opened with `notifies`, the
        same transaction records a notification.

        Raises:
            StorageLimitError: A new document would exceed `limits.rooms`.
            LookupError: The document has expired in the meantime.
        """

    def replace(self, name: str, known: Version, snapshot: bytes) -> None:
        """Replace the snapshot and the updates of version `known` with `snapshot`, and keep the later updates.

        Do nothing if the document has been compacted or removed since, or if the epoch has changed.
        """

    def remove(self, name: str) -> None:
        """Delete the document and its notification."""


class Store(Reader, Protocol):
    """A worker's access to the documents. Methods block only the calling greenlet.

    They raise StoreUnavailableError while the database cannot be used. A retry may then succeed.
    """

    @property
    def failure(self) -> str | None:
        """The reason why the store is read-only until a restart, or None. Writes then raise SyncFailedError."""

    def locking(self, name: str, size: int = 0) -> AbstractContextManager[Writer]:
        """Lock a room against all other workers. The changes are committed by the time the `with` block has ended.

        The caller must serialize its own greenlets that use one room. `size` is the number of bytes that it may have to
        parse under the lock, which lets the store keep capacity free for small rooms. The block must not wait for
        another greenlet that uses the store, because it may hold the worker's only database connection.
        """

    def sync(self) -> None:
        """Wait until all committed changes are on disk."""

    def positions(self, names: Sequence[str]) -> list[Position]:
        """Return the current position of each room in `names`."""

    def listing(self, prefix: str, after: str, limit: int) -> list[tuple[str, int, int]]:
        """Return (name, size in bytes, Unix time of last use) for up to `limit` rooms, in byte order of name.

        Only names that start with `prefix` and sort after `after` are included.
        """

    def touch(self, names: Iterable[str], now: int) -> None:
        """Set the last-use time of the named rooms to `now` (Unix time in seconds), which postpones their expiry."""

    def remove_unused(self, since: int) -> None:
        """Delete the documents that were last used before the Unix time `since`.

        A store that was opened with `notifies` keeps those that have a notification.
        """

    def claim_notifications(self, limit: int, lease: float) -> list[Notification]:
        """Return up to `limit` notifications that are due, and hide them from all workers for `lease` seconds.

        A notification is due `change_debounce` after the latest change, but at most `change_max_delay` after the first
        change since it was last claimed.
        """

    def complete_notification(self, notification: Notification) -> None:
        """Delete a notification that was delivered. If the document has changed since the claim, release it instead."""

    def postpone_notification(self, notification: Notification, delay: float) -> None:
        """Release a notification that was not delivered, so that it can be claimed again after `delay` seconds."""

    def close(self) -> None: ...
