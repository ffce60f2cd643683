"""The functions that an application has registered for the events of a worker."""

import inspect
import logging
from collections.abc import Awaitable, Callable
from typing import Any

from fastcore.tasks._internal import eventloop

log = logging.getLogger("fastcore.tasks.worker")


class Hooks:
    def __init__(self) -> None:
        self.start: list[Callable[[], object]] = []
        self.stop: list[Callable[[], object]] = []

    def run_start(self) -> bool:
        """Call the start hooks until one fails, and return whether all succeeded."""
        return all(_call("on_worker_start", hook) for hook in self.start)

    def run_stop(self) -> None:
        for hook in reversed(self.stop):
            _call("on_worker_stop", hook)


def _call(event: str, hook: Callable[..., object], *args: object) -> bool:
    """Call a hook and wait for it if it is async. Log its exception, and return whether it succeeded."""
    try:
        if inspect.isawaitable(result := hook(*args)):
            eventloop.run(_await(result))
    except (Exception, SystemExit):
        log.exception("the %s hook %s failed", event, getattr(hook, "__qualname__", hook))
        return False
    return True


async def _await(result: Awaitable[Any]) -> None:
    await result
