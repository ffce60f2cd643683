"""The asyncio pool, which runs `async def` tasks on one event loop, and synchronous tasks in threads."""

import asyncio
import contextlib
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from fastcore_client._internal import eventloop
from fastcore_client._internal.execution import execute_async, fail_async, is_async
from fastcore_client._worker.inflight import InFlightJobs
from fastcore_client._worker.job_table import END
from fastcore_client._worker.messages import INTERRUPT_SIGNAL
from fastcore_client._worker.slots import OutcomeCallback, ThreadSlot
from fastcore_client._worker.thread_pools import Pool
from fastcore_client.app import App
from fastcore_client.context import Context
from fastcore_client.outcome import Outcome
from fastcore_client.received_job import ReceivedJob


class AsyncioPool(Pool):
    """Dispatches jobs with callbacks. A job could cancel or await a dispatching task through `asyncio.all_tasks`."""

    def __init__(self, app: App, inflight: InFlightJobs, on_outcome: OutcomeCallback):
        super().__init__(app, inflight, on_outcome)
        self._running: dict[int, asyncio.Task[None]] = {}
        self._in_threads: dict[int, ThreadSlot] = {}
        self._executor = ThreadPoolExecutor(inflight.slots, thread_name_prefix="slot")
        self._loop = eventloop.get_loop()
        self._interrupted: set[int] = set()
        """Table indexes of the `async def` jobs that have been cancelled in order to interrupt them."""
        self._busy_slots = 0
        """The number of jobs whose done callback has yet to run.

        The loop stops only when this is 0, because a late callback would stop it again during its cleanup.
        """
        self._is_waiting = False
        self._is_stopping = False

    @staticmethod
    @contextlib.contextmanager
    def prepare_process() -> Iterator[None]:
        """Create the event loop, so that hooks and tasks share it."""
        with asyncio.Runner() as runner:
            eventloop.adopt(runner.get_loop())
            yield

    def run(self) -> None:
        self._loop.add_signal_handler(INTERRUPT_SIGNAL, self._interrupt)
        self._loop.call_soon(self._dispatch)
        with self._executor:
            eventloop.run_until(self._loop, lambda: self._is_stopping and not self._busy_slots)

    def _interrupt(self) -> None:
        """Interrupt each running job for which the supervisor has requested that in the job table, at most once."""
        for index, task in self._running.items():
            if index in self._in_threads:
                self._in_threads[index].interrupt()
            elif index not in self._interrupted and self._inflight.interruption(index):
                self._interrupted.add(index)
                task.cancel()

    def _dispatch(self) -> None:
        """Start queued jobs in the free slots. At shutdown, stop the loop once all jobs have ended."""
        while not self._is_stopping and not self._is_waiting and self._busy_slots < self._inflight.slots:
            if (index := self._inflight.next_nowait()) is None:
                self._is_waiting = True
                self._loop.add_reader(self._inflight.pipe.fd, self._on_readable)
            elif index == END:
                self._is_stopping = True
            else:
                self._start(index)
        if self._is_stopping and not self._busy_slots:
            self._loop.stop()

    def _on_readable(self) -> None:
        self._is_waiting = False
        self._loop.remove_reader(self._inflight.pipe.fd)
        self._dispatch()

    def _start(self, index: int) -> None:
        """Run the job at table `index` in a new asyncio task, which occupies a slot until its done callback runs."""

        def on_done(task: asyncio.Task[None]) -> None:
            self._busy_slots -= 1
            # A task that was cancelled before its first step has not begun its job, which still has to run.
            if task.cancelled() and self._running.get(index) is task:
                self._start(index)
            self._dispatch()

        self._busy_slots += 1
        # An application's eager task factory (Python 3.12) would run the job before it is in `_running`.
        self._running[index] = asyncio.Task(self._run(index), loop=self._loop)
        self._running[index].add_done_callback(on_done)

    async def _run(self, index: int) -> None:
        """Run the job at table `index`, and pass on its outcome. Any exception fails only the job."""
        started = time.monotonic()
        job = self._inflight.begin(index, started)
        try:
            if is_async(self._app, job):
                outcome = await execute_async(self._app, job)
            else:
                outcome = await self._in_thread(index, job)
        except BaseException as error:
            if isinstance(error, asyncio.CancelledError):
                # If `_interrupt` has cancelled the task, report the real cause, such as the time limit.
                cause = self._inflight.interruption(index)
                if cause:
                    error = cause().with_traceback(error.__traceback__)
            with Context(self._app, job) as context:
                outcome = await fail_async(self._app, context, error)
        del self._running[index]
        self._interrupted.discard(index)
        self._on_outcome(index, outcome, started)

    async def _in_thread(self, index: int, job: ReceivedJob) -> Outcome:
        """Run a synchronous job in a thread, and wait for its outcome even if this coroutine is cancelled."""
        slot = ThreadSlot(self._app, self._inflight, self._on_outcome)
        self._in_threads[index] = slot
        try:
            future = asyncio.wrap_future(self._executor.submit(slot.run_job, index, job))
            while not future.done():
                with contextlib.suppress(asyncio.CancelledError):  # Cancellation cannot stop the thread.
                    await asyncio.shield(future)
            return future.result()
        finally:
            del self._in_threads[index]
