"""Follows a Redis as its replica does: repeats its writes in order, in a store without shards.

The store keeps its position in the replication stream, so a later run continues exactly there. A position is stored
only after the replies to all writes before it have been checked. Without those replies, a write may have failed, so the
store is loaded again.

The store's own expiry is paused meanwhile. The source sends a DEL for each key that expires, and it may have extended a
TTL that would end here before that write arrives.
"""

import re
import time
from contextlib import suppress
from pathlib import Path

from fastcore._internal.kvtransfer import MARKER
from fastcore.resp import ReplyError, pack
from fastcore_services.common.runtime.progress import readable_bytes
from fastcore_services.kv.transfer.copier import (
    BEHIND_SECONDS,
    INTERRUPTED,
    Copier,
    Show,
    SourceUnavailableError,
    StoreInUseError,
)
from fastcore_services.kv.transfer.rdb import Phases
from fastcore_services.kv.transfer.source import RedisSource, read_offset
from fastcore_services.kv.transfer.stream import NO_POSITION, StreamReader
from fastcore_services.kv.transfer.writer import TransferError, Writer, join_requests

RENEW_SECONDS = 10.0
READ_SECONDS = 0.1
FLUSH_REQUEST = re.compile(rb"\*\d+\r\n\$\d+\r\nFLUSH(ALL|DB)\r\n", re.IGNORECASE)


class CommandCopier(Copier):
    """Copies the commands of a Redis. `writer` must pause expiry."""

    def __init__(self, source: RedisSource, writer: Writer, directory: Path, phases: Phases, show: Show) -> None:
        super().__init__(writer, phases, show)
        self._source = source
        self._directory = directory
        self._reader = StreamReader(source, directory, phases, writer.position or NO_POSITION)

    @property
    def written_at(self) -> float:
        return self._reader.stream.written_at

    @property
    def has_backlog(self) -> bool:
        return self._writer.position in ("", NO_POSITION)

    def catch_up(self) -> None:
        while not self._reach_source():
            pass

    def idle(self, until: float) -> None:
        while time.monotonic() < until:
            self._apply()

    def keep_alive(self) -> None:
        if time.monotonic() > self._writer.committed_at + RENEW_SECONDS:
            self._writer.commit()  # This renews the pause of expiry.

    def close(self) -> None:
        self._reader.close()

    def _reach_source(self) -> bool:
        """Apply the stream up to the source's current offset. Return False if another stream has begun meanwhile."""
        began = time.monotonic()
        feed = self._reader.feed
        source_offset = self._read_source_offset()
        while True:
            self._apply()
            if self._reader.feed is not feed:
                return False
            if source_offset is None:
                raise SourceUnavailableError("waiting for the source to report its position")
            if self._reader.stream.offset >= source_offset:
                return True
            lag_seconds = time.monotonic() - began
            if lag_seconds > BEHIND_SECONDS:
                lag = readable_bytes(max(feed.end, source_offset) - self._reader.stream.offset)
                self._show("behind", f": {lag_seconds:.0f} s, {lag} of writes to apply")

    def _read_source_offset(self) -> int | None:
        with suppress(OSError, ReplyError), self._source.connect(self._source.address) as server:
            return read_offset(server, self._reader.feed.replication_id)
        return None

    def _apply(self) -> None:
        """Apply what has arrived, or wait briefly for that. Raises SourceUnavailableError if nothing more can."""
        problem = self._reader.find_problem()
        if snapshot := self._reader.take_snapshot():
            with snapshot:
                self._load(snapshot, INTERRUPTED)
            self._writer.commit(position=self._reader.position)
            self._reader.stream.written_at = time.monotonic()
            return
        select = pack("SELECT", self._reader.stream.db)
        requests = self._reader.read(self._writer.batch_bytes, READ_SECONDS)
        if requests:
            self._commit([select, *requests])
        elif not self.has_backlog:
            self._writer.position = self._reader.position  # The next commit stores it.
        self.keep_alive()
        if problem and not requests:
            raise SourceUnavailableError(problem)

    def _commit(self, requests: list[bytes]) -> None:
        """Run `requests` exactly once, and then store the position of their end."""
        if self._writer.was_safe and any(map(FLUSH_REQUEST.match, requests)):
            raise StoreInUseError("the source was flushed")
        # Delete the marker first, because a SWAPDB among the requests would move it to another database. The commit
        # writes it again.
        batch = join_requests([pack("DEL", MARKER), *requests])
        try:
            has_succeeded = self._writer.commit(batch, NO_POSITION)
        except TransferError:
            # The store may have refused the whole transaction. The next run must not try the same writes again.
            self._writer.commit(position=NO_POSITION)
            raise
        if has_succeeded:
            self._writer.commit(position=self._reader.position)
            return
        self._show("the store's reply was lost, so a write may have failed", "")
        self._reader.close()
        self._reader = StreamReader(self._source, self._directory, self._phases, NO_POSITION)
