"""The implementation of `fastcore.skiplist`. Import these names from that package."""

from collections.abc import ItemsView, Iterable, Iterator, KeysView, Mapping, MutableMapping, ValuesView
from types import GenericAlias, TracebackType
from typing import Any, Final, Self, TypeVar, final, overload

from fastcore.shm import Region

_K = TypeVar("_K")
_V = TypeVar("_V")
_T = TypeVar("_T")

MAX_BYTES: Final[int]

class SkipListFullError(MemoryError):
    """The skip list has no space for the new entry. The list is unchanged."""

@final
class SkipList(MutableMapping[_K, _V]):
    """A mutable mapping sorted by key, with range, rank and nearest-key queries.

    All keys have the same type: int (64-bit), float, str, bytes, or tuples of these with one type per position. Float
    keys also accept ints that convert exactly. Insertions and lookups raise TypeError for another type, OverflowError
    for an int that does not fit, and ValueError for NaN. Values can be any objects.

    Iterators stay valid while the list changes, and continue with the next key that exists at that time. The GIL
    serializes access from multiple threads.

    Args:
        items: A mapping or an iterable of (key, value) pairs.
        key: The key type, or a tuple of types for tuple keys. By default it is inferred from the first key.
        max_bytes: Memory limit from 8 KiB to 32 GiB, excluding the Python objects. Each key takes about 70 bytes.
            Exceeding the limit raises SkipListFullError.
    """
    def __new__(
        cls, items: Mapping[_K, _V] | Iterable[tuple[_K, _V]] = (), /, *, key: Any = None, max_bytes: int = ...
    ) -> Self: ...
    def __class_getitem__(cls, item: Any, /) -> GenericAlias:
        """Represent a PEP 585 generic type

        E.g. for t = list[int], t.__origin__ is list and t.__args__ is (int,).
        """
    def __len__(self) -> int: ...
    def __contains__(self, key: object, /) -> bool: ...
    def __getitem__(self, key: _K, /) -> _V: ...
    def __setitem__(self, key: _K, value: _V, /) -> None: ...
    def __delitem__(self, key: _K, /) -> None: ...
    def __iter__(self) -> Iterator[_K]: ...
    def __reversed__(self) -> Iterator[_K]: ...
    def __eq__(self, value: object, /) -> bool: ...
    @overload
    def get(self, key: _K, default: None = None) -> _V | None:
        """Return the value for `key`, or `default` if the key is missing."""
    @overload
    def get(self, key: _K, default: _T) -> _V | _T: ...
    @overload
    def setdefault(self: SkipList[_K, _T | None], key: _K, default: None = None) -> _T | None:
        """Return the value for `key`. If the key is missing, store and return `default`."""
    @overload
    def setdefault(self, key: _K, default: _V) -> _V: ...
    @overload
    def pop(self, key: _K) -> _V:
        """Remove `key` and return its value. If it is missing, return `default` if given, or raise KeyError."""
    @overload
    def pop(self, key: _K, default: _T) -> _V | _T: ...
    def popitem(self, last: bool = True) -> tuple[_K, _V]:
        """Remove and return the last (key, value), or the first if `last` is false. Raises KeyError if empty."""
    def pop_min(self) -> tuple[_K, _V]:
        """Remove and return the (key, value) with the smallest key. Raises KeyError if the list is empty."""
    def pop_max(self) -> tuple[_K, _V]:
        """Remove and return the (key, value) with the largest key. Raises KeyError if the list is empty."""
    def peek_min(self) -> tuple[_K, _V]:
        """Return the (key, value) with the smallest key. Raises KeyError if the list is empty."""
    def peek_max(self) -> tuple[_K, _V]:
        """Return the (key, value) with the largest key. Raises KeyError if the list is empty."""
    def update(self, items: Mapping[_K, _V] | Iterable[tuple[_K, _V]] = (), /) -> None:  # type: ignore[override]
        """Store all items of a mapping or an iterable of pairs. Ascending input is several times faster."""
    def clear(self) -> None:
        """Remove all items, and reset the key type if it was inferred."""
    def copy(self) -> SkipList[_K, _V]:
        """Return a shallow copy with the same `max_bytes`."""
    def keys(self) -> KeysView[_K]:
        """Return a view of the keys in ascending order."""
    def values(self) -> ValuesView[_V]:
        """Return a view of the values in key order."""
    def items(self) -> ItemsView[_K, _V]:
        """Return a view of the (key, value) pairs in key order."""
    def floor(self, key: _K) -> tuple[_K, _V] | None:
        """Return the last (key, value) whose key is <= `key`, or None."""
    def ceiling(self, key: _K) -> tuple[_K, _V] | None:
        """Return the first (key, value) whose key is >= `key`, or None."""
    def lower(self, key: _K) -> tuple[_K, _V] | None:
        """Return the last (key, value) whose key is < `key`, or None."""
    def higher(self, key: _K) -> tuple[_K, _V] | None:
        """Return the first (key, value) whose key is > `key`, or None."""
    def range(
        self,
        lo: _K | None = None,
        hi: _K | None = None,
        *,
        inclusive: tuple[bool, bool] = (True, True),
        reverse: bool = False,
    ) -> Iterator[tuple[_K, _V]]:
        """Iterate over the (key, value) pairs between `lo` and `hi`. None means unbounded.

        Args:
            inclusive: Whether `lo` and `hi`, respectively, are included.
            reverse: Iterate in descending order.
        """
    def irange(
        self,
        lo: _K | None = None,
        hi: _K | None = None,
        *,
        inclusive: tuple[bool, bool] = (True, True),
        reverse: bool = False,
    ) -> Iterator[_K]:
        """Iterate over the keys between `lo` and `hi`. See `range` for the arguments."""
    def rank(self, key: _K) -> int:
        """Return the number of keys less than `key`, which is its index if it is present. O(log n)."""
    def bisect_left(self, key: _K) -> int:
        """Return the number of keys less than `key`. Equivalent to `rank`."""
    def bisect_right(self, key: _K) -> int:
        """Return the number of keys less than or equal to `key`. O(log n)."""
    def at(self, index: int) -> tuple[_K, _V]:
        """Return the (key, value) at `index` in O(log n), or raise IndexError. Negative indexes count from the end."""
    @property
    def key(self) -> Any:
        """The key type (a tuple of types for tuple keys), or None if it has not been inferred yet."""
    @property
    def nbytes(self) -> int:
        """The memory in use, in bytes, excluding Python objects and freed blocks that await reuse."""
    def __sizeof__(self) -> int: ...

