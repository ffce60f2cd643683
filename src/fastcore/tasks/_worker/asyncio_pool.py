"""The asyncio pool, which runs each job as a task on one event loop."""

import asyncio
import time

from fastcore.tasks._internal.execution import execute_async, outcome_from_error
from fastcore.tasks._worker.inflight import InFlightJobs
from fastcore.tasks._worker.job_table import END
from fastcore.tasks._worker.messages import TIMEOUT_SIGNAL
from fastcore.tasks._worker.thread_pools import OutcomeCallback
from fastcore.tasks.app import App
from fastcore.tasks.errors import SoftTimeLimitError


class AsyncioPool:
    def __init__(self, app: App, inflight: InFlightJobs, on_outcome: OutcomeCallback):
        self._app, self._inflight, self._on_outcome = app, inflight, on_outcome
        self._running: dict[int, asyncio.Task[None]] = {}

    def run(self) -> None:
        asyncio.run(self._serve())

    def _interrupt(self) -> None:
        for index, task in self._running.items():
            if not task.cancelling() and self._inflight.has_timed_out(index):
                task.cancel()

    async def _serve(self) -> None:
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(TIMEOUT_SIGNAL, self._interrupt)
        free = asyncio.Semaphore(self._inflight.slots)
        while (index := await self._next(free)) != END:
            task = self._running[index] = loop.create_task(self._run(index))
            task.add_done_callback(lambda _: free.release())
        if self._running:
            await asyncio.wait(self._running.values())

    async def _next(self, free: asyncio.Semaphore) -> int:
        """Wait until another job may start, and return its job table index, or END at shutdown."""
        await free.acquire()
        loop, pipe = asyncio.get_running_loop(), self._inflight.pipe.fd
        while (index := self._inflight.next_nowait()) is None:
            readable = loop.create_future()
            loop.add_reader(pipe, readable.set_result, None)
            await readable
            loop.remove_reader(pipe)
        return index

    async def _run(self, index: int) -> None:
        started = time.monotonic()
        job = self._inflight.begin(index, started)
        try:
            outcome = await execute_async(self._app, job)
        except asyncio.CancelledError:
            outcome = outcome_from_error(job, SoftTimeLimitError())
        except BaseException as error:
            outcome = outcome_from_error(job, error)
        del self._running[index]
        self._on_outcome(index, outcome, time.monotonic() - started)
