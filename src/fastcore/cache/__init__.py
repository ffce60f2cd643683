"""Bounded in-process caches, LRUCache and TTLCache, compatible with cachetools 8.

For a cache that is shared between processes, see `fastcore.sharedcache`.

As in cachetools, a subclass may override methods; eviction, expiry, `get` and `pop` then call the overrides. Otherwise
the caches run Python code only for `getsizeof`, custom timers, callbacks, and `__hash__` and `==` of keys other than
str and int.

The caches are safe for threads and greenlets: each call is atomic under the GIL, even if it runs Python code. The hash,
size and current time are computed before the table is accessed. A lookup restarts if `==` modified the table.
References are released and callbacks run only after the table is consistent again.
"""

from fastcore.cache._cache import CacheStats, LRUCache, TTLCache
from fastcore.sharedcache import SharedCache

__all__ = ["CacheStats", "LRUCache", "SharedCache", "TTLCache"]