@final
class SharedSkipList[K]:
    """A sorted mapping of keys to bytes in shared memory, with one writer process and any number of readers.

    Reads return copies and never block, even if the writer dies. The next writer then repairs the list, at about 0.3 us
    per key. Iteration is ordered and yields each key that is present throughout exactly once; keys added or removed
    concurrently may or may not appear.

    Write methods raise RuntimeError in readers, including forked children of the writer, and SkipListFullError if the
    section is full.

    Args:
        name: Name of the section in `region`. It is created if necessary.
        size: Size of the section in bytes.
        key: The key type: int, float, str, bytes, or a tuple of these for tuple keys.
        writer: Call `become_writer(timeout=timeout)` immediately.

    Raises:
        RegionError: The section exists with a different size.
        ValueError: The section exists with a different key type.
    """
    def __new__(
        cls, region: Region, name: str, size: int, *, key: Any, writer: bool = False, timeout: float = 0.0
    ) -> Self: ...
    def become_writer(self, *, timeout: float = 0.0) -> None:
        """Acquire the list's write lock. Does nothing if this object already holds it.

        Raises:
            TimeoutError: Another live process still holds the lock after `timeout` seconds.
            RuntimeError: Another object in this process holds the lock.
        """
    def release_writer(self) -> None:
        """Release the write lock, so that another process can become the writer."""
    def close(self) -> None:
        """Release the write lock, if held, and detach from the region."""
    def __enter__(self) -> Self: ...
    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None, /
    ) -> None: ...
    def __class_getitem__(cls, item: Any, /) -> GenericAlias:
        """Represent a PEP 585 generic type

        E.g. for t = list[int], t.__origin__ is list and t.__args__ is (int,).
        """
    def __len__(self) -> int: ...
    def __contains__(self, key: K, /) -> bool: ...
    def __getitem__(self, key: K, /) -> bytes: ...
    def __setitem__(self, key: K, value: bytes | bytearray | memoryview, /) -> None: ...
    def __delitem__(self, key: K, /) -> None: ...
    def __iter__(self) -> Iterator[K]: ...
    def __reversed__(self) -> Iterator[K]: ...
    @overload
    def get(self, key: K, default: None = None) -> bytes | None:
        """Return the value for `key`, or `default` if the key is missing."""
    @overload
    def get(self, key: K, default: _T) -> bytes | _T: ...
    @overload
    def pop(self, key: K) -> bytes:
        """Remove `key` and return its value. If it is missing, return `default` if given, or raise KeyError."""
    @overload
    def pop(self, key: K, default: _T) -> bytes | _T: ...
    def update(self, items: Mapping[K, bytes] | Iterable[tuple[K, bytes]] = (), /) -> None:
        """Store all items of a mapping or an iterable of pairs. The update is not atomic."""
    def pop_min(self) -> tuple[K, bytes]:
        """Remove and return the (key, value) with the smallest key. Raises KeyError if the list is empty."""
    def pop_max(self) -> tuple[K, bytes]:
        """Remove and return the (key, value) with the largest key. Raises KeyError if the list is empty."""
    def peek_min(self) -> tuple[K, bytes]:
        """Return the (key, value) with the smallest key. Raises KeyError if the list is empty."""
    def peek_max(self) -> tuple[K, bytes]:
        """Return the (key, value) with the largest key. Raises KeyError if the list is empty."""
    def clear(self) -> None:
        """Remove all items."""
    def floor(self, key: K) -> tuple[K, bytes] | None:
        """Return the last (key, value) whose key is <= `key`, or None."""
    def ceiling(self, key: K) -> tuple[K, bytes] | None:
        """Return the first (key, value) whose key is >= `key`, or None."""
    def lower(self, key: K) -> tuple[K, bytes] | None:
        """Return the last (key, value) whose key is < `key`, or None."""
    def higher(self, key: K) -> tuple[K, bytes] | None:
        """Return the first (key, value) whose key is > `key`, or None."""
    def range(
        self,
        lo: K | None = None,
        hi: K | None = None,
        *,
        inclusive: tuple[bool, bool] = (True, True),
        reverse: bool = False,
    ) -> Iterator[tuple[K, bytes]]:
        """Iterate over the (key, value) pairs between `lo` and `hi`. See `SkipList.range` for the arguments."""
    def irange(
        self,
        lo: K | None = None,
        hi: K | None = None,
        *,
        inclusive: tuple[bool, bool] = (True, True),
        reverse: bool = False,
    ) -> Iterator[K]:
        """Iterate over the keys between `lo` and `hi`. See `SkipList.range` for the arguments."""
    def keys(self) -> Iterator[K]:
        """Iterate over the keys in ascending order."""
    def values(self) -> Iterator[bytes]:
        """Iterate over the values in key order."""
    def items(self) -> Iterator[tuple[K, bytes]]:
        """Iterate over the (key, value) pairs in key order."""
    @property
    def writer_pid(self) -> int | None:
        """The ID of the process that holds the write lock, or None. The process may no longer be alive."""
    @property
    def is_writer(self) -> bool:
        """Whether this object holds the write lock."""
    @property
    def closed(self) -> bool:
        """Whether `close` has been called."""
    @property
    def key(self) -> Any:
        """The key type, or a tuple of types for tuple keys."""
    @property
    def nbytes(self) -> int:
        """The number of bytes in use in the shared memory section."""
