"""The functions that an application has registered for the events of a worker."""

import inspect
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from typing import Any

from fastcore_client._internal import eventloop, sentry
from fastcore_client._internal.forks import ForkBoundary
from fastcore_client._internal.frameworks import Executor, Lifecycle
from fastcore_client._internal.middleware import RunMiddleware, apply_middleware
from fastcore_client.context import Context, current
from fastcore_client.job import DEAD_LETTER_SUFFIX
from fastcore_client.received_job import ReceivedJob

log = logging.getLogger("fastcore.tasks.worker")


class Hooks:
    def __init__(self) -> None:
        self.executor: Executor | None = None
        self.lifecycle = Lifecycle()
        self.start: list[Callable[[], object]] = []
        self.stop: list[Callable[[], object]] = []
        self.failure: list[Callable[[ReceivedJob, BaseException], object]] = []
        self.dead_letter: list[Callable[[ReceivedJob], object]] = []
        self.middleware: list[RunMiddleware[Context]] = []
        """Encloses the hooks, which the application's own middleware does not.

        Start hooks are exempt, because their connections and asyncio tasks may be meant to outlive them.
        """

    def worker_id(self, name: str) -> str:
        """Return the id with which a worker called `name` must connect, so that the broker serves these hooks."""
        return name + DEAD_LETTER_SUFFIX if self.dead_letter else name

    def run_start(self, process_index: int = 0) -> bool:
        """Call the start hooks until one fails, and return whether all succeeded."""
        self.lifecycle.on_process_start(process_index)
        return all(_call("on_worker_start", hook, args=(), middleware=()) for hook in self.start)

    def run_stop(self) -> None:
        for hook in reversed(self.stop):
            _call("on_worker_stop", hook, (), self.middleware)
        self.lifecycle.on_process_stop()

    def run_failure(self, job: ReceivedJob, error: BaseException) -> None:
        for hook in self.failure:
            _call("on_failure", hook, (job, error), self.middleware)

    def run_dead_letter(self, job: ReceivedJob) -> None:
        for hook in self.dead_letter:
            _call("on_dead_letter", hook, (job,), self.middleware)


def _call(
    event: str,
    hook: Callable[..., object],
    args: tuple[object, ...],
    middleware: Sequence[RunMiddleware[Context]],
) -> bool:
    """Call a hook and wait for it if it is async. Log its exception, and return whether it succeeded."""
    try:
        with apply_middleware([each.around_sync for each in middleware], [current()]), ForkBoundary():
            result = hook(*args)
        if inspect.isawaitable(result):
            eventloop.run(_await(result, middleware))
    except KeyboardInterrupt:
        raise
    except BaseException as error:
        sentry.capture(error)
        log.exception("the %s hook %s failed", event, getattr(hook, "__qualname__", hook))
        return False
    return True


async def _await(result: Awaitable[Any], middleware: Sequence[RunMiddleware[Context]]) -> None:
    async with AsyncExitStack() as stack:
        for each in middleware:
            await each.enter_async(stack, current())
        with ForkBoundary():
            await result
