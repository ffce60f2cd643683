"""Batches concurrent calls, so that many producers or workers share a few database transactions."""

import threading
from collections.abc import Callable, Sequence

from fastcore_services.tasks.store.interface import RejectedError


def isolate_rejected[RequestT, ResultT](
    execute: Callable[[list[RequestT]], list[ResultT]],
    requests: list[RequestT],
    on_rejected: Callable[[RequestT, RejectedError], object],
) -> list[ResultT]:
    """Return `execute(requests)`, leaving out the requests that have a value which the database cannot store.

    Such a request fails its whole batch on every attempt, so it is found by bisection and passed to `on_rejected`.
    """
    try:
        return execute(requests)
    except RejectedError as error:
        if len(requests) <= 1:
            for request in requests:
                on_rejected(request, error)
            return []
    half = len(requests) // 2
    first = isolate_rejected(execute, requests[:half], on_rejected)
    return first + isolate_rejected(execute, requests[half:], on_rejected)


class _Call[RequestT, ResultT]:
    __slots__ = ("is_leader", "request", "result", "wakeup")

    def __init__(self, request: RequestT):
        self.request = request
        self.result: ResultT | BaseException | None = None
        self.is_leader = False
        # The caller blocks on this lock until another thread releases it. A `threading.Event` would be three times
        # slower.
        self.wakeup = threading.Lock()
        self.wakeup.acquire()


class CallBatcher[RequestT, ResultT]:
    """A callable that combines the requests that arrive while a batch is executing into the next batch.

    `execute` receives up to `max_size` requests and returns a result or an exception for each, in order. If it raises,
    the whole batch fails. Batching adds no delay: a request runs immediately if no batch is in progress.
    """

    def __init__(self, execute: Callable[[list[RequestT]], Sequence[ResultT | BaseException]], max_size: int = 1000):
        self._execute = execute
        self._max_size = max_size
        self._lock = threading.Lock()
        self._waiting: list[_Call[RequestT, ResultT]] = []
        """Calls that have not been executed yet. The thread that made the first one executes the next batch for all."""
        self._busy = False

    def __call__(self, request: RequestT) -> ResultT:
        """Return the result of `request`, after executing the next batch or waiting for another caller to do so."""
        call: _Call[RequestT, ResultT] = _Call(request)
        with self._lock:
            self._waiting.append(call)
            call.is_leader = not self._busy
            self._busy = True
        if not call.is_leader:
            try:
                call.wakeup.acquire()
            except BaseException:  # The caller's greenlet was killed.
                self._cancel(call)
                raise
        if call.is_leader:  # A caller is woken either with its result, or promoted to execute the next batch.
            self._run_batch()
        if isinstance(call.result, BaseException):
            raise call.result
        return call.result  # type: ignore[return-value]

    def _run_batch(self) -> None:
        """Execute the oldest waiting calls together. The first of them is the caller's own; the others are woken."""
        with self._lock:
            calls = self._waiting[: self._max_size]
            self._waiting = self._waiting[self._max_size :]
        try:
            results = self._execute([call.request for call in calls])
            for call, result in zip(calls, results, strict=True):
                call.result = result
        except Exception as error:
            for call in calls:
                call.result = error
        except BaseException:
            # The greenlet that was executing the batch was killed. Requeue the other callers' requests, and wake one of
            # those callers to execute them.
            with self._lock:
                self._waiting[:0] = calls[1:]  # They go to the front.
                self._promote_next()
            raise
        with self._lock:
            self._promote_next()
        for call in calls[1:]:
            call.wakeup.release()

    def _promote_next(self) -> None:
        self._busy = bool(self._waiting)
        if self._busy:
            self._waiting[0].is_leader = True
            self._waiting[0].wakeup.release()

    def _cancel(self, call: _Call[RequestT, ResultT]) -> None:
        with self._lock:
            if call in self._waiting:
                self._waiting.remove(call)
                if call.is_leader:
                    self._promote_next()
