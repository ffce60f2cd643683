"""Calls that come while one is carried out are carried out together by the next: 64 producers cost few transactions."""

import threading
from collections.abc import Callable, Sequence
from typing import Generic, TypeVar

Q = TypeVar("Q")
A = TypeVar("A")


class _Call(Generic[Q, A]):
    __slots__ = ("answer", "asked", "gate", "leads")

    def __init__(self, asked: Q):
        self.asked = asked
        self.answer: A | BaseException | None = None
        self.leads = False
        self.gate = threading.Lock()  # locked while it waits; an Event costs three times as much
        self.gate.acquire()


class Combiner(Generic[Q, A]):
    """`Combiner(carry_out)(asked)` is the answer to one who asked. carry_out gets what at most `most` have asked and
    gives the answers in their order, an exception for whom it is meant; one that it raises is for all of them. Nobody
    waits for others to come: who finds nothing under way goes at once."""

    def __init__(self, carry_out: Callable[[list[Q]], Sequence[A | BaseException]], most: int = 1000):
        self._carry_out, self._most = carry_out, most
        self._lock = threading.Lock()
        self._waiting: list[_Call[Q, A]] = []
        """The first of them leads."""
        self._busy = False

    def __call__(self, asked: Q) -> A:
        call: _Call[Q, A] = _Call(asked)
        with self._lock:
            self._waiting.append(call)
            call.leads, self._busy = not self._busy, True
        if not call.leads:
            try:
                call.gate.acquire()
            except BaseException:  # its greenlet was killed
                self._leave(call)
                raise
        if call.leads:
            self._lead()
        if isinstance(call.answer, BaseException):
            raise call.answer
        return call.answer  # type: ignore[return-value]

    def _lead(self) -> None:
        with self._lock:
            calls, self._waiting = self._waiting[: self._most], self._waiting[self._most :]
        try:
            answers = self._carry_out([call.asked for call in calls])
            for call, answer in zip(calls, answers, strict=True):
                call.answer = answer
        except Exception as problem:
            for call in calls:
                call.answer = problem
        except BaseException:  # its greenlet was killed, and nobody else's: the next carries out theirs
            with self._lock:
                self._waiting[:0] = calls[1:]
                self._hand_on()
            raise
        with self._lock:
            self._hand_on()
        for call in calls[1:]:
            call.gate.release()

    def _hand_on(self) -> None:
        self._busy = bool(self._waiting)
        if self._busy:
            self._waiting[0].leads = True
            self._waiting[0].gate.release()

    def _leave(self, call: _Call[Q, A]) -> None:
        with self._lock:
            if call in self._waiting:
                self._waiting.remove(call)
                if call.leads:
                    self._hand_on()
