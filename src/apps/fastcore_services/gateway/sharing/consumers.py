"""Replicates the consumers through a log in Redis that holds the latest version of each record.

Every gateway has all consumers in its own database, so no request waits for Redis. If Redis loses records, each gateway
reads the log again and appends those that it lacks.
"""

import contextlib
import logging

import gevent
import gevent.lock
import msgspec

from fastcore_services.common.clients.redis import RedisUnavailableError
from fastcore_services.gateway.consumers.database import decode
from fastcore_services.gateway.consumers.store import POLL_SECONDS, ConsumerStore
from fastcore_services.gateway.sharing.change_log import PAGE, ChangeLog, Cursor
from fastcore_services.gateway.sharing.outage import Outage

log = logging.getLogger("fastcore.gateway")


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
        was_waiting = self._lock.locked()
        with self._lock:
            if was_waiting and self._outage.error:  # Callers must not queue up for one timeout each.
                raise RedisUnavailableError(self._outage.error)
            try:
                # Nothing is sent until the end of the log has been reached, because Redis may have the records already.
                at_end: bool | None = False
                while (at_end := self._exchange(may_send=bool(at_end))) is not None:
                    pass
            except OSError as error:
                self._store.is_loading &= not self._was_loaded
                self._outage.report(str(error))
                raise
            self._store.is_loading = False
            self._outage.report("")

    def _exchange(self, *, may_send: bool) -> bool | None:
        """Exchange one page. Return None if nothing is left to do, or else whether the end of the log was reached."""
        old, self._was_loaded, unsent = self._store.execute(lambda db: db.replication(PAGE))
        sent = unsent if may_send else []
        cursor = msgspec.msgpack.decode(old, type=Cursor) if old else Cursor()
        page = self._changes.exchange(cursor, [data.encode() for data in sent])
        new = msgspec.msgpack.encode(page.cursor)
        at_end = len(page.records) < PAGE
        if new == old and self._was_loaded:
            return True if unsent else None
        found = list(filter(None, map(_valid, page.records))) + sent
        obsolete = self._store.execute(lambda db: db.merge(old, new, found, missed=page.missed, at_end=at_end))
        self._store.refresh()
        if obsolete:
            self._changes.discard([data.encode() for data in obsolete])
        if obsolete is None or not at_end:
            return False
        has_more_to_send = page.missed or sent != unsent or len(sent) == PAGE
        return True if has_more_to_send else None


def _valid(packed: bytes) -> str | None:
    try:
        decode(data := packed.decode())
    except ValueError as error:
        log.error("consumers: ignored an invalid record in Redis: %s", error)
        return None
    return data
