"""Property tests that compare fastcore.skiplist with a sorted dict, for every key type."""

from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule
from sortedcontainers import SortedDict

from fastcore.shm import Region
from fastcore.skiplist import SharedSkipList, SkipList
from tests.support.models.skiplist import SortedModel
from tests.support.short_runs import runs

INTS = st.integers(-(2**63), 2**63 - 1) | st.integers(-20, 20)
FLOATS = st.floats(allow_nan=False) | st.integers(-5, 5).map(float)
STRS = (
    st.text(max_size=30)
    | st.text("a\0\ud800\uffff\U0001f600", max_size=5)
    | st.text("xy", max_size=3).map("a long beginning ".__add__)
)
BYTES = st.binary(max_size=30) | st.integers(0, 3).map(bytes)
KINDS: dict[str, tuple[Any, st.SearchStrategy[Any]]] = {
    "int": (int, INTS),
    "float": (float, FLOATS),
    "str": (str, STRS),
    "bytes": (bytes, BYTES),
    "tuple": (
        (str, int, bytes, float),
        st.tuples(STRS, INTS, BYTES, FLOATS).flatmap(lambda t: st.integers(1, 4).map(lambda n: t[:n])),
    ),
}
BOUNDS = st.tuples(st.booleans(), st.booleans())


class SkipListMachine(RuleBasedStateMachine):
    """Applies the same operations to a SkipList and its model. Keys come from a small pool so that they repeat."""

    @initialize(data=st.data(), kind=st.sampled_from(sorted(KINDS)), given_kind=st.booleans())
    def begin(self, data: st.DataObject, kind: str, given_kind: bool) -> None:
        spec, keys = KINDS[kind]
        self.pool = data.draw(st.lists(keys, min_size=1, max_size=60))
        self.skiplist: SkipList[Any, Any] = SkipList(key=spec if given_kind else None)
        self.model = SortedModel()

    def key(self, data: st.DataObject) -> Any:
        return data.draw(st.sampled_from(self.pool))

    @rule(data=st.data(), value=st.integers())
    def put(self, data: st.DataObject, value: int) -> None:
        key = self.key(data)
        self.skiplist[key] = value
        self.model.data[key] = value

    @rule(value=st.integers())
    def put_all(self, value: int) -> None:
        self.skiplist.update((key, value) for key in self.pool)
        self.model.data.update((key, value) for key in self.pool)

    @rule(data=st.data(), value=st.integers())
    def setdefault(self, data: st.DataObject, value: int) -> None:
        key = self.key(data)
        assert self.skiplist.setdefault(key, value) == self.model.data.setdefault(key, value)

    @rule(data=st.data())
    def pop(self, data: st.DataObject) -> None:
        key = self.key(data)
        assert self.skiplist.pop(key, "none") == self.model.data.pop(key, "none")

    @precondition(lambda self: self.model.data)
    @rule(last=st.booleans())
    def pop_end(self, last: bool) -> None:
        expected = self.model.items()[-1 if last else 0]
        assert (self.skiplist.peek_max() if last else self.skiplist.peek_min()) == expected
        assert self.skiplist.popitem(last) == expected
        del self.model.data[expected[0]]

    @rule(data=st.data())
    def lookup(self, data: st.DataObject) -> None:
        key = self.key(data)
        assert (key in self.skiplist) == (key in self.model.data)
        assert self.skiplist.get(key, "none") == self.model.data.get(key, "none")
        for name in ("floor", "ceiling", "lower", "higher"):
            assert getattr(self.skiplist, name)(key) == self.model.near(key, name)
        assert self.skiplist.rank(key) == self.skiplist.bisect_left(key) == self.model.rank(key)
        assert self.skiplist.bisect_right(key) == self.model.rank(key) + (key in self.model.data)

    @rule(data=st.data(), inclusive=BOUNDS, reverse=st.booleans())
    def ranges(self, data: st.DataObject, inclusive: tuple[bool, bool], reverse: bool) -> None:
        lo, hi = (data.draw(st.none() | st.sampled_from(self.pool)) for _ in range(2))
        expected = self.model.range(lo, hi, inclusive, reverse)
        assert list(self.skiplist.range(lo, hi, inclusive=inclusive, reverse=reverse)) == expected
        assert list(self.skiplist.irange(lo, hi, inclusive=inclusive, reverse=reverse)) == [key for key, _ in expected]

    @rule()
    def clear(self) -> None:
        self.skiplist.clear()
        self.model.data.clear()

    @invariant()
    def matches_model(self) -> None:
        items = self.model.items()
        assert len(self.skiplist) == len(items)
        assert list(self.skiplist.items()) == items and list(reversed(self.skiplist)) == [key for key, _ in items][::-1]
        for index in {0, len(items) // 2, len(items) - 1} if items else ():
            assert self.skiplist.at(index) == items[index]


SkipListMachine.TestCase.settings = settings(max_examples=runs(30), stateful_step_count=30, deadline=None)
TestSkipListMatchesModel = SkipListMachine.TestCase


@pytest.mark.parametrize("kind", sorted(KINDS))
@settings(max_examples=runs(40), deadline=None)
@given(data=st.data())
def test_skiplist_in_shared_memory_returns_the_inserted_items_sorted_by_key(kind: str, data: st.DataObject) -> None:
    spec, keys = KINDS[kind]
    pairs = data.draw(st.dictionaries(keys, st.binary(max_size=20), max_size=40))
    with Region(1 << 20) as region, SharedSkipList(region, "list", 1 << 17, key=spec, writer=True) as shared:
        shared.update(pairs)
        assert list(shared.items()) == sorted(pairs.items(), key=lambda item: item[0])
        for lo, hi in pairwise(sorted(pairs)):
            assert list(shared.irange(lo, hi, inclusive=(True, False))) == [lo]
            assert shared.lower(hi) == (lo, pairs[lo]) and shared.higher(lo) == (hi, pairs[hi])
        for key in pairs:
            assert shared.pop(key) == pairs[key]
        assert len(shared) == 0


@settings(max_examples=runs(30), deadline=None)
@given(st.lists(st.tuples(st.integers(0, 300), st.booleans()), max_size=2000))
def test_skiplist_matches_sortedcontainers(operations: list[tuple[int, bool]]) -> None:
    skiplist: SkipList[int, int] = SkipList()
    reference = SortedDict()
    for key, put in operations:
        if put:
            skiplist[key] = key
            reference[key] = key
        else:
            assert skiplist.pop(key, None) == reference.pop(key, None)
        assert len(skiplist) == len(reference)
    assert list(skiplist.items()) == list(reference.items())
    assert list(skiplist.irange(50, 200, reverse=True)) == list(reference.irange(50, 200, reverse=True))
    assert [skiplist.rank(key) for key in range(0, 300, 7)] == [reference.bisect_left(key) for key in range(0, 300, 7)]
