"""Streams in shared memory."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from fastcore._internal.channels import Channels, ChannelsError
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region
from fastcore.skiplist import SharedSkipList
from fastcore_services.realtime.core.stream_log import PAGE_BYTES, VERSION_BYTES, decode_record
from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.engine.streams import Change, StreamLimits

LOCK_BYTES = 1 << 16
LOCK_SECONDS = 0.1
RECORD_BYTES_MAX = 16 << 10
SWEEP_SECONDS = 60.0


class EmbeddedStreams:
    """Implements `StreamStore` with a cache entry for each record and each page.

    A full cache evicts entries that were written long ago. A stream that has lost a page is deleted when it is read.
    """

    def __init__(self, region: Region, channels: Channels, limits: StreamLimits):
        self._channels = channels
        self._keep_seconds = limits.keep_ms / 1000
        self._cache = SharedCache(
            region, section="streams", capacity=limits.capacity, item_max=RECORD_BYTES_MAX, wait=LOCK_SECONDS
        )
        # Only this table's lock is used, which is released when its owner dies.
        self._lock: SharedSkipList[bytes] = SharedSkipList(region, "streams-lock", LOCK_BYTES, key=bytes)
        self._swept_at = time.monotonic()

    def load(self, keys: Sequence[str]) -> list[bytes | None]:
        return [self._cache.get(key.encode()) for key in keys]

    def commit(self, changes: Sequence[Change]) -> list[bool]:
        with self._locked():
            return [self._commit(change) for change in changes]

    def _commit(self, change: Change) -> bool:
        """Apply a change. The record is written last, so a crash leaves only pages that no record refers to."""
        key = change.key.encode()
        append = change.append
        record = self._cache.get(key) or b""
        if record[:VERSION_BYTES] != change.version:
            return False
        if record and append.starts_epoch:
            self._delete(key, record)
        for number, begin in enumerate(range(0, len(append.pages), PAGE_BYTES), append.first_page):
            self._cache.set(_page_key(key, number), append.pages[begin : begin + PAGE_BYTES])
        if append.state.outcome is not None:  # Until now, it was unknown how long the pages must be kept.
            for number in range(append.state.length // PAGE_BYTES):
                self._cache.touch(_page_key(key, number), self._keep_seconds)
        if not self._cache.set(key, change.record, self._keep_seconds):
            raise EngineError("the memory for streams is locked")
        return True

    def read(self, key: str, first_page: int, count: int) -> tuple[bytes | None, bytes]:
        name = key.encode()
        with self._locked():
            record = self._cache.get(name)
            if record is None:
                return None, b""
            pages = []
            for number in range(first_page, min(first_page + count, _count_pages(record))):
                page = self._cache.get(_page_key(name, number))
                if page is None:
                    self._delete(name, record)  # If the stream's writer is alive, it then sends everything again.
                    return None, b""
                pages.append(page)
            return record, b"".join(pages)

    def _delete(self, key: bytes, record: bytes) -> None:
        self._cache.delete(key)
        for number in range(_count_pages(record)):
            self._cache.delete(_page_key(key, number))

    def notify(self, messages: Sequence[tuple[str, bytes]]) -> None:
        with suppress(ChannelsError, TimeoutError):
            for channel, message in messages:
                self._channels.publish(channel, message)

    def fill(self) -> float:
        """Also free the expired streams from time to time, so that no live one is evicted in their place."""
        if time.monotonic() - self._swept_at >= min(SWEEP_SECONDS, self._keep_seconds):
            self._swept_at = time.monotonic()
            self._cache.expire()
        stats = self._cache.stats()
        return stats.bytes / stats.capacity

    @contextmanager
    def _locked(self) -> Iterator[None]:
        try:
            self._lock.become_writer(timeout=LOCK_SECONDS)
            try:
                yield
            finally:
                self._lock.release_writer()
        except TimeoutError as error:
            raise EngineError(f"the memory for streams is locked: {error}") from None


def _page_key(key: bytes, number: int) -> bytes:
    return b"%d:%b" % (number, key)


def _count_pages(record: bytes) -> int:
    state = decode_record(record, now=0)
    return 0 if state is None else state.length // PAGE_BYTES
