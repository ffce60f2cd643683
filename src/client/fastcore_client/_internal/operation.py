"""Operations: logic that is written once, and that both synchronous and asyncio callers can execute.

An operation is a generator that performs no I/O itself. It yields each I/O step in a blocking and an awaitable form,
and receives the step's result or exception. `run` and `arun` execute it::

    def count_op(self) -> Operation[int]:
        return int((yield from self.broker.call_op("COUNT")))

    def count(self) -> int:
        return run(self.count_op())

    async def acount(self) -> int:
        return await arun(self.count_op())

The names of operations end in `_op`.
"""

from collections.abc import Awaitable, Callable, Generator
from typing import Any, TypeVar

T = TypeVar("T")

Step = tuple[Callable[..., Any], Callable[..., Awaitable[Any]], tuple[Any, ...]]
"""A blocking function, its asyncio equivalent, and the arguments for either."""
Operation = Generator[Step, Any, T]


def step(blocking: Callable[..., T], awaitable: Callable[..., Awaitable[T]], *args: Any) -> Operation[T]:
    """Call `blocking(*args)` under `run`, or await `awaitable(*args)` under `arun`."""
    result: T = yield blocking, awaitable, args
    return result


def run(operation: Operation[T]) -> T:
    """Execute an operation in the calling thread, and return its result."""
    try:
        function, _, args = next(operation)
        while True:
            try:
                result = function(*args)
            except BaseException as error:
                function, _, args = operation.throw(error)
            else:
                function, _, args = operation.send(result)
    except StopIteration as stop:
        value: T = stop.value
        return value


async def arun(operation: Operation[T]) -> T:
    """Execute an operation on the running event loop, and return its result. Cancellation is raised inside it."""
    try:
        _, function, args = next(operation)
        while True:
            try:
                result = await function(*args)
            except BaseException as error:
                _, function, args = operation.throw(error)
            else:
                _, function, args = operation.send(result)
    except StopIteration as stop:
        value: T = stop.value
        return value
