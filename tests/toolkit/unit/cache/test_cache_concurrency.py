"""Tests for fastcore.cache while items expire, other threads write, or the process forks."""

import contextlib
import copy
import sys
import threading

import pytest

from fastcore.cache import LRUCache, TTLCache
from tests.support.contracts.cache import Clock, pickle_round_trip
from tests.support.forks import run_in_child
from tests.support.threads import in_thread

READS = {
    "items": lambda cache: list(cache.items()),
    "values": lambda cache: list(cache.values()),
    "loop": lambda cache: [(key, value) for key, value in cache.items()],
    "in values": lambda cache: "absent" in cache.values(),
    "set operations": lambda cache: (cache.keys() - {1}, cache.items() ^ {(1, 1)}),
    "equality": lambda cache: cache == cache,
    "repr": repr,
    "copy": lambda cache: (copy.copy(cache), copy.deepcopy(cache), pickle_round_trip(cache)),
    "update": lambda cache: LRUCache(100).update(cache),
}
READS_BY_KEY = {
    "lookup": lambda cache: {key: cache[key] for key in cache},
    "purge and lookup": lambda cache: [(len(cache), cache[key]) for key in cache],
    "delete": lambda cache: [cache.__delitem__(key) for key, _ in cache.items()],
    "pop": lambda cache: [cache.pop(key) for key in cache],
    "dict.update": lambda cache: {}.update(cache.items()),
    "frozen dict": lambda cache: cache.timer.__enter__() and dict(cache),
}


class Overriding(TTLCache):
    def __getitem__(self, key):
        return super().__getitem__(key)


@pytest.mark.parametrize("cls", [TTLCache, Overriding])
@pytest.mark.parametrize("name", READS | READS_BY_KEY)
def test_read_succeeds_whenever_the_items_expire(cls, name):
    for ttl in range(1, 30):
        cache = cls(10, ttl, Clock(auto=True))  # Each reading advances the clock.
        with cache.timer:
            cache.update(dict.fromkeys(range(5)))
        (READS | READS_BY_KEY)[name](cache)


def test_only_the_current_item_of_an_iterator_outlives_its_ttl_and_only_in_the_iterating_thread():
    cache = TTLCache(10, 1, Clock())
    cache.set("a", 1, ttl=0.5)
    cache["b"] = 2
    iterator = iter(cache)
    assert next(iterator) == "a"
    cache.timer.tick()
    assert ("a" in cache, "b" in cache, len(cache)) == (True, False, 1)
    assert not in_thread(lambda: "a" in cache)
    del iterator
    assert cache.expire() == [("a", 1)]


@pytest.mark.parametrize("make", [LRUCache, lambda maxsize: TTLCache(maxsize, 1000)], ids=["lru", "ttl"])
def test_reads_succeed_while_another_thread_writes(make):
    cache = make(50)
    done = threading.Event()

    def write():
        while not done.is_set():
            for key in range(80):
                cache[key] = key
                cache.pop(key - 7, None)
                cache.setdefault(-key)
            with contextlib.suppress(KeyError):
                cache.popitem()
            cache.clear()

    writer = threading.Thread(target=write)
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    writer.start()
    try:
        for _ in range(100):
            for read in (*READS.values(), dict):
                read(cache)
    finally:
        done.set()
        writer.join()
        sys.setswitchinterval(interval)


def test_lru_iterator_skips_items_that_another_thread_removes():
    cache = LRUCache(5)
    cache.update(a=1, b=2, c=3)
    iterator = iter(cache.items())
    assert next(iterator) == ("a", 1)
    in_thread(lambda: cache.pop("b"))
    assert list(iterator) == [("c", 3)]


def test_frozen_timer_affects_neither_other_threads_nor_their_forked_children():
    cache = TTLCache(5, 1, Clock())
    cache["a"] = 1

    def assert_expired():
        with cache.timer as now:
            assert now == 1
        assert "a" not in cache

    with cache.timer:
        cache.timer.tick()
        in_thread(assert_expired)
        assert in_thread(lambda: run_in_child(assert_expired)) == 0
        assert "a" in cache
    assert_expired()
