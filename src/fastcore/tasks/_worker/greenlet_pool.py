"""A greenlet for each job. The standard library has been patched before anything else was imported."""

import time

import gevent
from gevent.lock import Semaphore
from gevent.socket import wait_read

from fastcore.tasks._internal.execution import ended, execute
from fastcore.tasks._worker.inflight import Hand
from fastcore.tasks._worker.job_table import END
from fastcore.tasks._worker.limits import SoftTimeLimit
from fastcore.tasks._worker.messages import TIME_OVER
from fastcore.tasks._worker.thread_pools import Put
from fastcore.tasks.app import App


class Greenlets:
    def __init__(self, app: App, hand: Hand, put: Put):
        self._app, self._hand, self._put = app, hand, put
        self._free = Semaphore(hand.slots)
        self._running: dict[int, gevent.Greenlet[..., None]] = {}
        self._told: set[int] = set()
        """Places of jobs that know that their time is over."""

    def run(self) -> None:
        gevent.signal_handler(TIME_OVER, self._interrupt)
        while True:
            self._free.acquire()
            place = self._next()
            if place == END:
                break
            self._running[place] = gevent.spawn(self._run, place)
        gevent.joinall(list(self._running.values()))

    def _interrupt(self) -> None:
        for place, greenlet in self._running.items():
            if place not in self._told and self._hand.is_over(place):
                self._told.add(place)
                greenlet.kill(SoftTimeLimit(), block=False)

    def _next(self) -> int:
        while (place := self._hand.next_now()) is None:
            wait_read(self._hand.pipe.fd)
        return place

    def _run(self, place: int) -> None:
        began = time.monotonic()
        job = self._hand.begin(place, began)
        try:
            outcome = execute(self._app, job)
        except BaseException as error:
            outcome = ended(job, error)
        del self._running[place]
        self._told.discard(place)
        self._free.release()
        self._put(place, outcome, time.monotonic() - began)
