"""The asyncio pool, which runs `async def` tasks on one event loop, and synchronous tasks in threads."""

import asyncio
import contextlib
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from fastcore.tasks._internal import eventloop
from fastcore.tasks._internal.execution import execute_async, fail_async, is_async
from fastcore.tasks._worker.inflight import InFlightJobs
from fastcore.tasks._worker.job_table import END
from fastcore.tasks._worker.messages import TIMEOUT_SIGNAL
from fastcore.tasks._worker.thread_pools import OutcomeCallback, Pool, ThreadSlot
from fastcore.tasks.app import App
from fastcore.tasks.context import Context
from fastcore.tasks.errors import SoftTimeLimitError
from fastcore.tasks.outcome import Outcome
from fastcore.tasks.received_job import ReceivedJob


class AsyncioPool(Pool):
    def __init__(self, app: App, inflight: InFlightJobs, on_outcome: OutcomeCallback):
        super().__init__(app, inflight, on_outcome)
        self._running: dict[int, asyncio.Task[None]] = {}
        self._in_threads: dict[int, ThreadSlot] = {}
        self._executor = ThreadPoolExecutor(inflight.slots, thread_name_prefix="slot")

    @staticmethod
    @contextlib.contextmanager
    def prepare_process() -> Iterator[None]:
        """Create the event loop, so that hooks and tasks share it."""
        with asyncio.Runner() as runner:
            eventloop.adopt(runner.get_loop())
            yield

    def run(self) -> None:
        with self._executor:
            eventloop.run(self._serve())

    def _interrupt(self) -> None:
        for index, task in self._running.items():
            if index in self._in_threads:
                self._in_threads[index].interrupt()
            elif not task.cancelling() and self._inflight.has_timed_out(index):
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
            outcome = await (execute_async(self._app, job) if is_async(self._app, job) else self._in_thread(index, job))
        except BaseException as error:
            if isinstance(error, asyncio.CancelledError):
                error = SoftTimeLimitError().with_traceback(error.__traceback__)
            with Context(self._app, job) as context:
                outcome = await fail_async(self._app, context, error)
        del self._running[index]
        self._on_outcome(index, outcome, time.monotonic() - started)

    async def _in_thread(self, index: int, job: ReceivedJob) -> Outcome:
        slot = self._in_threads[index] = ThreadSlot(self._app, self._inflight, self._on_outcome)
        try:
            return await asyncio.wrap_future(self._executor.submit(slot.run_job, index, job))
        finally:
            del self._in_threads[index]
