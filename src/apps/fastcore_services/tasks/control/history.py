"""How queues were: what the charts show. It is kept in memory, and begins anew with the broker."""

import time
from array import array
from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import Any

import gevent
from msgspec import Struct

from fastcore.metrics import HistogramValue
from fastcore_services.common.runtime import background
from fastcore_services.tasks.autoscaling import Demand
from fastcore_services.tasks.store.interface import JobStore, QueueFigures, StoreFailed

QUEUES_MAX = 100  # that are remembered one by one; a day of one takes some 100 KB
BUSY = 0.02  # the part of its time that the broker may spend with looking: the more queues, the more rarely
NONE = float("nan")  # null in JSON


class Figures(Struct):
    """In this order they lie in a row."""

    ready: Any
    delayed: Any
    """And held back by a limit."""
    leased: Any
    pushed: Any
    done: Any
    failed: Any
    """A second, these three."""
    oldest: Any
    """Seconds that the first due job has waited."""
    wait: Any
    service: Any
    """Seconds that 19 of 20 jobs waited at most, and ran."""


ADDED = 6  # so many of them are sums when it is about all queues; of the others the greatest counts


class Seen(Struct, gc=False):
    """One queue at a time."""

    told: QueueFigures
    waits: HistogramValue
    runs: HistogramValue


class Span:
    """The newest `length` rows, one each `step` milliseconds."""

    def __init__(self, step: int, length: int):
        self.step = step
        self.times: deque[int] = deque(maxlen=length)
        self.all: deque[array[float]] = deque(maxlen=length)
        self.queues: dict[str, deque[array[float]]] = {}
        """Of one that came later there are fewer rows: they are the newest."""
        self._seen: dict[str, Seen] = {}
        self._at = 0

    def look(self, now: int, found: dict[str, Seen]) -> None:
        if now // self.step == self._at // self.step:
            return
        since, self._at = self._at, now
        rows = {name: _row(self._seen.get(name), seen, now, now - since) for name, seen in found.items()}
        self._seen.update(found)
        if not 0 < since < now:  # the first look, or the clock was set back
            return
        self.times.append(now)
        self.all.append(_together(list(rows.values())))
        for name in self.queues.keys() - rows.keys():
            del self.queues[name]
        for name, row in rows.items():
            if name in self.queues or len(self.queues) < QUEUES_MAX:
                self.queues.setdefault(name, deque(maxlen=self.times.maxlen)).append(row)


def _row(before: Seen | None, seen: Seen, now: int, passed: int) -> "array[float]":
    old, new = QueueFigures(name="") if before is None else before.told, seen.told
    waits = seen.waits if before is None else seen.waits.since(before.waits)
    runs = seen.runs if before is None else seen.runs.since(before.runs)
    figures = Figures(
        ready=new.ready,
        delayed=new.delayed + new.held_back,
        leased=new.leased,
        pushed=(new.pushed - old.pushed) * 1000 / passed,
        done=(new.done - old.done) * 1000 / passed,
        failed=(new.failed - old.failed) * 1000 / passed,
        oldest=0 if new.oldest is None else max(0, now - new.oldest) / 1000,
        wait=waits.quantile(0.95) if waits.count else NONE,
        service=runs.quantile(0.95) if runs.count else NONE,
    )
    return array("f", [getattr(figures, name) for name in figures.__struct_fields__])


def _together(rows: "list[array[float]]") -> "array[float]":
    columns = list(zip(*rows, strict=True)) or [()] * len(Figures.__struct_fields__)
    greatest = [max((value for value in column if value == value), default=NONE) for column in columns[ADDED:]]
    return array("f", [sum(column) for column in columns[:ADDED]] + greatest)


class History:
    def __init__(self, store: JobStore, demand: Demand, lock: "AbstractContextManager[Any]", clock: Callable[[], int]):
        """demand: is shown the queues as well."""
        self._store, self._demand, self._lock, self._clock = store, demand, lock, clock
        self.spans = {"5m": Span(1000, 300), "1h": Span(10_000, 360), "24h": Span(300_000, 288)}
        self._greenlet: Any = None

    def start(self) -> None:
        self._greenlet = background.spawn(self._look_forever)

    def stop(self) -> None:
        if self._greenlet is not None:
            self._greenlet.kill()

    def _look_forever(self) -> None:
        while True:
            before = time.monotonic()
            with suppress(StoreFailed):  # /readyz says so, and a database comes back
                self.look()
            took = time.monotonic() - before
            gevent.sleep(max(1 - self._clock() % 1000 / 1000, took / BUSY))

    def look(self) -> None:
        with self._lock:
            now = self._clock()
            counts, queues = self._store.figures, self._store.queues(now)
        found = {
            queue.name: Seen(queue, counts.waits[queue.name].value, counts.runs[queue.name].value) for queue in queues
        }
        self._demand.look(now, queues)
        for span in self.spans.values():
            span.look(now, found)
