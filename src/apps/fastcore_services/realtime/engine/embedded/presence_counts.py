"""The number of clients and distinct users in each channel, so that `presence_stats` does not read the members.

A user's clients can be spread over several workers, so all workers write one table, under its writer lock. Keys are
concatenated digests:

    channel                  the two counts
    channel, user, client    one member; a user is present if any key has its prefix

Adding or removing a member changes two keys. If a worker dies between the two, its successor recounts the channel.
"""

import contextlib
import struct
from collections import deque
from collections.abc import Iterator
from hashlib import blake2b

import gevent

from fastcore.shm import Region
from fastcore.skiplist import SharedSkipList, SkipListFullError
from fastcore_services.realtime.core.messages import CLIENT_FIELD

SECTION = "presence-counts"
CHANNEL_BYTES = 16
USER_BYTES = 8
CLIENT_BYTES = 8
COUNTS = struct.Struct("II")
# Changes arrive in callbacks of the event loop, which must not wait. If the table is locked, they are retried later.
RETRY_SECONDS = 0.002
CLOSE_SECONDS = 1.0  # How long a stopping worker waits for the lock, to apply its last changes.
PENDING_MAX = 100_000
# New clients are refused once the table is this full. The rest is reserved for removals, which also allocate memory.
FILL_MAX = 0.9


class PresenceCounts:
    """Counts the clients and distinct users of each channel, in a shared-memory table of `size` bytes.

    If the table already exists, as it does after a configuration reload, `size` is ignored.
    """

    def __init__(self, region: Region, size: int):
        existing = region.sections().get(SECTION)
        self._size = size if existing is None else existing.size  # After a reload, the table keeps its old size.
        self._table: SharedSkipList[bytes] = SharedSkipList(region, SECTION, self._size, key=bytes)
        self._pending: deque[tuple[bytes, bool | None]] = deque()
        """Changes that wait for the table's lock: (member key, True) adds a client, (member key, False) removes one,
        and (channel key, None) recounts a channel.
        """
        self._retry: gevent.Greenlet[[], None] | None = None

    @property
    def is_behind(self) -> bool:
        """Whether changes are waiting for the table's lock. They are lost if this worker dies."""
        return bool(self._pending)

    def get(self, channel: str) -> tuple[int, int]:
        """Return how many clients and how many distinct users are in the channel."""
        return self._counts(_digest(channel.encode(), CHANNEL_BYTES))

    def add(self, channel: str, client: str, info: bytes) -> None:
        """Add a client to the channel's counts, unless it is already included. `info` is its encoded ClientInfo.

        Raises SkipListFullError if the table is nearly full or too many changes are waiting for its lock.
        """
        if self._table.nbytes > self._size * FILL_MAX or len(self._pending) >= PENDING_MAX:
            raise SkipListFullError
        self._submit(_member(channel, client, info), is_present=True)

    def remove(self, channel: str, client: str, info: bytes) -> None:
        self._submit(_member(channel, client, info), False)

    def recount(self, channel: str) -> None:
        """Recompute the channel's counts from its members."""
        self._submit(_digest(channel.encode(), CHANNEL_BYTES), None)

    def close(self) -> None:
        if self._pending:
            with contextlib.suppress(TimeoutError):
                self._apply_pending(CLOSE_SECONDS)
        if self._retry is not None:
            self._retry.kill()
        self._table.close()

    def _submit(self, key: bytes, is_present: bool | None) -> None:
        self._pending.append((key, is_present))
        if self._retry is None:
            self._flush()

    def _flush(self) -> None:
        self._retry = None
        try:
            self._apply_pending(timeout=0)
        except TimeoutError:
            self._retry = gevent.spawn_later(RETRY_SECONDS, self._flush)

    def _apply_pending(self, timeout: float) -> None:
        """Apply the queued changes. Raises TimeoutError unless the table's lock is free within `timeout` seconds."""
        self._table.become_writer(timeout=timeout)
        try:
            while self._pending:
                key, is_present = self._pending.popleft()
                if is_present is None:  # `key` is a channel to recount.
                    # A member's key identifies the user, and ends with CLIENT_BYTES that identify the client.
                    users = [member[:-CLIENT_BYTES] for member in self._members(key)]
                    self._store(key, len(users), len(set(users)))
                elif is_present != (key in self._table):  # A repeated addition or removal must not count twice.
                    self._change(key, is_present)
        finally:
            self._table.release_writer()

    def _change(self, member: bytes, is_present: bool) -> None:
        """Add or remove a member. The channel's number of users changes only with a user's first or last client."""
        channel = member[:CHANNEL_BYTES]
        step = 1 if is_present else -1
        if is_present:
            self._table[member] = b""
        else:
            del self._table[member]
        user_prefix = member[:-CLIENT_BYTES]
        has_other_client = any(other != member for other in self._members(user_prefix))
        clients, users = self._counts(channel)
        self._store(channel, clients + step, users if has_other_client else users + step)

    def _members(self, prefix: bytes) -> Iterator[bytes]:
        last = prefix.ljust(CHANNEL_BYTES + USER_BYTES + CLIENT_BYTES, b"\xff")
        return self._table.irange(prefix, last, inclusive=(False, True))

    def _counts(self, channel: bytes) -> tuple[int, int]:
        packed = self._table.get(channel)
        return (0, 0) if packed is None else COUNTS.unpack(packed)

    def _store(self, channel: bytes, clients: int, users: int) -> None:
        if clients > 0:
            self._table[channel] = COUNTS.pack(clients, max(users, 1))
        else:
            self._table.pop(channel, None)


def _member(channel: str, client: str, info: bytes) -> bytes:
    user = info.partition(CLIENT_FIELD)[0]
    return _digest(channel.encode(), CHANNEL_BYTES) + _digest(user, USER_BYTES) + _digest(client.encode(), CLIENT_BYTES)


def _digest(name: bytes, size: int) -> bytes:
    return blake2b(name, digest_size=size).digest()
