"""Run the cache contract against fastcore.cache, and against cachetools to validate the contract itself."""

import math

import cachetools

from fastcore import cache
from tests.support.contracts.cache import Clock, LRUContract, TTLContract


class FastcoreTTLCache(cache.TTLCache):
    def __init__(self, maxsize, ttl=math.inf, **options):
        cache.TTLCache.__init__(self, maxsize, ttl=ttl, timer=Clock(), **options)


class CachetoolsTTLCache(cachetools.TTLCache):
    def __init__(self, maxsize, ttl=math.inf, **options):
        cachetools.TTLCache.__init__(self, maxsize, ttl=ttl, timer=Clock(), **options)


class TestFastcoreLRUCache(LRUContract):
    Cache = cache.LRUCache


class TestCachetoolsLRUCache(LRUContract):
    Cache = cachetools.LRUCache


class TestFastcoreTTLCache(TTLContract):
    Cache = FastcoreTTLCache
    Timed = cache.TTLCache


class TestCachetoolsTTLCache(TTLContract):
    Cache = CachetoolsTTLCache
    Timed = cachetools.TTLCache
