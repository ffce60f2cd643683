"""The judge of histories is judged: by histories that are known to be good or bad, and by trying all orders."""

import itertools
import math
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.models.linearizable import Operation, first_wrong, is_linearizable, queue, register, wrong_keys


def op(kind: str, argument: object, answer: object, called: float, returned: float = math.inf) -> Operation:
    return Operation("k", kind, argument, answer, called, returned)


GOOD = {
    "a read sees a write that is under way": [op("set", 1, None, 0, 10), op("get", None, 1, 1, 2)],
    "or does not yet": [op("set", 1, None, 0, 10), op("get", None, None, 1, 2)],
    "an unknown write may have happened late": [
        op("set", 1, None, 0),
        op("get", None, None, 1, 2),
        op("get", None, 1, 3, 4),
    ],
    "or never": [op("set", 1, None, 0), op("get", None, None, 100, 101)],
    "two at once, in either order": [
        op("set", 1, None, 0, 10),
        op("set", 2, None, 0, 10),
        op("get", None, 2, 11, 12),
        op("get", None, 2, 13, 14),
    ],
    "a cas that lost": [
        op("set", 1, None, 0, 1),
        op("cas", (1, 2), True, 2, 5),
        op("cas", (1, 3), False, 2, 5),
        op("get", None, 2, 6, 7),
    ],
}
BAD = {
    "a read from the past": [op("set", 1, None, 0, 1), op("set", 2, None, 2, 3), op("get", None, 1, 4, 5)],
    "a write that is lost": [op("set", 1, None, 0, 1), op("get", None, None, 2, 3)],
    "seen, and then not any more": [
        op("set", 1, None, 0, 10),
        op("get", None, 1, 1, 2),
        op("get", None, None, 3, 4),
    ],
    "an unknown write undone": [
        op("set", 1, None, 0, 1),
        op("set", 2, None, 2),
        op("get", None, 2, 3, 4),
        op("get", None, 1, 5, 6),
    ],
    "two who both won": [op("cas", (None, 1), True, 0, 5), op("cas", (None, 2), True, 0, 5)],
    "an increment that is lost": [op("add", 1, 1, 0, 5), op("add", 1, 1, 0, 5)],
}


@pytest.mark.parametrize("name", GOOD)
def test_good(name: str) -> None:
    assert is_linearizable(GOOD[name])


@pytest.mark.parametrize("name", BAD)
def test_bad(name: str) -> None:
    assert not is_linearizable(BAD[name])


def by_trying(history: list[Operation]) -> bool:
    """All orders that time allows, with any of the unknown ones left out."""
    known = [one for one in history if one.is_known]
    unknown = [one for one in history if not one.is_known and one.kind != "get"]
    for n in range(len(unknown) + 1):
        for happened in itertools.combinations(unknown, n):
            for order in itertools.permutations([*known, *happened]):
                if any(b.returned < a.called for a, b in itertools.combinations(order, 2)):
                    continue
                state: object = None
                for one in order:
                    right, state = register(state, one)
                    if not right:
                        break
                else:
                    return True
    return False


times = st.integers(0, 8)
values = st.sampled_from([None, 1, 2])
operations = st.one_of(
    st.tuples(st.just("get"), st.none(), values),
    st.tuples(st.just("set"), st.sampled_from([1, 2]), st.none()),
    st.tuples(st.just("swap"), st.sampled_from([1, 2]), values),
    st.tuples(st.just("cas"), st.tuples(values, st.sampled_from([1, 2])), st.booleans()),
)


@given(st.lists(st.tuples(operations, times, st.one_of(times, st.just(math.inf))), max_size=5))
def test_as_trying_all_orders(drawn: list[tuple[tuple[str, object, object], int, float]]) -> None:
    history = [op(kind, argument, answer, at, at + 0.5 + lasts) for (kind, argument, answer), at, lasts in drawn]
    assert is_linearizable(history) == by_trying(history)


@given(st.integers(0, 10_000))
def test_long_histories_of_a_real_register(seed: int) -> None:
    """Each operation happens at some moment between its call and its return; then one answer is made older."""
    dice = random.Random(seed)
    moments = sorted((dice.uniform(0, 100), number) for number in range(150))
    history = []
    state: dict[int, object] = {}
    for at, number in moments:
        key, called, returned = dice.randrange(3), at - dice.uniform(0, 3), at + dice.uniform(0, 3)
        if dice.random() < 0.5:
            history.append(Operation(key, "get", None, state.get(key), called, returned))
        else:
            history.append(Operation(key, "swap", number, state.get(key), called, returned))
            state[key] = number
    assert not wrong_keys(history)
    last = max((one for one in history if one.kind == "get"), key=lambda one: one.called)
    late = Operation(last.key, "get", None, "never written", 200, 201)
    after = Operation(last.key, "swap", 1, "never written, too", 202, 203)
    [(key, found)] = wrong_keys([*history, late, after]).items()
    assert key == last.key and first_wrong(found) is late


def test_lists() -> None:
    history = [
        op("push", 1, 1, 0, 2),
        op("push", 2, 2, 0, 2),
        op("pop", None, None, 3),
        op("push", 3, 2, 4, 5),
        op("get", None, (2, 3), 6, 7),
    ]
    assert is_linearizable(history, queue)
    assert not is_linearizable([*history, op("pop", None, 1, 8, 9)], queue)
    assert not is_linearizable([*history, op("push", 4, 2, 8, 9)], queue)
