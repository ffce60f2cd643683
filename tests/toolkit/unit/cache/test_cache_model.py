"""Stateful tests that compare fastcore.cache with tests/support/models/cache.py."""

import contextlib
import copy
from collections import Counter

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from fastcore.cache import LRUCache, TTLCache
from tests.support.contracts.cache import pickle_round_trip
from tests.support.models.cache import CacheModel
from tests.support.short_runs import runs

# A small key set, including equal keys of different types and different keys with equal hashes (-1, -2). There are at
# most 16 distinct keys, because one insertion removes at most 16 expired items.
keys = st.sampled_from(
    [-1, -2, 0, 1, 1.0, True, 2, 3, 4, "a", "b" * 40, "é", "😀", (1, "a"), (1.0, "a"), 2**61 - 1, 2**70, None]
)
values = st.integers(0, 12)
MISSING = object()
EVICTIONS = []


def record_eviction(*args):
    EVICTIONS.append(args)


class Clock:
    now = 0.0

    def __call__(self):
        return self.now

    def __reduce__(self):
        return "CLOCK"  # Copies and unpickled caches share this clock.


CLOCK = Clock()


class CacheMachine(RuleBasedStateMachine):
    @initialize(maxsize=st.integers(0, 20), ttl=st.none() | st.integers(0, 12), sized=st.booleans())
    def make(self, maxsize, ttl, sized):
        EVICTIONS.clear()
        CLOCK.now = 0.0
        self.timed = ttl is not None
        self.model = CacheModel(maxsize, ttl if self.timed else float("inf"), sized)
        options = {"getsizeof": abs if sized else None, "on_evict": record_eviction}
        if self.timed:
            self.cache = TTLCache(maxsize, ttl, CLOCK, **options)
        else:
            self.cache = LRUCache(maxsize, **options)

    def assert_same_outcome(self, real, model):
        """Assert that both calls return equal results or raise the same exception."""
        outcomes = []
        for call in (real, model):
            try:
                outcomes.append(("returned", call()))
            except (KeyError, ValueError) as error:
                outcomes.append(("raised", type(error), str(error) if isinstance(error, ValueError) else ""))
        assert outcomes[0] == outcomes[1]

    @rule(key=keys, value=values)
    def set(self, key, value):
        self.assert_same_outcome(lambda: self.cache.__setitem__(key, value), lambda: self.model.set(key, value))

    @rule(key=keys, value=values, ttl=st.integers(-1, 30))
    def set_with_ttl(self, key, value, ttl):
        if self.timed:
            self.assert_same_outcome(
                lambda: self.cache.set(key, value, ttl=ttl), lambda: self.model.set(key, value, ttl)
            )

    @rule(key=keys)
    def get(self, key):
        assert (key in self.cache) == (self.model.find(key) is not None)
        assert self.cache.get(key, MISSING) == self.model.get(key, MISSING)

    @rule(key=keys)
    def delete(self, key):
        def model():
            if self.model.pop(key, MISSING) is MISSING:
                raise KeyError

        self.expire_and_compare()  # Unlike the model, the cache reports an expiry when an expired item is deleted.
        self.assert_same_outcome(lambda: self.cache.__delitem__(key), model)

    @rule(key=keys)
    def pop(self, key):
        assert self.cache.pop(key, MISSING) == self.model.pop(key, MISSING)

    @rule()
    def popitem(self):
        self.assert_same_outcome(self.cache.popitem, self.model.popitem)

    @rule(key=keys, value=values)
    def setdefault(self, key, value):
        def model():
            found = self.model.get(key, MISSING)
            if found is MISSING:
                self.model.set(key, value)
                return value
            return found

        self.assert_same_outcome(lambda: self.cache.setdefault(key, value), model)

    @rule(key=keys, value=values)
    def compute(self, key, value):
        def model():
            found = self.model.get(key, MISSING)
            if found is MISSING:
                found = value
                with contextlib.suppress(ValueError):  # The value may be too large.
                    self.model.set(key, value)
            return found

        self.assert_same_outcome(lambda: self.cache.get_or_compute(key, lambda: value), model)

    @rule(by=st.sampled_from([0.5, 1, 3, 10, -2]))
    def tick(self, by):
        CLOCK.now += by
        self.model.now += by if self.timed else 0

    @rule()
    def expire(self):
        if self.timed:
            real = self.cache.expire()
            model = self.model.expire()
            assert Counter(real) == Counter(model)

    @rule()
    def expire_and_compare(self):
        assert len(self.cache) == len(self.model.pairs())
        assert self.cache.currsize == self.model.currsize()
        assert Counter(EVICTIONS) == Counter(self.model.evictions)

    @rule(how=st.sampled_from([copy.copy, copy.deepcopy, pickle_round_trip]))
    def replace(self, how):
        self.expire_and_compare()  # Unpickling removes expired items immediately, whereas a copy removes them lazily.
        self.cache = how(self.cache)

    @rule()
    def clear(self):
        self.expire_and_compare()
        self.cache.clear()
        self.model.items.clear()

    @invariant()
    def same_items(self):
        if not hasattr(self, "cache"):
            return
        assert [*iter(self.cache)] == [key for key, _ in self.model.pairs()]


CacheMachine.TestCase.settings = settings(max_examples=runs(200), stateful_step_count=50, deadline=None)
TestCacheMatchesModel = CacheMachine.TestCase
