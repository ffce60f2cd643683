"""Registration and leader election of the brokers that share a PostgreSQL database.

Only the leader runs periodic maintenance. A stalled leader may resume after another has been elected, so its writes
carry its election term number, and the database rejects them if that term has ended.
"""

import logging
import os
import socket
import time
from collections.abc import Callable
from typing import Any

from fastcore_services.tasks.core.timestamps import now_ms
from fastcore_services.tasks.store.postgres.pool import ConnectionPool

log = logging.getLogger("fastcore.tasks")

BEATS = 4  # Number of heartbeats that a broker sends within the time after which its registration would expire.
CLOCK_TOLERANCE_MS = 1000
"""The stored offset between this host's clock and the database's is corrected once it is off by more than this."""


class Membership:
    """Registers this broker in the shared database, takes part in leader election, and tracks the database's clock."""

    def __init__(self, db: ConnectionPool, lease: int, timer: Callable[[], float]):
        """Initialize the state without accessing the database. Call `join` to register this broker.

        Args:
            lease: Milliseconds after which this broker's registration expires without a heartbeat.
            timer: A monotonic clock, in seconds.
        """
        self._db = db
        self.lease = lease
        self._timer = timer
        self._name = f"{socket.gethostname()}:{os.getpid()}"
        self.id = 0
        self.term: int | None = None
        """The election term number if this broker is the leader, otherwise None."""
        self.brokers = 1
        self.ahead = 0
        """Milliseconds by which the database's clock is ahead of this broker's.

        All heartbeat timeouts use the database's clock, so that a broker with a wrong clock cannot declare live brokers
        or workers dead.
        """
        self._skew = 0
        self._boot_time = 0
        """The last measured offset of the database's clock from the system clock, and this host's boot time, both in
        milliseconds. They are used to detect clock changes.
        """
        self._next_beat = 0
        self._failures = db.failures
        self._renewed = timer()
        """The count of database failures, and the time, at the last heartbeat. See `_was_interrupted`."""

    def at(self, now: int) -> int:
        """Convert `now` (Unix milliseconds) from this broker's clock to the database's clock."""
        return now + self.ahead

    def follow_clock(self) -> None:
        """Measure how far the database's clock is ahead of this host's, and adjust the stored offset (`ahead`)."""
        boot_time = _boot_time()
        before = now_ms()
        [(db_time,)] = self._db.run("SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint")
        # The offset between the database's clock and the local clock lies in this range, because the database read its
        # clock at some point during the query. A single estimate would make a slow query look like a clock change.
        min_offset = db_time - now_ms()
        max_offset = db_time - before
        if not min_offset - CLOCK_TOLERANCE_MS <= self._skew <= max_offset + CLOCK_TOLERANCE_MS:
            # Extend the worker sessions, because their expiry times may be based on the outdated clock offset.
            self._db.run("SELECT fastcore.extend_sessions(%s)", (db_time,))
            change = min_offset - self._skew
            self._skew = min_offset
            self.ahead += change
            log.warning("the database's clock has moved by %+d ms relative to this broker's", change)
        self._boot_time = boot_time

    def follow_clock_if_set(self) -> None:
        """Measure the database's clock offset again if this host's system clock has been changed."""
        if abs(_boot_time() - self._boot_time) > CLOCK_TOLERANCE_MS:
            self.follow_clock()

    def join(self, now: int) -> None:
        """Register this broker in the database and send its first heartbeat.

        Also measures the difference between the database's clock and this broker's.
        """
        self._boot_time = _boot_time()
        before = now_ms()
        [(self.id, db_time)] = self._db.run("SELECT * FROM fastcore.register_broker(%s, %s)", (self._name, self.lease))
        self.ahead = db_time - now
        self._skew = db_time - before
        # A registration that lasts beyond this time was renewed within the last two heartbeat intervals.
        recently = self.at(now) + self.lease - 2 * (self.lease // BEATS)
        if not self._db.run("SELECT 1 FROM fastcore.brokers WHERE id <> %s AND until > %s", (self.id, recently)):
            # No broker was running to receive heartbeats, so give the workers time to reconnect.
            self._extend_sessions(now)
        self.beat(now)

    @property
    def next_beat(self) -> int:
        return 0 if self._was_interrupted() else self._next_beat

    def _was_interrupted(self) -> bool:
        """Return whether this broker may have missed worker heartbeats because of a database outage or a stall.

        That is assumed if a query has failed since the broker's own last heartbeat, or if that heartbeat is older than
        half of its timeout.
        """
        return self._db.failures != self._failures or self._timer() - self._renewed > self.lease / 2000

    def beat(self, now: int) -> None:
        """Send this broker's heartbeat. This also renews its leadership, or makes it the leader if there is none."""
        # Take these two values now, but store them only at the end. The next heartbeat then also notices a database
        # failure or a stall that happens during this one.
        failures = self._db.failures
        began = self._timer()
        self.follow_clock()
        if self._was_interrupted():
            self._extend_sessions(now)
        [(self.term, self.brokers)] = self._db.run(
            "SELECT * FROM fastcore.renew_broker(%s, %s, %s, %s)", (self.id, self._name, self.at(now), self.lease)
        )
        self._next_beat = now + self.lease // BEATS
        self._failures = failures
        self._renewed = began

    def _extend_sessions(self, now: int) -> None:
        self._db.run("SELECT fastcore.extend_sessions(%s)", (self.at(now),))

    def condition(self) -> dict[str, Any]:
        """Return a transaction precondition that holds only while this broker is the leader."""
        return {"broker": self.id, "term": self.term}

    def leave(self) -> None:
        """Deregister this broker and give up its leadership, if any. Workers keep their sessions and job leases."""
        self._db.run(
            "WITH gone AS (DELETE FROM fastcore.brokers WHERE id = %s)"
            " UPDATE fastcore.leader SET until = 0 WHERE broker = %s",
            (self.id, self.id),
        )


def _boot_time() -> int:
    """Return the system time at which the monotonic clock started. It changes only when the system clock is set."""
    return now_ms() - time.monotonic_ns() // 1_000_000
