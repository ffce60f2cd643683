"""Pools that run jobs on the main thread or on several threads."""

import signal
import threading
from abc import ABC, abstractmethod
from contextlib import AbstractContextManager, nullcontext

from fastcore_client._worker.inflight import InFlightJobs
from fastcore_client._worker.messages import INTERRUPT_SIGNAL
from fastcore_client._worker.slots import OutcomeCallback, Slot, ThreadSlot
from fastcore_client.app import App

SIGNAL_CHECK_SECONDS = 0.2


class Pool(ABC):
    def __init__(self, app: App, inflight: InFlightJobs, on_outcome: OutcomeCallback):
        self._app = app
        self._inflight = inflight
        self._on_outcome = on_outcome

    @staticmethod
    def prepare_process() -> AbstractContextManager[object]:
        """Return a context manager that encloses the start hooks, `run` and the stop hooks."""
        return nullcontext()

    @staticmethod  # noqa: B027
    def after_fork() -> None:
        """Keep a process that a task has forked from running the pool's other jobs."""

    @abstractmethod
    def run(self) -> None:
        """Run jobs until shutdown. Call it on the main thread, where INTERRUPT_SIGNAL is handled."""


class MainThreadPool(Slot, Pool):
    """Runs jobs on the main thread, where a signal can also interrupt system calls and regular expression matching."""

    def run(self) -> None:
        signal.signal(INTERRUPT_SIGNAL, self._interrupt)
        super().run()

    def _interrupt(self, *_: object) -> None:
        if error := self._take_interruption():
            raise error


class ThreadPool(Pool):
    def __init__(self, app: App, inflight: InFlightJobs, on_outcome: OutcomeCallback):
        self._slots = [ThreadSlot(app, inflight, on_outcome) for _ in range(inflight.slots)]

    def run(self) -> None:
        signal.signal(INTERRUPT_SIGNAL, self._interrupt)
        threads = [threading.Thread(target=slot.run, name="slot") for slot in self._slots]
        for thread in threads:
            thread.start()
        for thread in threads:
            # Python does not handle a signal that arrives just before the wait begins until the wait has ended.
            while thread.is_alive():
                thread.join(SIGNAL_CHECK_SECONDS)

    def _interrupt(self, *_: object) -> None:
        for slot in self._slots:
            slot.interrupt()
