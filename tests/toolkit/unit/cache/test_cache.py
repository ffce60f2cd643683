"""Tests for fastcore.cache's extensions to cachetools, and for misbehaving keys, callbacks and timers."""

import contextlib
import copy
import gc
import math
import subprocess
import sys
import time
import weakref

import pytest

from fastcore.cache import CacheStats, LRUCache, TTLCache
from tests.support.contracts.cache import Clock, pickle_round_trip
from tests.support.endurance import LEAK_OPERATIONS, NOT_SANITIZED

CACHE_FACTORIES = [LRUCache, lambda maxsize, *args, **options: TTLCache(maxsize, 1000, Clock(), *args, **options)]
both_cache_types = pytest.mark.parametrize("make", CACHE_FACTORIES, ids=["lru", "ttl"])


def ttl_cache(maxsize=10, ttl=10, **options):
    return TTLCache(maxsize, ttl, Clock(), **options)


def is_consistent(cache):
    """Assert that iteration, lookup, len() and the LRU list all contain the same items."""
    items = list(cache.items())
    assert len(items) == len(cache) == len(list(cache)) == len(set(map(id, cache)))
    for key, value in items:
        assert key in cache
        assert cache[key] is value
    drained = copy.copy(cache)
    assert sorted(map(id, dict(drained.popitem() for _ in range(len(drained))))) == sorted(id(key) for key, _ in items)
    return True


# Extensions to cachetools


def test_per_item_ttl_overrides_default():
    cache = ttl_cache(ttl=5)
    cache.set("short", 1, ttl=2)
    cache.set("common", 2)
    cache.set("long", 3, ttl=50)
    cache.set("same", 4, ttl=5)
    cache.set("for ever", 5, ttl=math.inf)
    assert list(cache) == ["short", "common", "long", "same", "for ever"]
    cache.timer.tick(2)
    assert cache.expire() == [("short", 1)]
    cache.timer.tick(3)
    assert cache.expire() == [("common", 2), ("same", 4)]
    cache.set("long", 6)
    cache.timer.tick(5)
    assert cache.expire() == [("long", 6)], "storing without a TTL should restore the default TTL"
    assert list(cache) == ["for ever"]
    cache.set("gone", 1, ttl=0)
    assert "gone" not in cache


def test_items_with_mixed_ttls_expire_in_deadline_order():
    cache = ttl_cache(maxsize=1000, ttl=500)
    for key in range(1000):
        cache.set(key, key, ttl=None if key % 3 == 0 else (key * 7919) % 1000 + 0.5)
    expired = cache.expire(501)
    deadlines = [500 if key % 3 == 0 else (key * 7919) % 1000 + 0.5 for key, _ in expired]
    assert deadlines == sorted(deadlines)
    assert len(expired) + len(cache) == 1000


def test_item_stored_after_clock_steps_back_expires_on_time():
    clock = Clock()
    cache = TTLCache(10, 10, clock)
    clock.time = 100
    cache["late"] = 1
    clock.time = 50
    cache["early"] = 2
    clock.time = 60
    assert cache.expire() == [("early", 2)]
    assert list(cache) == ["late"]


def test_setting_a_key_purges_at_most_16_expired_items_while_len_purges_all():
    cache = ttl_cache(maxsize=1000, ttl=1)
    cache.update({key: key for key in range(1000)})
    cache.timer.tick()
    cache["new"] = 1
    assert 1 <= cache.stats().expirations <= 16
    assert cache.stats().evictions == 0
    assert len(cache) == 1
    assert cache.stats().expirations == 1000


def test_setting_a_key_that_has_expired_but_is_not_yet_purged_stores_the_new_value():
    cache = ttl_cache(maxsize=1000, ttl=1)
    cache.update({key: key for key in range(100)})
    cache.timer.tick()
    cache[99] = "new"
    assert [*iter(cache)] == [99]
    assert (cache[99], len(cache), cache.stats().expirations) == ("new", 1, 100)
    assert is_consistent(cache)


@both_cache_types
def test_get_many_and_set_many_update_lru_order_and_stats(make):
    cache = make(3)
    cache.set_many({1: "a", 2: "b"})
    cache.set_many([(3, "c")])
    assert cache.get_many([3, 1, 9]) == {3: "c", 1: "a"}
    cache.set(4, "d")
    assert list(cache) == [1, 3, 4], "2 was the least recently used"
    assert cache.get_many([]) == {}
    assert cache.stats()[:2] == (2, 1)
    with pytest.raises(TypeError):
        cache.get_many(5)
    with pytest.raises(TypeError, match="unhashable"):
        cache.get_many([[]])


