"""The implementation of `fastcore.cache`. Import these names from that package."""

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Mapping, MutableMapping
from types import GenericAlias
from typing import Any, NamedTuple, Self, TypeVar, final, overload

from typing_extensions import disjoint_base

_K = TypeVar("_K")
_V = TypeVar("_V")
_T = TypeVar("_T")

class CacheStats(NamedTuple):
    """Counters since the cache was created.

    Attributes:
        hits: Lookups that found an unexpired item. The `in` operator is not counted.
        misses: Lookups that found none.
        insertions: New keys stored.
        evictions: Items removed to free space.
        expirations: Items removed because their TTL elapsed.
    """

    hits: int
    misses: int
    insertions: int
    evictions: int
    expirations: int

@final
class Timer:
    """The timer of a TTLCache. Call it for the current time, or use it in a `with` block to freeze the time.

    Blocks may be nested, and affect only the calling thread. Other attributes are delegated to the wrapped function.
    """
    def __init__(self, timer: Callable[[], Any]) -> None: ...
    def __call__(self) -> Any: ...
    def __enter__(self) -> Any: ...
    def __exit__(self, *exc: object) -> None: ...
    def __getattr__(self, name: str, /) -> Any: ...
    def __copy__(self) -> Timer: ...
    def __deepcopy__(self, memo: dict[int, Any]) -> Timer: ...

@disjoint_base
class Cache(MutableMapping[_K, _V]):
    """Abstract base class of LRUCache and TTLCache."""
    def __getitem__(self, key: _K, /) -> _V: ...
    def __setitem__(self, key: _K, value: _V, /) -> None: ...
    def __delitem__(self, key: _K, /) -> None: ...
    def __contains__(self, key: object, /) -> bool: ...
    def __missing__(self, key: _K) -> _V: ...
    def __iter__(self) -> Iterator[_K]: ...
    def __len__(self) -> int: ...
    __reversed__: None
    def __copy__(self) -> Self: ...
    def __deepcopy__(self, memo: dict[int, Any]) -> Self: ...
    def __setstate__(self, state: Any) -> None: ...
    @overload
    def get(self, key: _K, default: None = None) -> _V | None:
        """Return the value for `key`, or `default` if the key is missing."""
    @overload
    def get(self, key: _K, default: _V) -> _V: ...
    @overload
    def get(self, key: _K, default: _T) -> _V | _T: ...
    def get_many(self, keys: Iterable[_K]) -> dict[_K, _V]:
        """Return a dict of the cached items among `keys`, in the same order, and mark them as recently used."""
    @overload
    def pop(self, key: _K) -> _V:
        """Remove `key` and return its value. If it is missing, return `default` if given, or raise KeyError."""
    @overload
    def pop(self, key: _K, default: _V) -> _V: ...
    @overload
    def pop(self, key: _K, default: _T) -> _V | _T: ...
    @overload
    def setdefault(self: Cache[_K, _T | None], key: _K, default: None = None) -> _T | None:
        """Return the value for `key`. If the key is missing, store and return `default`."""
    @overload
    def setdefault(self, key: _K, default: _V) -> _V: ...
    def popitem(self) -> tuple[_K, _V]:
        """Remove and return the least recently used unexpired (key, value) pair. Raises KeyError if there is none."""
    def clear(self) -> None:
        """Remove all items without calling `on_evict`."""
    @classmethod
    def __class_getitem__(cls, item: Any) -> GenericAlias: ...
    def stats(self) -> CacheStats:
        """Return the hit, miss, insertion, eviction and expiration counts as a CacheStats."""
    @property
    def maxsize(self) -> float:
        """The maximum total size of all items."""
    @property
    def currsize(self) -> float:
        """The current total size of all items."""
    @staticmethod
    def getsizeof(value: Any) -> float:
        """Return the size of `value`. This default implementation always returns 1."""

