"""Bounded caches in one process: LRUCache and TTLCache, with the interface and behaviour of cachetools 8. (SharedCache, for
all processes at once, is at home in fastcore.sharedcache.)

A subclass may replace methods as with cachetools: what the cache does by itself (making room, expiring, `get`, `pop`)
then goes through its methods. Without such a subclass no call leaves compiled code, but for `__hash__` and `==` of keys
that are neither str nor int, for `getsizeof`, a timer of the user's, and callbacks.

Threads and greenlets: a call is atomic under the GIL, whatever the Python code does that it runs. Hashing, sizing and
reading the time come before the table is looked at; a search that ran `==` starts again if the table was changed;
objects are let go, and callbacks run, when the table is whole again.
"""

from fastcore.cache._cache import CacheStats, LRUCache, SharedCache, TTLCache

__all__ = ["CacheStats", "LRUCache", "SharedCache", "TTLCache"]