def test_set_many_applies_ttl_to_all_items():
    cache = ttl_cache()
    cache.set_many({1: 1, 2: 2}, ttl=3)
    cache.set_many(iter([(3, 3)]), ttl=4)
    cache.timer.tick(3)
    assert list(cache) == [3]


@both_cache_types
def test_stats_count_hits_misses_insertions_and_evictions(make):
    cache = make(2)
    cache.update({1: 1, 2: 2, 3: 3})
    assert 9 not in cache
    assert (cache.get(9), cache.get(3), cache[3], cache.setdefault(2, 0)) == (None, 3, 3, 2)
    with pytest.raises(KeyError):
        cache[9]
    cache.pop(2)
    assert cache.stats() == CacheStats(hits=3, misses=2, insertions=3, evictions=1, expirations=0)
    assert copy.copy(cache).stats() == CacheStats(0, 0, 0, 0, 0)


@both_cache_types
def test_on_evict_is_called_for_evictions_but_not_deletions(make):
    evictions = []
    cache = make(2, on_evict=lambda *args: evictions.append(args))
    cache.update({1: "a", 2: "b", 3: "c"})
    assert evictions == [(1, "a", "evicted")]
    del cache[2]
    cache.pop(3)
    cache[4] = 4
    cache[4] = 5
    cache.popitem()
    cache[5] = 5
    cache.clear()
    assert len(evictions) == 1, "explicit removal should not call on_evict"


def test_on_evict_is_called_for_expired_items():
    evictions = []
    cache = ttl_cache(maxsize=2, ttl=2, on_evict=lambda *args: evictions.append(args))
    cache[1] = 1
    cache.timer.tick()
    cache[2] = 2
    cache.timer.tick()
    cache[3] = 3
    cache[4] = 4
    assert evictions == [(1, 1, "expired"), (2, 2, "evicted")]
    cache.timer.tick(2)
    with pytest.raises(KeyError):
        del cache[3]
    assert cache.expire() == [(4, 4)]
    assert evictions[2:] == [(3, 3, "expired"), (4, 4, "expired")]


def test_large_value_evicts_multiple_items():
    evictions = []
    cache = LRUCache(10, getsizeof=lambda value: value, on_evict=lambda *args: evictions.append(args))
    cache.update(dict.fromkeys(range(5), 2))
    cache["large"] = 7
    assert evictions == [(key, 2, "evicted") for key in range(4)]
    assert (list(cache), cache.currsize) == ([4, "large"], 9)
    cache[4] = 10
    assert evictions[4:] == [(4, 2, "evicted"), ("large", 7, "evicted")], (
        "as in cachetools, the old value is evicted too"
    )


def test_overwriting_a_key_with_a_value_that_fills_the_cache_calls_on_evict_for_its_old_value_too():
    evictions = []
    cache = LRUCache(10, getsizeof=lambda value: value, on_evict=lambda *args: evictions.append(args))
    cache.update([("a", 4), ("b", 6)])
    cache["a"] = 10
    assert (dict(cache), cache.currsize) == ({"a": 10}, 10)
    assert evictions == [("a", 4, "evicted"), ("b", 6, "evicted")]


@both_cache_types
def test_on_evict_can_modify_cache(make):
    def keep(key, value, reason):
        assert key not in cache
        assert len(cache) <= 3
        assert is_consistent(cache)
        if value < 3:
            cache[key] = value + 1  # Reinserting the key evicts another item.
        if value == 2:
            cache.clear()

    cache = make(3, on_evict=keep)
    for key in range(50):
        cache[key] = 0
    assert is_consistent(cache)
    assert len(cache) <= 3


@both_cache_types
@pytest.mark.parametrize("count", [1, 3, 10])
def test_cache_stays_consistent_when_cleared_during_bulk_eviction(make, count):
    class Value:
        def __del__(self):
            cache.clear()

    evictions = []

    def clear(key, value, reason):
        evictions.append(key)
        if len(evictions) == count:
            cache.clear()
            cache["back"] = 1

    for on_evict in (clear, None):
        cache = make(10, lambda value: 10 if value == "large" else 1, on_evict=on_evict)
        cache.update({key: Value() for key in range(10)})
        cache["large"] = "large"
        assert is_consistent(cache)
        cache.clear()
    assert evictions[:10] == list(range(10))