class LRUCache(Cache[_K, _V]):
    """A bounded mapping that evicts the least recently used items.

    Args:
        maxsize: Maximum total size of all items. May be a float, including infinity.
        getsizeof: Returns the non-negative size of a value. By default each item has size 1.
        on_evict: Called as `on_evict(key, value, "evicted")` after an eviction. It may use the cache. If it raises, the
            call that caused the eviction still takes effect and propagates the exception.

    Raises:
        ValueError: `maxsize` is negative. Storing a value larger than `maxsize` also raises ValueError.
    """
    def __init__(
        self,
        maxsize: float,
        getsizeof: Callable[[_V], float] | None = None,
        *,
        on_evict: Callable[[_K, _V, str], object] | None = None,
    ) -> None: ...
    def set(self, key: _K, value: _V) -> None:
        """Store `value` under `key`. Equivalent to `cache[key] = value`."""
    def set_many(self, items: Mapping[_K, _V] | Iterable[tuple[_K, _V]]) -> None:
        """Store all items of a mapping or an iterable of (key, value) pairs."""
    def get_or_compute(self, key: _K, fn: Callable[[], _V]) -> _V:
        """Return the cached value for `key`. On a miss, call `fn()` and cache and return its result.

        If several threads or greenlets miss at the same time, one calls `fn` and the others wait for its result or
        exception. Exceptions are not cached. If that caller is interrupted (GreenletExit, gevent.Timeout,
        KeyboardInterrupt), one of the waiters calls its own `fn` instead. A value too large for the cache is returned
        without being stored. So is a value whose key was set, deleted or cleared while `fn` was running.

        Raises:
            RuntimeError: `fn` directly or indirectly requests the key that it is computing.
            TypeError: `fn` returned a coroutine. Use `aget_or_compute`.
        """
    def aget_or_compute(self, key: _K, fn: Callable[[], Awaitable[_V]]) -> Coroutine[Any, Any, _V]:
        """Return a coroutine that works like `get_or_compute`, but awaits `fn()` and does not block the event loop.

        `fn` runs in the caller's task. If that task is cancelled, one of the waiters calls its own `fn` instead.
        """

class TTLCache(Cache[_K, _V]):
    """An LRU cache whose items expire `ttl` after they were stored.

    Expired items are treated as absent and are removed lazily by later calls.

    Args:
        maxsize: Maximum total size of all items.
        ttl: Default time to live in the timer's unit (seconds by default). May be infinite. With 0 or less, items
            expire immediately.
        timer: Returns the current time, for example `time.time`, or `datetime.now` if `ttl` is a timedelta. The default
            timer is read without a Python call.
        getsizeof: Returns the non-negative size of a value. By default each item has size 1.
        on_evict: Called as `on_evict(key, value, reason)`, where `reason` is "evicted" or "expired". See LRUCache.

    Raises:
        ValueError: `maxsize` is negative, or `maxsize` or `ttl` is NaN.
    """
    def __init__(
        self,
        maxsize: float,
        ttl: Any,
        timer: Callable[[], Any] = ...,
        getsizeof: Callable[[_V], float] | None = None,
        *,
        on_evict: Callable[[_K, _V, str], object] | None = None,
    ) -> None: ...
    @property
    def ttl(self) -> Any:
        """The default time to live of an item, in seconds unless a custom `timer` uses another unit."""
    @property
    def timer(self) -> Timer:
        """The cache's timer. Call it for the current time, or use it in a `with` block to freeze the cache's time."""
    def set(self, key: _K, value: _V, ttl: Any = None) -> None:
        """Store `value` under `key`. `ttl` overrides the default time to live for this item."""
    def set_many(self, items: Mapping[_K, _V] | Iterable[tuple[_K, _V]], ttl: Any = None) -> None:
        """Store all items of a mapping or an iterable of pairs. `ttl` overrides the default time to live."""
    def get_or_compute(self, key: _K, fn: Callable[[], _V], ttl: Any = None) -> _V:
        """Return the cached value for `key`. On a miss, call `fn()` and cache and return its result.

        `ttl` overrides the default time to live. Concurrent callers share one call; see `LRUCache.get_or_compute`.
        """
    def aget_or_compute(self, key: _K, fn: Callable[[], Awaitable[_V]], ttl: Any = None) -> Coroutine[Any, Any, _V]:
        """Return a coroutine that works like `get_or_compute`. See `LRUCache.aget_or_compute`."""
    def expire(self, time: Any = None) -> list[tuple[_K, _V]]:
        """Remove the items that have expired by `time` (default: now) and return them as pairs, in expiry order."""
