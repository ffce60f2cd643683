"""Job middleware: generator functions, synchronous or async, that yield once."""

import contextlib
import contextvars
import inspect
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Generic, TypeVar

from fastcore_client._internal import eventloop

T = TypeVar("T")

Middleware = Callable[[T], Iterator[None]]
AsyncMiddleware = Callable[[T], AsyncIterator[None]]
ContextFactory = Callable[[T], AbstractContextManager[Any]]


@contextlib.contextmanager
def apply_middleware(middleware: Iterable[ContextFactory[T]], items: Iterable[T]) -> Iterator[None]:
    """Enter every middleware for each item. The first middleware is the outermost."""
    with contextlib.ExitStack() as stack:
        for item in items:
            for enter in middleware:
                stack.enter_context(enter(item))
        yield


class RunMiddleware(Generic[T]):
    """Execution middleware, in a form for synchronous tasks and a form for `async def` tasks.

    Raises TypeError if `function` is not a generator function, or `for_async` is not an async generator function.
    """

    def __init__(self, function: Callable[[T], Any], for_async: AsyncMiddleware[T] | None = None):
        if for_async is not None and not _is_async_generator(for_async):
            raise TypeError(f"for_async must be an async generator function that yields once, not {for_async!r}")
        if inspect.iscoroutinefunction(function):
            raise TypeError(f"middleware must be a generator function that yields once, not {function!r}")
        self.has_two_forms = for_async is not None
        self._async = None if for_async is None else contextlib.asynccontextmanager(for_async)
        self.around_sync: ContextFactory[T]
        # An async `function` serves both kinds of task. Around a synchronous one, it runs on the shared event loop.
        if _is_async_generator(function):
            factory = contextlib.asynccontextmanager(function)
            self._async = self._async or factory
            self.around_sync = lambda item: _on_event_loop(factory(item))
        else:
            self.around_sync = contextlib.contextmanager(function)

    async def enter_async(self, stack: contextlib.AsyncExitStack, item: T) -> None:
        """Enter the middleware in the calling coroutine. It is left when `stack` closes."""
        if self._async is None:
            stack.enter_context(self.around_sync(item))
        else:
            await stack.enter_async_context(self._async(item))


def _is_async_generator(function: Callable[..., Any]) -> bool:
    return inspect.isasyncgenfunction(inspect.unwrap(function))


@contextlib.contextmanager
def _on_event_loop(manager: AbstractAsyncContextManager[Any]) -> Iterator[None]:
    """Enter and leave an async context manager on the shared loop. The block sees the context variables that it set."""
    context = contextvars.copy_context()
    eventloop.run(manager.__aenter__(), context)
    with contextlib.ExitStack() as stack:
        stack.push(lambda kind, error, trace: eventloop.run(manager.__aexit__(kind, error, trace), context))
        for variable, value in context.items():
            token = variable.set(value)
            stack.callback(variable.reset, token)
        yield