@both_cache_types
def test_on_evict_exception_propagates_after_item_is_stored(make, monkeypatch):
    unraisable = []
    monkeypatch.setattr(sys, "unraisablehook", lambda args: unraisable.append(args.exc_value))

    def fail(key, value, reason):
        raise LookupError(key)

    cache = make(4, lambda value: value, on_evict=fail)
    cache.update([("a", 1), ("b", 1), ("c", 1)])
    with pytest.raises(LookupError, match="a"):
        cache["d"] = 3
    assert dict(cache) == {"c": 1, "d": 3}
    assert [str(error) for error in unraisable] == ["b"], "the second exception should be unraisable"
    assert is_consistent(cache)


def test_on_evict_is_called_when_popitem_is_overridden():
    class CustomCache(LRUCache):
        def popitem(self):
            return super().popitem()

    evictions = []
    cache = CustomCache(1, on_evict=lambda *args: evictions.append(args))
    cache.update({1: 1, 2: 2})
    assert evictions == [(1, 1, "evicted")]
    assert cache.stats().evictions == 1


def test_set_raises_if_overridden_popitem_removes_nothing():
    class Stuck(LRUCache):
        def popitem(self):
            return None, None

    cache = Stuck(1)
    cache[1] = 1
    with pytest.raises(RuntimeError, match="must remove an item"):
        cache[2] = 2
    assert dict(cache) == {1: 1}


def test_per_item_ttls_survive_copy_and_pickle():
    cache = ttl_cache(ttl=10)
    cache.set(1, 1, ttl=20)
    cache[2] = 2
    cache.set(3, 3, ttl=1)
    for other in (copy.copy(cache), copy.deepcopy(cache), pickle_round_trip(cache)):
        assert list(other) == [1, 2, 3]
        assert other.expire(1) == [(3, 3)]
        assert other.expire(10) == [(2, 2)]
        assert other.expire(20) == [(1, 1)]


def test_copy_preserves_on_evict_and_sizes():
    evictions = []
    cache = LRUCache(3, lambda value: value, on_evict=lambda *args: evictions.append(args))
    cache[1] = 2
    other = copy.copy(cache)
    other[2] = 3
    assert evictions == [(1, 2, "evicted")]
    assert (cache.currsize, other.currsize) == (2, 3)


def test_the_default_timer_is_monotonic_time():
    cache = TTLCache(5, 1000)
    before = time.monotonic()
    cache["a"] = 1
    after = time.monotonic()
    assert cache["a"] == 1
    assert before <= cache.timer() <= time.monotonic()
    assert cache.expire(before + 999.99) == []
    assert cache.expire(after + 1000) == [("a", 1)]
    brief = TTLCache(5, 0.002)
    brief["a"] = 1
    until = time.monotonic() + 0.002
    while time.monotonic() < until:
        assert brief.timer() <= time.monotonic()
    assert brief.get("a") is None
    assert pickle_round_trip(cache).timer() >= after


# Keys


class Key:
    """A key with a configurable hash and a hook that runs on each comparison."""

    def __init__(self, name, hashed=1, hook=None):
        self.name = name
        self.hashed = hashed
        self.hook = hook

    def __hash__(self):
        return self.hashed() if callable(self.hashed) else self.hashed

    def __eq__(self, other):
        for hook in (self.hook, getattr(other, "hook", None)):
            if hook is not None:
                hook()
        return isinstance(other, Key) and self.name == other.name

    def __repr__(self):
        return self.name


def raising():
    raise LookupError("mine")


OPERATIONS = {
    "getitem": lambda cache, key: cache[key],
    "get": lambda cache, key: cache.get(key),
    "in": lambda cache, key: key in cache,
    "set": lambda cache, key: cache.__setitem__(key, 0),
    "del": lambda cache, key: cache.__delitem__(key),
    "pop": lambda cache, key: cache.pop(key, None),
    "setdefault": lambda cache, key: cache.setdefault(key, 0),
    "get_many": lambda cache, key: cache.get_many([key]),
    "get_or_compute": lambda cache, key: cache.get_or_compute(key, int),
}


