"""The functions that an application has registered for the events of a worker."""

import inspect
import logging
from collections.abc import Awaitable, Callable
from typing import Any

from fastcore.tasks._internal import eventloop, sentry
from fastcore.tasks.job import DEAD_LETTER_SUFFIX
from fastcore.tasks.received_job import ReceivedJob

log = logging.getLogger("fastcore.tasks.worker")


class Hooks:
    def __init__(self) -> None:
        self.start: list[Callable[[], object]] = []
        self.stop: list[Callable[[], object]] = []
        self.failure: list[Callable[[ReceivedJob, BaseException], object]] = []
        self.dead_letter: list[Callable[[ReceivedJob], object]] = []

    def worker_id(self, name: str) -> str:
        """Return the id with which a worker called `name` must connect, so that the broker serves these hooks."""
        return name + DEAD_LETTER_SUFFIX if self.dead_letter else name

    def run_start(self) -> bool:
        """Call the start hooks until one fails, and return whether all succeeded."""
        return all(_call("on_worker_start", hook) for hook in self.start)

    def run_stop(self) -> None:
        for hook in reversed(self.stop):
            _call("on_worker_stop", hook)

    def run_failure(self, job: ReceivedJob, error: BaseException) -> None:
        for hook in self.failure:
            _call("on_failure", hook, job, error)

    def run_dead_letter(self, job: ReceivedJob) -> None:
        for hook in self.dead_letter:
            _call("on_dead_letter", hook, job)


def _call(event: str, hook: Callable[..., object], *args: object) -> bool:
    """Call a hook and wait for it if it is async. Log its exception, and return whether it succeeded."""
    try:
        if inspect.isawaitable(result := hook(*args)):
            eventloop.run(_await(result))
    except KeyboardInterrupt:
        raise
    except BaseException as error:
        sentry.capture(error)
        log.exception("the %s hook %s failed", event, getattr(hook, "__qualname__", hook))
        return False
    return True


async def _await(result: Awaitable[Any]) -> None:
    await result
