"""A linearizability checker.

A history is linearizable (Herlihy and Wing, 1990) if each operation can be assigned a point in time between its call
and its return such that all replies are correct in that order. The search is the Wing and Gong algorithm with Lowe's
cache of visited states ("Testing for linearizability", 2017). Keys are independent and are checked separately, which
keeps long histories cheap.

An operation with an unknown outcome, such as one that timed out, has `returned` set to math.inf. It may take effect at
any time after its call. Ordering it last is equivalent to it never taking effect.
"""

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

State = Any
Step = Callable[[State, "Operation"], tuple[bool, State]]
"""A sequential model. It returns whether the operation's reply is correct in the given state, and the next state."""


@dataclass(frozen=True, slots=True)
class Operation:
    key: Any
    kind: str
    argument: Any = None
    reply: Any = None
    called: float = 0.0
    returned: float = math.inf
    """The time of the reply, or math.inf if the outcome is unknown."""

    @property
    def is_known(self) -> bool:
        return self.returned != math.inf


def register(value: State, operation: Operation) -> tuple[bool, State]:
    """Apply an operation to the model of a register.

    The kinds are `get`, `set`, `swap` (returns the old value), `cas` (takes (expected, new) and returns whether it
    succeeded) and `add` (returns the sum).
    """
    kind = operation.kind
    argument = operation.argument
    known = operation.is_known
    if kind == "get":
        return operation.reply == value, value
    if kind == "set":
        return True, argument
    if kind == "swap":
        return not known or operation.reply == value, argument
    if kind == "cas":
        expected, new = argument
        done = value == expected
        return not known or operation.reply == done, new if done else value
    assert kind == "add", kind
    total = (value or 0) + argument
    return not known or operation.reply == total, total


def queue(value: State, operation: Operation) -> tuple[bool, State]:
    """Apply an operation to the model of a FIFO queue.

    The kinds are `push` (returns the new length), `pop` (returns the first item) and `get` (returns all items as a
    tuple).
    """
    kind = operation.kind
    known = operation.is_known
    items = value or ()
    if kind == "push":
        items = (*items, operation.argument)
        return not known or operation.reply == len(items), items
    if kind == "pop":
        return not known or operation.reply == (items[0] if items else None), items[1:]
    assert kind == "get", kind
    return operation.reply == items, items


@dataclass(eq=False, slots=True)
class _Event:
    """A call or return event in a doubly linked list."""

    operation: Operation
    bit: int = 0
    return_event: "_Event | None" = None
    """For a call, the matching return event. None for a return."""
    previous: "_Event" = field(init=False)
    next: "_Event | None" = field(init=False, default=None)

    def unlink(self) -> None:
        for event in (self, self.return_event):
            assert event is not None
            event.previous.next = event.next
            if event.next is not None:
                event.next.previous = event.previous

    def relink(self) -> None:
        for event in (self.return_event, self):
            assert event is not None
            event.previous.next = event
            if event.next is not None:
                event.next.previous = event


def _events(operations: Sequence[Operation]) -> _Event:
    """Link all events in time order, and return the sentinel head. At equal times, calls come before returns."""
    ordered: list[tuple[float, int, int, _Event]] = []
    for number, operation in enumerate(operations):
        return_event = _Event(operation)
        ordered.append((operation.called, 0, number, _Event(operation, 1 << number, return_event)))
        ordered.append((operation.returned, 1, number, return_event))
    head = _Event(Operation(None, ""))
    last = head
    for *_, event in sorted(ordered, key=lambda entry: entry[:3]):
        last.next = event
        event.previous = last
        last = event
    return head


def is_linearizable(operations: Sequence[Operation], step: Step = register, state: State = None) -> bool:
    """Return whether the operations, which must all be on one key, are linearizable."""
    head = _events([operation for operation in operations if operation.is_known or operation.kind != "get"])
    done = 0
    visited: set[tuple[int, State]] = set()
    order: list[tuple[_Event, State]] = []
    event = head.next
    while event is not None:
        if event.return_event is None:
            # An operation returns before it has been linearized, so backtrack.
            if not order:
                return False
            event, state = order.pop()
            done ^= event.bit
            event.relink()
            event = event.next
            continue
        is_valid, next_state = step(state, event.operation)
        if is_valid and (done | event.bit, next_state) not in visited:
            visited.add((done | event.bit, next_state))
            order.append((event, state))
            done |= event.bit
            state = next_state
            event.unlink()
            event = head.next
        else:
            event = event.next
    return True


def first_violation(operations: Sequence[Operation], step: Step = register, state: State = None) -> Operation:
    """Return the operation whose reply first makes the history of one key non-linearizable."""
    completed = sorted(
        (operation for operation in operations if operation.is_known), key=lambda operation: operation.returned
    )

    def is_prefix_linearizable(count: int) -> bool:
        now = completed[count - 1].returned
        seen = [
            operation if operation.returned <= now else replace(operation, returned=math.inf)
            for operation in operations
        ]
        return is_linearizable([operation for operation in seen if operation.called <= now], step, state)

    return completed[bisect_left(range(1, len(completed)), True, key=lambda count: not is_prefix_linearizable(count))]


def non_linearizable_keys(
    history: Iterable[Operation], step: Step = register, state: State = None
) -> dict[Any, list[Operation]]:
    """Return the operations of each key whose history is not linearizable."""
    by_key: defaultdict[Any, list[Operation]] = defaultdict(list)
    for operation in history:
        by_key[operation.key].append(operation)
    return {key: found for key, found in by_key.items() if not is_linearizable(found, step, state)}
