"""Exchanges revocations with other gateways.

Every worker follows the log in Redis. When it starts, after an outage, and when Redis may have lost records, it
appends the revocations that this machine enforces and Redis lacks. A revocation therefore
survives as long as Redis or any gateway has it.

By default, a worker that finds the earlier revocations neither in a file nor in shared memory refuses credentials until
it has read the log.
"""

import contextlib
import logging
import struct
from operator import attrgetter

import gevent
import gevent.lock

from fastcore_services.common.clients.redis import RedisUnavailableError
from fastcore_services.gateway.auth.authenticator import AuthService
from fastcore_services.gateway.auth.revocation_file import RevocationRecord, not_covered, unexpired
from fastcore_services.gateway.sharing.change_log import PAGE, ChangeLog, Cursor
from fastcore_services.gateway.sharing.outage import Outage

log = logging.getLogger("fastcore.gateway")

POLL_SECONDS = 0.2
SWEEP_SECONDS = 60.0  # Interval at which expired and superseded revocations are removed from Redis.
REFILL_SECONDS = 1.0  # In a new epoch, other gateways get this long to restore the revocations that Redis has lost.
MARK_BYTES_MAX = 64
NOT_LOADED = (
    "credentials are refused until the revocations have been loaded from Redis; to start without Redis, set "
    "`auth.revocations` or `redis.wait_for_revocations: false`"
)
_TIMES = struct.Struct("<dd")


class RevocationExchange:
    """One worker's part in the exchange."""

    def __init__(self, changes: ChangeLog, auth: AuthService, outage: Outage):
        self._changes = changes
        self._auth = auth
        self._outage = outage
        self._cursor = Cursor()
        self._in_redis: set[RevocationRecord] = set()
        self._unsent: list[RevocationRecord] = []
        self._must_compare = True  # Whether Redis may lack revocations that this machine enforces.
        self._swept = 0.0  # The time of the last sweep, on Redis's clock.
        self._sweep_threshold = PAGE  # The size of `_in_redis` above which the next sweep comes early.
        self._epoch_age = 0.0  # The seconds since the log in Redis last began again.
        self._lock = gevent.lock.Semaphore()

    def run(self) -> None:
        while True:
            gevent.sleep(POLL_SECONDS)
            with contextlib.suppress(RedisUnavailableError):
                self.flush()

    def add(self, record: RevocationRecord) -> None:
        """Send `record`, which this machine enforces, with the next exchange."""
        self._unsent.append(record)

    def flush(self) -> None:
        """Send this machine's revocations, and receive those of others. Raises RedisUnavailableError."""
        waits_for_other_flush = self._lock.locked()
        with self._lock:
            unsent = self._unsent
            self._unsent = []
            try:
                # If that other flush has just failed, fail too, so that queued callers do not each wait for a timeout.
                if waits_for_other_flush and self._outage.error:
                    raise RedisUnavailableError(self._outage.error)
                self._exchange(unsent)
                while self._must_compare:
                    self._must_compare = False
                    # Redis may have lost records, so send those that it lacks. With `now=0`, `unexpired` only merges
                    # the records of each item, and drops none.
                    enforced = self._auth.revocations.enforced()
                    missing = not_covered(enforced, unexpired(self._in_redis, now=0))
                    self._exchange(missing)
            except RedisUnavailableError as error:
                self._must_compare = True
                self._outage.report(str(error))
                raise
            # A new log counts as complete only after the other gateways have had time to refill it.
            if self._epoch_age > REFILL_SECONDS:
                self._auth.revocations.mark_loaded()
                if self._auth.revocations.problem == NOT_LOADED:
                    self._auth.revocations.problem = None
            self._outage.report("")

    def _exchange(self, unsent: list[RevocationRecord]) -> None:
        """Append `unsent` to the log in Redis page by page, and apply the revocations that this worker has not read."""
        while True:
            batch = unsent[:PAGE]
            unsent = unsent[PAGE:]
            page = self._changes.exchange(self._cursor, [_encode(record) for record in batch])
            if page.missed:  # Redis may have lost records, so what it holds is no longer known.
                self._in_redis = set()
                self._must_compare = True
            decoded = [_decode(packed) for packed in page.records]
            received = [record for record in decoded if record]
            invalid = len(decoded) - len(received)
            if invalid:
                log.error("revocations: ignored %d invalid records in Redis", invalid)
            self._auth.accept_revocations(received)
            self._in_redis.update(received, batch)
            self._cursor = page.cursor
            self._epoch_age = page.epoch_age
            if not unsent and len(page.records) < PAGE:
                break
        if abs(page.now - self._swept) > SWEEP_SECONDS or len(self._in_redis) > self._sweep_threshold:
            self._sweep(page.now)

    def _sweep(self, now: float) -> None:
        """Remove obsolete records, which would otherwise displace needed ones from the bounded log."""
        self._swept = now
        self._auth.revocations.drop_expired()
        # A record is needed if it is unexpired and outlasts all later revocations of the same item. So visit the
        # newest first, and track until when each item is already revoked.
        covered_until: dict[str, float] = {}
        obsolete = set()
        for record in sorted(self._in_redis, key=attrgetter("at", "until"), reverse=True):
            if record.until > covered_until.get(record.mark, now):
                covered_until[record.mark] = record.until
            else:
                obsolete.add(record)
        if obsolete:
            self._changes.discard([_encode(record) for record in obsolete])
            self._in_redis -= obsolete
        self._sweep_threshold = 2 * len(self._in_redis) + PAGE  # Sweep again early if the log doubles in size.


def _encode(record: RevocationRecord) -> bytes:
    return _TIMES.pack(record.at, record.until) + bytes.fromhex(record.mark)


def _decode(packed: bytes) -> RevocationRecord | None:
    """Parse the result of `_encode`. Return None if the mark or the times are implausible."""
    mark = packed[_TIMES.size :]
    if not 0 < len(mark) <= MARK_BYTES_MAX:
        return None
    at, until = _TIMES.unpack_from(packed)
    if not (0 < at < 2**32 and 0 < until < 2**32):
        return None
    return RevocationRecord(mark.hex(), at, until)
