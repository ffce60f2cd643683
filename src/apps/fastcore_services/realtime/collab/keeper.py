"""The way from greenlets to the documents, which one thread takes care of."""

from collections.abc import Callable, Iterable
from typing import ParamSpec, TypeVar

import gevent
import gevent.event
from gevent.threadpool import ThreadPool

from fastcore_services.realtime.collab.library import Library, Outcome, Written
from fastcore_services.realtime.config_collab import Collab
from fastcore_services.threads import in_thread_of

P = ParamSpec("P")
T = TypeVar("T")


class Keeper:
    """Make it after fork. Calls wait."""

    def __init__(self, settings: Collab, tell: Callable[[str, bytes], None]):
        """tell: called for each room and update once it is kept, before others are."""
        self._tell = tell
        self._thread = ThreadPool(1)
        self._library = self._do(Library, settings)
        last, untold = self._do(self._library.untold)
        for written in untold:
            tell(*written)
        self._do(self._library.told, last)
        self._queue: list[tuple[Written, gevent.event.AsyncResult[None]]] = []
        self._writer: gevent.Greenlet[[], None] | None = None

    def stop(self) -> None:
        """What was handed over before is kept."""
        if self._writer is not None:
            self._writer.join()
        self._do(self._library.close)
        self._thread.kill()

    def missing(self, room: str, state_vector: bytes) -> tuple[bytes, bytes]:
        """As Library.missing."""
        return self._do(self._library.missing, room, state_vector)

    def listing(self, prefix: str, after: str, limit: int) -> list[tuple[str, int, int]]:
        return self._do(self._library.listing, prefix, after, limit)

    def remove(self, room: str) -> None:
        self._do(self._library.remove, room)

    def care(self, used: Iterable[str]) -> None:
        self._do(self._library.care, used)

    def take(self, room: str, update: bytes) -> None:
        """Returns when what is new in it is kept and told. Raises Malformed, Full and Unreadable."""
        kept: gevent.event.AsyncResult[None] = gevent.event.AsyncResult()
        self._queue.append((Written(room, update), kept))
        if self._writer is None or self._writer.ready():
            self._writer = gevent.spawn(self._write)
        kept.get()

    def _write(self) -> None:
        """All that came meanwhile goes to the disk in one piece."""
        while self._queue:
            queue, self._queue = self._queue, []
            outcomes: list[Outcome] | list[Exception]
            try:
                outcomes = self._do(self._library.take, [written for written, _ in queue])
            except Exception as error:
                outcomes = [error] * len(queue)
            for (written, kept), outcome in zip(queue, outcomes, strict=True):
                if isinstance(outcome, Exception):
                    kept.set_exception(outcome)
                    continue
                try:
                    if outcome:
                        self._tell(written.room, outcome)
                except Exception as error:  # Otherwise the rest of the batch would wait for ever.
                    kept.set_exception(error)
                else:
                    kept.set()

    def _do(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        return in_thread_of(self._thread, function, *args, **kwargs)
