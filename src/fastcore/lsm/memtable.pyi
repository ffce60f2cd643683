"""A size-bounded, ordered, multi-version map of byte strings in memory.

It is the write buffer of `fastcore.lsm.Store` and can also be used on its own:

    table = Memtable(64 << 20)
    before = table.put(b"a", b"1")
    table.put(b"a", b"2")
    table.get(b"a"), table.get(b"a", at=before)          # b"2", b"1"
"""

import builtins
from collections.abc import Buffer, Iterator
from typing import Self, TypeVar, final, overload

__all__ = ["Memtable", "MemtableFullError", "MemtableScan"]

_D = TypeVar("_D")

class MemtableFullError(Exception):
    """The write would exceed the memtable's `max_bytes`. The memtable is unchanged."""

@final
class Memtable:
    """A thread-safe, ordered in-memory map that keeps every version of each key.

    Each write returns the next sequence number. Pass it as `at` to read the state just after that write. Scans do not
    see writes made after they were created.

    Args:
        max_bytes: Memory limit, from 64 KiB to 32 GiB. Old versions and tombstones count toward it for the lifetime of
            the memtable. Writes beyond it raise MemtableFullError.
    """
    def __init__(self, max_bytes: int = ...) -> None: ...
    @property
    def max_bytes(self) -> int: ...
    def put(self, key: Buffer, value: Buffer) -> int:
        """Set `key` to `value` and return the write's sequence number."""
    def delete(self, key: Buffer) -> int:
        """Delete `key` if it exists, and return the write's sequence number."""
    def delete_range(self, begin: Buffer, end: Buffer) -> int:
        """Delete all keys in [begin, end) and return the write's sequence number."""
    @overload
    def get(self, key: Buffer, default: None = None, *, at: int | None = None) -> builtins.bytes | None:
        """Return the value of `key`, or `default`. If `at` is given, read as of that sequence number."""
    @overload
    def get(self, key: Buffer, default: _D, *, at: int | None = None) -> builtins.bytes | _D: ...
    def scan(
        self,
        start: Buffer | None = None,
        stop: Buffer | None = None,
        *,
        prefix: Buffer | None = None,
        reverse: bool = False,
        at: int | None = None,
    ) -> MemtableScan:
        """Return an iterator of (key, value) pairs in [start, stop), in key order.

        Args:
            prefix: Select the keys with this prefix. Cannot be combined with `start` or `stop`.
            reverse: Iterate in descending order.
            at: Read as of this sequence number. None means the latest.
        """
    def __iter__(self) -> Iterator[tuple[builtins.bytes, builtins.bytes]]: ...
    def __contains__(self, key: Buffer, /) -> bool: ...
    def __len__(self) -> int: ...
    @property
    def bytes(self) -> int:
        """The memory used so far, in bytes."""
    @property
    def last(self) -> int:
        """The sequence number of the latest write, or 0 if there has been none."""

@final
class MemtableScan:
    """An iterator of (key, value) pairs, returned by `Memtable.scan`."""
    def __init__(
        self,
        table: Memtable,
        start: Buffer | None,
        stop: Buffer | None,
        prefix: Buffer | None,
        reverse: bool,
        at: int,
    ) -> None: ...
    def __iter__(self) -> Self: ...
    def __next__(self) -> tuple[builtins.bytes, builtins.bytes]: ...
