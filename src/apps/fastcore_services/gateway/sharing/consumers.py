"""Replicates the consumers through a log in Redis that holds the latest version of each record.

Every gateway has all consumers in its own database, so no request waits for Redis. If Redis loses records, each gateway
reads the log again and appends those that it lacks.
"""

import contextlib
import logging
from enum import Enum, auto

import gevent
import gevent.lock
import msgspec

from fastcore_services.common.clients.redis import RedisUnavailableError
from fastcore_services.gateway.consumers.database import decode
from fastcore_services.gateway.consumers.store import POLL_SECONDS, ConsumerStore
from fastcore_services.gateway.sharing.change_log import PAGE, ChangeLog, Cursor
from fastcore_services.gateway.sharing.outage import Outage

log = logging.getLogger("fastcore.gateway")


class _Next(Enum):
    """What must follow an exchange."""

    READ = auto()  # The end of the log has not been reached.
    SEND = auto()  # The end has been reached, but Redis may lack some records.
    STOP = auto()


class ConsumerExchange:
    """One worker's part in the replication. The workers of a gateway share their position in the log."""

    def __init__(self, changes: ChangeLog, store: ConsumerStore, outage: Outage):
        self._changes = changes
        self._store = store
        self._outage = outage
        self._lock = gevent.lock.Semaphore()
        self._was_loaded = False

    def run(self) -> None:
        while True:
            gevent.sleep(POLL_SECONDS)
            with contextlib.suppress(OSError):
                self.flush()

    def flush(self) -> None:
        """Receive the changes of other gateways, and send this one's. Raises OSError."""
        waits_for_other_flush = self._lock.locked()
        with self._lock:
            # If that other flush has just failed, fail too, so that queued callers do not each wait for a timeout.
            if waits_for_other_flush and self._outage.error:
                raise RedisUnavailableError(self._outage.error)
            try:
                # Nothing is sent until the end of the log has been reached, because Redis may have the records already.
                step = _Next.READ
                while step is not _Next.STOP:
                    step = self._exchange(may_send=step is _Next.SEND)
            except OSError as error:
                # A replica that was complete at some time keeps serving keys during the outage.
                self._store.is_loading &= not self._was_loaded
                self._outage.report(str(error))
                raise
            self._store.is_loading = False
            self._outage.report("")

    def _exchange(self, *, may_send: bool) -> _Next:
        """Read one page of the log into the database. With `may_send`, also append records that Redis lacks."""
        old_position, self._was_loaded, unsent = self._store.execute(lambda db: db.replication(PAGE))
        sent = unsent if may_send else []
        cursor = msgspec.msgpack.decode(old_position, type=Cursor) if old_position else Cursor()
        page = self._changes.exchange(cursor, [data.encode() for data in sent])
        new_position = msgspec.msgpack.encode(page.cursor)
        at_end = len(page.records) < PAGE
        if new_position == old_position and self._was_loaded:  # The log has not changed, so there is nothing to merge.
            return _Next.SEND if unsent else _Next.STOP
        received = [data for data in map(_valid, page.records) if data]
        in_redis = received + sent
        obsolete = self._store.execute(
            lambda db: db.merge(old_position, new_position, in_redis, missed=page.missed, at_end=at_end)
        )
        self._store.refresh()
        if obsolete:  # These records in Redis have been superseded by newer versions.
            self._changes.discard([data.encode() for data in obsolete])
        if obsolete is None or not at_end:  # None means that another worker has moved the position.
            return _Next.READ
        # More may be unsent if Redis has lost records, if this call did not send, or if it sent a full page.
        has_more_to_send = page.missed or sent != unsent or len(sent) == PAGE
        return _Next.SEND if has_more_to_send else _Next.STOP


def _valid(packed: bytes) -> str | None:
    """Return a record from Redis as text, or None, with a logged error, if it is malformed."""
    try:
        decode(data := packed.decode())
    except ValueError as error:
        log.error("consumers: ignored an invalid record in Redis: %s", error)
        return None
    return data
