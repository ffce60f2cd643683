"""An asyncio task for each job, in one event loop."""

import asyncio
import time

from fastcore.tasks._internal.execution import ended, execute_async
from fastcore.tasks._worker.inflight import Hand
from fastcore.tasks._worker.job_table import END
from fastcore.tasks._worker.limits import SoftTimeLimit
from fastcore.tasks._worker.messages import TIME_OVER
from fastcore.tasks._worker.thread_pools import Put
from fastcore.tasks.app import App


class Coroutines:
    def __init__(self, app: App, hand: Hand, put: Put):
        self._app, self._hand, self._put = app, hand, put
        self._running: dict[int, asyncio.Task[None]] = {}

    def run(self) -> None:
        asyncio.run(self._serve())

    def _interrupt(self) -> None:
        for place, task in self._running.items():
            if not task.cancelling() and self._hand.is_over(place):
                task.cancel()

    async def _serve(self) -> None:
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(TIME_OVER, self._interrupt)
        free = asyncio.Semaphore(self._hand.slots)
        while True:
            await free.acquire()
            place = await self._next()
            if place == END:
                break
            task = self._running[place] = loop.create_task(self._run(place))
            task.add_done_callback(lambda _: free.release())
        if self._running:
            await asyncio.wait(self._running.values())

    async def _next(self) -> int:
        loop, pipe = asyncio.get_running_loop(), self._hand.pipe.fd
        while (place := self._hand.next_now()) is None:
            there = loop.create_future()
            loop.add_reader(pipe, there.set_result, None)
            await there
            loop.remove_reader(pipe)
        return place

    async def _run(self, place: int) -> None:
        began = time.monotonic()
        job = self._hand.begin(place, began)
        try:
            outcome = await execute_async(self._app, job)
        except asyncio.CancelledError:
            outcome = ended(job, SoftTimeLimit())
        except BaseException as error:
            outcome = ended(job, error)
        del self._running[place]
        self._put(place, outcome, time.monotonic() - began)
