"""A stateful test that applies the same calls to fastcore.cache and to cachetools, with and without overrides."""

import copy
import itertools

import cachetools
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

import fastcore.cache
from tests.support.contracts.cache import Clock, pickle_round_trip
from tests.support.short_runs import runs

keys = st.integers(0, 5)
values = st.integers(0, 7)


class Missing:
    def __missing__(self, key):
        self[key] = key
        return key


class Popitem:
    def popitem(self):
        self.log.append(("popitem", item := super().popitem()))
        return item


class Expire:
    def expire(self, time=None):
        items = super().expire(time)
        self.log.extend(("expire", item) for item in items)
        return items


class Accessors:
    def __getitem__(self, key):
        return super().__getitem__(key) + 1

    def __setitem__(self, key, value):
        self.log.append(("set", key))
        super().__setitem__(key, value)

    def __delitem__(self, key):
        self.log.append(("delete", key))
        super().__delitem__(key)


class State:
    """Excludes an attribute from the pickle in the usual way, without calling the base class."""

    def __getstate__(self):
        return {name: value for name, value in vars(self).items() if name != "transient"}

    def __setstate__(self, state):
        vars(self).update(state, transient="restored")


def make_cache(module, timed, mixins, *args):
    bases = (*mixins, module.TTLCache if timed else module.LRUCache)
    name = "_".join([module.__name__.replace(".", "_"), *(base.__name__ for base in bases)])
    cache = globals().setdefault(name, type(name, bases, {"__module__": __name__}))(
        *args
    )  # Pickle finds a class by its global name.
    cache.log = []
    cache.transient = "original"
    return cache


def read_while_time_passes(cache, view):
    found = []
    for item in view:
        key = item[0] if isinstance(item, tuple) else item
        if hasattr(cache, "timer"):
            cache.timer.tick()
        found.append((item, key in cache, cache.get(key), cache[key]))
    return found


CALLS = {
    "getitem": lambda cache, key, value: cache[key],
    "get": lambda cache, key, value: (key in cache, cache.get(key, value)),
    "set": lambda cache, key, value: cache.__setitem__(key, value),
    "delete": lambda cache, key, value: cache.__delitem__(key),
    "pop": lambda cache, key, value: cache.pop(key),
    "popitem": lambda cache, key, value: cache.popitem(),
    "setdefault": lambda cache, key, value: cache.setdefault(key, value),
    "update": lambda cache, key, value: cache.update({key: value, value: 1, key + 1: 2}),
    "update from itself": lambda cache, key, value: cache.update(copy.copy(cache)),
    "clear": lambda cache, key, value: cache.clear(),
    "size": lambda cache, key, value: (len(cache), cache.currsize, bool(cache), repr(cache).partition("(")[2]),
    "views": lambda cache, key, value: (list(cache.keys()), list(cache.values()), list(cache.items()), dict(cache)),
    "in views": lambda cache, key, value: (key in cache.keys(), (key, value) in cache.items(), value in cache.values()),  # noqa: SIM118
    "compare": lambda cache, key, value: (cache == {key: value}, cache.keys() & {key, value}),
    "loop over keys": lambda cache, key, value: read_while_time_passes(cache, cache),
    "loop over items": lambda cache, key, value: read_while_time_passes(cache, cache.items()),
    "cached": lambda cache, key, value: cachetools.cached(cache, key=abs)(lambda _: value)(key),
    "expire": lambda cache, key, value: hasattr(cache, "timer") and cache.expire(cache.timer() + value % 2),
}
MIXINS = [
    mixins for count in range(3) for mixins in itertools.combinations([Missing, Popitem, Expire, Accessors], count)
]


class DifferentialMachine(RuleBasedStateMachine):
    @initialize(
        maxsize=st.integers(1, 8),
        ttl=st.none() | st.integers(1, 5),
        sized=st.booleans(),
        mixins=st.sampled_from(MIXINS),
    )
    def make(self, maxsize, ttl, sized, mixins):
        self.timed = ttl is not None
        self.caches = [
            make_cache(module, True, mixins, maxsize, ttl, Clock(), abs if sized else None)
            if self.timed
            else make_cache(module, False, (*mixins, State), maxsize, abs if sized else None)
            for module in (fastcore.cache, cachetools)
        ]

    @rule(name=st.sampled_from(list(CALLS)), key=keys, value=values)
    def call(self, name, key, value):
        outcomes = []
        for cache in self.caches:
            try:
                outcomes.append(CALLS[name](cache, key, value))
            except (KeyError, ValueError) as error:
                outcomes.append(type(error))
        assert outcomes[0] == outcomes[1]

    @rule(key=keys, value=st.integers(0, 2))
    def store(self, key, value):
        self.call("set", key, value)

    @rule(copier=st.sampled_from([copy.copy, copy.deepcopy, pickle_round_trip]))
    def replace(self, copier):
        self.call("size", 0, 0)  # Remove the expired items, because cachetools changes their order even on a miss.
        self.caches = [copier(cache) for cache in self.caches]

    @rule(by=st.integers(1, 3))
    def tick(self, by):
        for cache in self.caches if self.timed else ():
            cache.timer.tick(by)

    @invariant()
    def keys_and_calls_of_overrides_are_equal(self):
        ours, theirs = (([*iter(cache)], cache.log, cache.transient) for cache in self.caches)
        assert ours == theirs


DifferentialMachine.TestCase.settings = settings(max_examples=runs(60), stateful_step_count=40, deadline=None)
TestCacheMatchesCachetools = DifferentialMachine.TestCase