@both_cache_types
@pytest.mark.parametrize("operation", OPERATIONS.values(), ids=OPERATIONS)
def test_exception_in_hash_or_eq_leaves_cache_unchanged(make, operation):
    cache = make(3)
    cache.update([(Key("a"), 1), (Key("b"), 2)])
    before = list(cache.items())
    for key in (Key("a", hook=raising), Key("c", hook=raising), Key("a", hashed=raising)):
        with pytest.raises(LookupError, match="mine"):
            operation(cache, key)
        assert list(cache.items()) == before
    assert is_consistent(cache)
    assert cache.get_or_compute("other", lambda: 7) == 7


CHANGES = {
    "clear": lambda cache: cache.clear(),
    "delete": lambda cache: cache.pop(Key("a"), None),
    "grow": lambda cache: cache.update({number: number for number in range(100)}),
    "init": lambda cache: cache.__init__(*((5,) if isinstance(cache, LRUCache) else (5, 1000, Clock()))),
    "popitem": lambda cache: cache and cache.popitem(),
    "expire": lambda cache: isinstance(cache, TTLCache) and cache.timer.tick(2000),
}


@both_cache_types
@pytest.mark.parametrize("operation", OPERATIONS.values(), ids=OPERATIONS)
@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
@pytest.mark.parametrize("name", ["a", "c", "z"])
def test_cache_is_not_corrupted_by_a_key_whose_eq_method_modifies_the_cache(make, operation, change, name):
    cache = make(200)
    cache.update([(Key(key), key) for key in "abcdef"])
    armed = [True]

    def hook():
        if armed:
            armed.clear()
            change(cache)

    with contextlib.suppress(KeyError):
        operation(cache, Key(name, hook=hook))
    assert not armed
    assert is_consistent(cache)


def test_lookup_raises_if_key_eq_always_modifies_cache():
    cache = LRUCache(10)
    cache.update([(Key(key), key) for key in "ab"])
    cache["spare"] = 0

    def hook():
        cache["spare"] = cache.pop("spare")

    with pytest.raises(RuntimeError, match="keeps changing the cache"):
        cache.get(Key("c", hook=hook))
    assert is_consistent(cache)


@both_cache_types
def test_value_finalizer_can_modify_cache(make):
    class Value:
        def __del__(self):
            cache["died"] = cache.stats().insertions
            cache.pop(0, None)

    cache = make(4)
    for key in range(40):
        cache[key] = Value()
    cache[39] = None
    assert is_consistent(cache)
    cache.clear()
    assert set(cache) <= {"died"}
    del cache["died"]


@both_cache_types
def test_getsizeof_can_modify_cache(make):
    cache = make(5, lambda value: len(cache.setdefault("size", [1])) if value != [1] else 1)
    cache["a"] = "x"
    assert is_consistent(cache)


def test_keys_with_colliding_hashes_are_evicted_and_removed_correctly():
    cache = LRUCache(300)
    keys = [Key(str(number), hashed=number % 3) for number in range(600)]
    cache.update({key: key.name for key in keys})
    for key in keys[::2]:
        cache.pop(key, None)
    assert {key.name for key in cache} == {str(number) for number in range(300, 600) if number % 2}
    assert is_consistent(cache)


@pytest.mark.parametrize("step", [1, 2**8, 2**20, 2**32, 2**40])
def test_int_keys_with_power_of_two_stride_do_not_cluster(step):
    """In a plain power-of-two table these keys would all collide, and the test would take minutes."""
    cache = LRUCache(5000)
    cache.update({number * step: number for number in range(10_000)})
    assert all(cache[number * step] == number for number in range(5000, 10_000))


def test_large_and_negative_int_keys_are_found():
    cache = LRUCache(50)
    numbers = [
        sign * (base + offset) for sign in (1, -1) for base in (0, 2**31, 2**61 - 1, 2**63, 2**200) for offset in (0, 1)
    ]
    cache.update({number: str(number) for number in numbers})
    for number in numbers:
        assert cache[int(str(number))] == str(number)
    assert len(cache) == len(set(numbers))


def test_str_keys_of_every_unicode_width_are_found():
    texts = [character * count + "end" for character in "aé€😀" for count in (1, 2, 50)]
    cache = LRUCache(50)
    cache.update({text: text for text in texts})
    for text in texts:
        assert cache["".join(list(text))] == text
        assert text[:-1] not in cache


# Invalid input


