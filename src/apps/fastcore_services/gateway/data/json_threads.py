"""Runs long JSON transforms in threads, so that the worker keeps serving its other clients."""

from collections.abc import Callable

from gevent.threadpool import ThreadPool

from fastcore_services.common.runtime.threads import in_thread_of

SMALL_BYTES_MAX = 64 << 10


class JsonThreads:
    """Runs JSON transforms in the background. Small and large documents each have their own thread, so that a small
    document never waits behind a large one.

    Using only two threads also limits memory, because a parsed document can be thirty times larger than its text.
    """

    def __init__(self) -> None:
        self._small = ThreadPool(1)
        self._large = ThreadPool(1)

    def run(self, transform: Callable[[bytes], bytes], document: bytes) -> bytes:
        """Return `transform(document)`, computed on a thread. Other greenlets keep running meanwhile."""
        pool = self._small if len(document) <= SMALL_BYTES_MAX else self._large
        return in_thread_of(pool, transform, document)
