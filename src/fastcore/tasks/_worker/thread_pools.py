"""What runs jobs in a child: its main thread, or threads. Each is a slot that takes one job after the other."""

import ctypes
import signal
import threading
import time
from collections.abc import Callable
from typing import Protocol

from fastcore.tasks._internal.execution import ended, execute
from fastcore.tasks._worker.inflight import Hand
from fastcore.tasks._worker.job_table import END
from fastcore.tasks._worker.limits import SoftTimeLimit
from fastcore.tasks._worker.messages import TIME_OVER
from fastcore.tasks.app import App
from fastcore.tasks.outcome import Outcome

Put = Callable[[int, Outcome, float], None]
"""Place, what became of the job there, seconds it ran."""


class Pool(Protocol):
    def run(self) -> None:
        """In the main thread, until each slot has read END. At TIME_OVER it ends jobs whose time is over."""


class Slot:
    def __init__(self, app: App, hand: Hand, put: Put):
        self._app, self._hand, self._put = app, hand, put
        self._place = END
        self._is_told = False
        """That the time of its job is over."""

    def run(self) -> None:
        hand = self._hand
        while (place := hand.next()) != END:
            began = time.monotonic()
            job = hand.begin(place, began)
            try:
                try:
                    self._place = place
                    outcome = execute(self._app, job)
                finally:
                    self._leave()
            except BaseException as error:  # SystemExit of a task, too: it is the job that ends
                self._leave()  # SoftTimeLimit may have come while it was done
                outcome = ended(job, error)
            self._put(place, outcome, time.monotonic() - began)

    def _leave(self) -> None:
        """From here on SoftTimeLimit is not raised any more."""
        self._place = END
        self._is_told = False

    def _must_be_told(self) -> bool:
        """Once for each job."""
        if self._is_told or self._place == END or not self._hand.is_over(self._place):
            return False
        self._is_told = True
        return True


class MainThread(Slot):
    """A signal gets it out of system calls, and out of what looks for signals in C, as regular expressions do."""

    def run(self) -> None:
        signal.signal(TIME_OVER, self._interrupt)
        super().run()

    def _interrupt(self, *_: object) -> None:
        if self._must_be_told():
            raise SoftTimeLimit


class ThreadSlot(Slot):
    def __init__(self, app: App, hand: Hand, put: Put):
        super().__init__(app, hand, put)
        self._mutex = threading.RLock()  # a signal may come while the main thread answers one
        self.thread = threading.Thread(target=self.run, name="slot")

    def interrupt(self) -> None:
        """It is raised when the interpreter next runs this thread's code: not while it waits in C."""
        with self._mutex:
            if self._must_be_told():
                self._raise(SoftTimeLimit)

    def _leave(self) -> None:
        with self._mutex:
            if self._is_told:
                self._raise(None)
            super()._leave()

    def _raise(self, error: type[BaseException] | None) -> None:
        """None: not any more."""
        thread = ctypes.c_ulong(self.thread.ident or 0)
        ctypes.pythonapi.PyThreadState_SetAsyncExc(thread, ctypes.py_object(error) if error else None)


class Threads:
    def __init__(self, app: App, hand: Hand, put: Put):
        self._slots = [ThreadSlot(app, hand, put) for _ in range(hand.slots)]

    def run(self) -> None:
        signal.signal(TIME_OVER, self._interrupt)
        for slot in self._slots:
            slot.thread.start()
        for slot in self._slots:
            slot.thread.join()

    def _interrupt(self, *_: object) -> None:
        for slot in self._slots:
            slot.interrupt()