@both_cache_types
@pytest.mark.parametrize("maxsize", [None, "5", [], object()])
def test_non_numeric_maxsize_raises_type_error(make, maxsize):
    with pytest.raises(TypeError):
        make(maxsize)


@both_cache_types
def test_invalid_constructor_arguments_are_rejected(make):
    with pytest.raises(ValueError, match="must not be NaN"):
        make(math.nan)
    with pytest.raises(TypeError, match="on_evict must be callable"):
        make(5, on_evict=5)
    with pytest.raises(TypeError):
        make(5, None, None, None, None)
    with pytest.raises(TypeError):
        make()


@both_cache_types
@pytest.mark.parametrize(
    ("size", "error"),
    [
        (math.nan, ValueError),
        (-0.5, ValueError),
        ("3", TypeError),
        (None, TypeError),
        (10**400, ValueError),
        (-(10**400), ValueError),
    ],
)
def test_invalid_item_size_raises_and_leaves_cache_unchanged(make, size, error):
    cache = make(10, lambda value: size if value == "bad" else 1)
    cache["a"] = 1
    for operation in (
        lambda: cache.__setitem__("a", "bad"),
        lambda: cache.__setitem__("b", "bad"),
        lambda: cache.setdefault("b", "bad"),
    ):
        with pytest.raises(error):
            operation()
    assert (dict(cache), cache.currsize) == ({"a": 1}, 1)


@pytest.mark.parametrize("ttl", [math.nan, "5", None, []])
def test_invalid_ttl_is_rejected(ttl):
    with pytest.raises((ValueError, TypeError)):
        cache = TTLCache(5, ttl, Clock())
        cache[1] = 1
    if ttl is not None:
        cache = ttl_cache()
        with pytest.raises((ValueError, TypeError)):
            cache.set(1, 1, ttl=ttl)
        assert len(cache) == 0


def test_invalid_timer_reading_raises_and_leaves_cache_unchanged():
    now = 0.0
    cache = TTLCache(5, 10, lambda: now)
    cache[1] = 1
    for now in (math.nan, "text", None):  # noqa: B007
        for operation in (
            lambda: cache[1],
            lambda: cache.__setitem__(2, 2),
            lambda: len(cache),
            lambda: cache.expire(),
            lambda: list(cache),
        ):
            with pytest.raises((ValueError, TypeError)):
                operation()
    now = 1.0
    for then in (math.nan, "text"):
        with pytest.raises((ValueError, TypeError)):
            cache.expire(then)
    assert list(cache) == [1]


def test_timer_exception_propagates_and_leaves_cache_unchanged():
    def timer():
        if broken:
            raise LookupError("clock")
        return 0

    broken = False
    cache = TTLCache(5, 10, timer)
    cache[1] = 1
    broken = True
    for operation in (
        lambda: cache[1],
        lambda: cache.get(1),
        lambda: cache.update({2: 2}),
        lambda: repr(cache),
        lambda: cache.currsize,
        lambda: cache.timer.__enter__(),
    ):
        with pytest.raises(LookupError):
            operation()
    broken = False
    assert list(cache) == [1]
    assert cache.timer() == 0, "the timer should not remain frozen"


def test_calling_init_again_empties_the_cache():
    cache = LRUCache(2)
    cache[1] = 1
    cache.__init__(3, len)
    assert (len(cache), cache.maxsize, cache.getsizeof("ab")) == (0, 3, 2)
    cache["a"] = "ab"
    assert cache.currsize == 2

    def reinitialize(*args):
        reentrant.__init__(5)

    reentrant = LRUCache(1, on_evict=reinitialize)
    reentrant[1] = 1
    with pytest.raises(RuntimeError, match="its own callback"):
        reentrant[2] = 2
    assert dict(reentrant) == {2: 2}


def test_subclass_that_skips_init_has_zero_capacity():
    class Lazy(LRUCache):
        def __init__(self):
            pass

    class LazyTimed(TTLCache):
        def __init__(self):
            pass

    for cache in (Lazy(), LazyTimed()):
        with pytest.raises(ValueError, match="value too large"):
            cache[1] = 1
        assert (len(cache), cache.maxsize, cache.get(1), repr(cache)[-26:]) == (
            0,
            0,
            None,
            "{}, maxsize=0, currsize=0)",
        )


def test_base_class_cannot_be_instantiated():
    with pytest.raises(TypeError, match="use LRUCache or TTLCache"):
        LRUCache.__mro__[1]()


