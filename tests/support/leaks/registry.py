"""The registry of operations for the leak check. Each other file in this package registers those of one module.

    @operation("set and delete a key")
    def set_and_delete() -> None: ...

An operation must release everything that it creates. Long-lived objects are created once, at import.
"""

from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True)
class Operation:
    module: str
    description: str
    run: Callable[[], object]
    weight: int
    foreign: bool = False


OPERATIONS: list[Operation] = []


def operation(
    description: str, weight: int = 1, foreign: bool = False
) -> Callable[[Callable[[], object]], Callable[[], object]]:
    """Return a decorator that registers an operation.

    Args:
        weight: The relative cost of one call. The number of repetitions is divided by it.
        foreign: The operation uses third-party extensions such as gevent. A debug interpreter miscounts their
            references, so the reference count is printed but not checked.
    """

    def add(function: Callable[[], object]) -> Callable[[], object]:
        OPERATIONS.append(Operation(function.__module__.rpartition(".")[2], description, function, weight, foreign))
        return function

    return add
