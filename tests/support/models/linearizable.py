"""Could these answers have come from one copy of the data, that did one thing after the other?

A history is linearizable (Herlihy and Wing, 1990) when each operation can be given a moment between its call and its
return so that all answers are right in that order. The search is that of Wing and Gong with Lowe's memory of states
already tried ("Testing for linearizability", 2017). Keys do not touch each other, so each has a search of its own: that
is what makes long histories cheap.

An operation whose outcome nobody knows (a time-out, a broken connection) may have happened at any time after its call,
or never: `returned` is math.inf then. One at the end of time is as good as one that never happened.
"""

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

State = Any
Step = Callable[[State, "Operation"], tuple[bool, State]]
"""Is the operation's answer right in this state, and which state follows?"""


@dataclass(frozen=True, slots=True)
class Operation:
    key: Any
    kind: str
    argument: Any = None
    answer: Any = None
    called: float = 0.0
    returned: float = math.inf
    """math.inf: nobody knows whether it happened."""

    @property
    def is_known(self) -> bool:
        return self.returned != math.inf


def register(value: State, operation: Operation) -> tuple[bool, State]:
    """A key: `get`; `set`; `swap` (answers the old value); `cas` with (expected, new), which answers whether it did;
    `add`, which answers the sum."""
    kind, argument, known = operation.kind, operation.argument, operation.is_known
    if kind == "get":
        return operation.answer == value, value
    if kind == "set":
        return True, argument
    if kind == "swap":
        return not known or operation.answer == value, argument
    if kind == "cas":
        expected, new = argument
        done = value == expected
        return not known or operation.answer == done, new if done else value
    assert kind == "add", kind
    total = (value or 0) + argument
    return not known or operation.answer == total, total


def queue(value: State, operation: Operation) -> tuple[bool, State]:
    """A key with a list: `push`, which answers its length; `pop`, which answers what was first; `get`, a tuple of all."""
    kind, known, items = operation.kind, operation.is_known, value or ()
    if kind == "push":
        items = (*items, operation.argument)
        return not known or operation.answer == len(items), items
    if kind == "pop":
        return not known or operation.answer == (items[0] if items else None), items[1:]
    assert kind == "get", kind
    return operation.answer == items, items


@dataclass(eq=False, slots=True)
class _Event:
    """A call or a return, in a list that events are taken out of and put back into."""

    operation: Operation
    bit: int = 0
    back: "_Event | None" = None
    """Of a call: its return."""
    before: "_Event" = field(init=False)
    after: "_Event | None" = field(init=False, default=None)

    def take_out(self) -> None:
        for event in (self, self.back):
            assert event is not None
            event.before.after = event.after
            if event.after is not None:
                event.after.before = event.before

    def put_back(self) -> None:
        for event in (self.back, self):
            assert event is not None
            event.before.after = event
            if event.after is not None:
                event.after.before = event


def _events(operations: Sequence[Operation]) -> _Event:
    """The list's head; what follows is in the order of time, calls before returns of the same moment."""
    ordered: list[tuple[float, int, int, _Event]] = []
    for number, operation in enumerate(operations):
        back = _Event(operation)
        ordered.append((operation.called, 0, number, _Event(operation, 1 << number, back)))
        ordered.append((operation.returned, 1, number, back))
    head = last = _Event(Operation(None, ""))
    for *_, event in sorted(ordered, key=lambda one: one[:3]):
        last.after, event.before = event, last
        last = event
    return head


def is_linearizable(operations: Sequence[Operation], step: Step = register, state: State = None) -> bool:
    """Of one key."""
    head = _events([one for one in operations if one.is_known or one.kind != "get"])
    done = 0
    tried: set[tuple[int, State]] = set()
    order: list[tuple[_Event, State]] = []
    event = head.after
    while event is not None:
        if event.back is None:
            # Somebody returns who has not had his moment: the last one's was wrong.
            if not order:
                return False
            event, state = order.pop()
            done ^= event.bit
            event.put_back()
            event = event.after
            continue
        is_right, following = step(state, event.operation)
        if is_right and (done | event.bit, following) not in tried:
            tried.add((done | event.bit, following))
            order.append((event, state))
            done |= event.bit
            state = following
            event.take_out()
            event = head.after
        else:
            event = event.after
    return True


def first_wrong(operations: Sequence[Operation], step: Step = register, state: State = None) -> Operation:
    """Of one key whose answers cannot be explained: all those before this one's can."""
    answered = sorted((one for one in operations if one.is_known), key=lambda one: one.returned)

    def is_explained(count: int) -> bool:
        now = answered[count - 1].returned
        seen = [one if one.returned <= now else replace(one, returned=math.inf) for one in operations]
        return is_linearizable([one for one in seen if one.called <= now], step, state)

    return answered[bisect_left(range(1, len(answered)), True, key=lambda count: not is_explained(count))]


def wrong_keys(history: Iterable[Operation], step: Step = register, state: State = None) -> dict[Any, list[Operation]]:
    """Operations by key, of the keys whose answers cannot be explained."""
    by_key: defaultdict[Any, list[Operation]] = defaultdict(list)
    for operation in history:
        by_key[operation.key].append(operation)
    return {key: found for key, found in by_key.items() if not is_linearizable(found, step, state)}
