"""The greenlet pool, which runs each job in a greenlet. The child is started with gevent's monkey patches applied."""

import asyncio
import contextlib
import os
import time
from collections.abc import Iterator
from typing import Any

import gevent
from gevent.lock import Semaphore
from gevent.socket import wait_read
from greenlet import settrace

from fastcore_client._compat.gevent import hub_resetter
from fastcore_client._internal.execution import execute
from fastcore_client._worker.inflight import InFlightJobs
from fastcore_client._worker.job_table import END
from fastcore_client._worker.messages import INTERRUPT_SIGNAL
from fastcore_client._worker.slots import OutcomeCallback, fail_job
from fastcore_client._worker.thread_pools import Pool
from fastcore_client.app import App

_reset_hub = hub_resetter()
_inherited_hubs: list[object] = []
"""Keeps the parent's greenlets alive in a forked process. Collecting them would run their `finally` blocks."""


def _catch_child_exits() -> None:
    """Install gevent's handler of SIGCHLD.

    gevent does so only after its first fork. If that child has exited by then, `os.waitpid` would wait forever.
    """
    if not gevent.config.disable_watch_children:
        loop: Any = gevent.get_hub().loop
        loop.install_sigchld()


class GreenletPool(Pool):
    def __init__(self, app: App, inflight: InFlightJobs, on_outcome: OutcomeCallback):
        super().__init__(app, inflight, on_outcome)
        self._free = Semaphore(inflight.slots)
        self._running: dict[int, gevent.Greenlet[..., None]] = {}
        self._interrupted: set[int] = set()
        """Table indexes of the jobs that have been interrupted."""

    @staticmethod
    @contextlib.contextmanager
    def prepare_process() -> Iterator[None]:
        """Make asyncio's running loop local to each greenlet.

        asyncio records it per native thread. While one greenlet runs a loop, all others would otherwise appear to be
        async code, in which Django refuses database queries and `asyncio.run` fails. Only switches through the hub
        count, because libraries such as SQLAlchemy run greenlets of their own inside a coroutine.
        """
        hub = gevent.get_hub()

        def on_switch(_event: str, greenlets: tuple[Any, Any]) -> None:
            """Save the running loop of a greenlet that yields to the hub, and restore that of one that resumes."""
            origin, target = greenlets
            if target is hub:
                origin.fastcore_running_loop = asyncio._get_running_loop()
                asyncio._set_running_loop(None)
            elif origin is hub:
                asyncio._set_running_loop(getattr(target, "fastcore_running_loop", None))
            if previous_tracer is not None:
                previous_tracer(_event, greenlets)

        os.register_at_fork(before=_catch_child_exits)
        previous_tracer: Any = settrace(on_switch)
        yield
        settrace(previous_tracer)

    @staticmethod
    def after_fork() -> None:
        """Give the forked process a new hub. The inherited one would resume the fetcher and all running jobs."""
        hub = gevent.get_hub()
        _inherited_hubs.append(hub)  # Collecting the parent's greenlets would run their `finally` blocks.
        hub.loop.destroy()
        _reset_hub()
        # Remove the parent's hook for greenlet switches, and the asyncio loop that the hook may have set.
        settrace(None)
        asyncio._set_running_loop(None)

    def run(self) -> None:
        gevent.signal_handler(INTERRUPT_SIGNAL, self._interrupt)
        while (index := self._next()) != END:
            self._running[index] = gevent.spawn(self._run, index)
        gevent.joinall(list(self._running.values()))

    def _interrupt(self) -> None:
        for index, greenlet in self._running.items():
            if index in self._interrupted:
                continue
            if error := self._inflight.interruption(index):
                self._interrupted.add(index)
                greenlet.kill(error(), block=False)

    def _next(self) -> int:
        """Wait until another job may start, and return its job table index, or END at shutdown."""
        self._free.acquire()
        while (index := self._inflight.next_nowait()) is None:
            wait_read(self._inflight.pipe.fd)
        return index

    def _run(self, index: int) -> None:
        started = time.monotonic()
        job = self._inflight.begin(index, started)
        try:
            outcome = execute(self._app, job)
        except BaseException as error:
            outcome = fail_job(self._app, job, error)
        del self._running[index]
        self._interrupted.discard(index)
        self._on_outcome(index, outcome, started)
        # The slot is freed last, because `_on_outcome` may yield, and `run` must not return before that has finished.
        self._free.release()
