"""Tests the linearizability checker against known histories and against a brute-force search."""

import itertools
import math
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.models.linearizable import (
    Operation,
    first_violation,
    is_linearizable,
    non_linearizable_keys,
    queue,
    register,
)


def op(kind: str, argument: object, reply: object, called: float, returned: float = math.inf) -> Operation:
    return Operation("k", kind, argument, reply, called, returned)


GOOD = {
    "read sees a concurrent write": [op("set", 1, None, 0, 10), op("get", None, 1, 1, 2)],
    "read misses a concurrent write": [op("set", 1, None, 0, 10), op("get", None, None, 1, 2)],
    "unacknowledged write takes effect late": [
        op("set", 1, None, 0),
        op("get", None, None, 1, 2),
        op("get", None, 1, 3, 4),
    ],
    "unacknowledged write never takes effect": [op("set", 1, None, 0), op("get", None, None, 100, 101)],
    "concurrent writes in either order": [
        op("set", 1, None, 0, 10),
        op("set", 2, None, 0, 10),
        op("get", None, 2, 11, 12),
        op("get", None, 2, 13, 14),
    ],
    "one of two concurrent cas fails": [
        op("set", 1, None, 0, 1),
        op("cas", (1, 2), True, 2, 5),
        op("cas", (1, 3), False, 2, 5),
        op("get", None, 2, 6, 7),
    ],
}
BAD = {
    "stale read": [op("set", 1, None, 0, 1), op("set", 2, None, 2, 3), op("get", None, 1, 4, 5)],
    "lost write": [op("set", 1, None, 0, 1), op("get", None, None, 2, 3)],
    "value disappears after it was read": [
        op("set", 1, None, 0, 10),
        op("get", None, 1, 1, 2),
        op("get", None, None, 3, 4),
    ],
    "unacknowledged write is undone after it was read": [
        op("set", 1, None, 0, 1),
        op("set", 2, None, 2),
        op("get", None, 2, 3, 4),
        op("get", None, 1, 5, 6),
    ],
    "two conflicting cas both succeed": [op("cas", (None, 1), True, 0, 5), op("cas", (None, 2), True, 0, 5)],
    "lost increment": [op("add", 1, 1, 0, 5), op("add", 1, 1, 0, 5)],
}


@pytest.mark.parametrize("name", GOOD)
def test_linearizable_history_is_accepted(name: str) -> None:
    assert is_linearizable(GOOD[name])


@pytest.mark.parametrize("name", BAD)
def test_non_linearizable_history_is_rejected(name: str) -> None:
    assert not is_linearizable(BAD[name])


def brute_force_check(history: list[Operation]) -> bool:
    """Check linearizability by trying every order that respects real time, with every subset of the unacknowledged
    writes.
    """
    known = [operation for operation in history if operation.is_known]
    unknown = [operation for operation in history if not operation.is_known and operation.kind != "get"]
    for n in range(len(unknown) + 1):
        for happened in itertools.combinations(unknown, n):
            for order in itertools.permutations([*known, *happened]):
                if any(b.returned < a.called for a, b in itertools.combinations(order, 2)):
                    continue
                state: object = None
                for operation in order:
                    is_valid, state = register(state, operation)
                    if not is_valid:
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
def test_checker_agrees_with_brute_force_search(drawn: list[tuple[tuple[str, object, object], int, float]]) -> None:
    history = [op(kind, argument, reply, at, at + 0.5 + duration) for (kind, argument, reply), at, duration in drawn]
    assert is_linearizable(history) == brute_force_check(history)


@given(st.integers(0, 10_000))
def test_checker_finds_the_first_violation_in_a_long_history(seed: int) -> None:
    """The history is linearizable by construction, until two operations with impossible replies are appended."""
    rng = random.Random(seed)
    moments = sorted((rng.uniform(0, 100), number) for number in range(150))
    history = []
    state: dict[int, object] = {}
    for at, number in moments:
        key = rng.randrange(3)
        called = at - rng.uniform(0, 3)
        returned = at + rng.uniform(0, 3)
        if rng.random() < 0.5:
            history.append(Operation(key, "get", None, state.get(key), called, returned))
        else:
            history.append(Operation(key, "swap", number, state.get(key), called, returned))
            state[key] = number
    assert not non_linearizable_keys(history)
    last = max((operation for operation in history if operation.kind == "get"), key=lambda operation: operation.called)
    late = Operation(last.key, "get", None, "never written", 200, 201)
    after = Operation(last.key, "swap", 1, "never written, too", 202, 203)
    [(key, found)] = non_linearizable_keys([*history, late, after]).items()
    assert key == last.key and first_violation(found) is late


def test_queue_history_with_a_wrong_pop_or_push_reply_is_not_linearizable() -> None:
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