@pytest.mark.parametrize(
    "state", [None, (), (1, 2, 3, 4, 5, 6), ((5, False, False, None, None, 1), [1, 1], [None], ["x"], [0], {})]
)
def test_unpickling_rejects_malformed_state(state):
    cache = TTLCache(5, 5)
    with pytest.raises((TypeError, ValueError)):
        cache.__reduce__()[-1](cache, state)
    assert len(cache) == 0


@pytest.mark.parametrize("order", [[0, 0], [5], [-3], []])
def test_unpickling_with_invalid_lru_order_leaves_cache_consistent(order):
    cache = LRUCache(5)
    with contextlib.suppress(IndexError):
        cache.__reduce__()[-1](
            cache, ((5, False, False, None, None, None), [1, 1, 1, 1], [None, None], [None, None], order, {})
        )
    assert is_consistent(cache)


# Memory management


@both_cache_types
def test_cache_in_reference_cycle_is_collected(make):
    cache = make(5)
    cache["self"] = cache
    cache[cache.get] = 1
    ref = weakref.ref(cache)
    iterator = iter(cache)
    next(iterator)
    del cache
    gc.collect()
    assert ref() is not None, "the iterator should keep the cache alive"
    del iterator
    gc.collect()
    assert ref() is None


def test_an_iterator_may_be_collected_after_its_cache():
    for _ in range(10):
        cache = LRUCache(5)
        iterator = iter(cache)
        cache["walk"] = iter(cache)
        cache["other"] = iterator
        next(cache["walk"], None)
        del cache, iterator
        gc.collect()


def test_deeply_nested_caches_are_freed_without_stack_overflow():
    cache = LRUCache(1)
    for _ in range(200_000):
        outer = LRUCache(1)
        outer[1] = cache
        cache = outer
    del cache, outer


@both_cache_types
def test_operations_do_not_leak_references(make):
    class Thing:
        pass

    key = Thing()
    value = Thing()
    cache = make(3)
    held = sys.getrefcount(key), sys.getrefcount(value)
    for _ in range(5):
        cache[key] = value
        cache[key] = value
        cache.get(key)
        cache.setdefault(key, value)
        cache.get_many([key])
        cache.get_or_compute(key, Thing)
        copy.copy(cache)
        list(cache.items())
        repr(cache)
        cache.pop(key)
        cache[key] = value
        cache.popitem()
        cache[key] = value
        del cache[key]
        cache[key] = value
        for number in range(10):
            cache[number] = value
        cache.clear()
    assert (sys.getrefcount(key), sys.getrefcount(value)) == held


LEAK = """
import gc, sys
from fastcore.cache import LRUCache, TTLCache

def resident():
    gc.collect()
    return int(open("/proc/self/statm").read().split()[1]) * 4096

def work(operations):
    lru = LRUCache(500, len, on_evict=lambda *args: None)
    ttl = TTLCache(500, 0.001)
    for number in range(operations // 10):
        key = f"key {number % 3000}"
        lru[key] = "x" * (number % 7)
        ttl[key] = [number]
        ttl.set(str(number), key, ttl=number % 5 * 0.001)
        lru.get(key), ttl.get(str(number - 5)), lru.pop(f"key {number % 100}", None)
        ttl.get_or_compute(key, list)
        if number % 997 == 0:
            lru and lru.popitem(); ttl.expire(); lru[key] = ""; list(lru.items()); repr(ttl); lru.clear()
        try:
            ttl[number]
        except KeyError:
            pass

work(50_000)
before = resident()
work(int(sys.argv[1]))
print(resident() - before)
"""


@NOT_SANITIZED
def test_operations_do_not_leak_memory():
    done = subprocess.run(
        [sys.executable, "-c", LEAK, str(LEAK_OPERATIONS)],
        capture_output=True,
        check=True,
    )
    assert int(done.stdout) < 1 << 20


def test_sample_program_prints_the_same_output_with_fastcore_cache_as_with_cachetools():
    outputs = [
        subprocess.run(
            [sys.executable, "-m", "tests.toolkit.support.cache_program", module],
            capture_output=True,
            check=True,
            text=True,
        ).stdout
        for module in ("cachetools", "fastcore.cache")
    ]
    assert len(outputs[0].splitlines()) > 500
    assert outputs[0] == outputs[1]
