"""This broker's membership among the brokers of a database, and leader election.

Only the leader runs the periodic tasks in the `maintenance` module. It may stall at any moment and resume long
after another was elected, so its changes name its term and fail if that term is over.
"""

import logging
import os
import socket
import time
from collections.abc import Callable
from typing import Any

from fastcore_services.tasks.store.postgres.pool import ConnectionPool

log = logging.getLogger("fastcore.tasks")

BEATS = 4  # Renewals per lease.
CLOCK_TOLERANCE_MS = 1000
"""Smaller changes of the difference between this host's clock and the database's are ignored."""


class Membership:
    """This broker's registration, leadership term and clock offset."""

    def __init__(self, db: ConnectionPool, lease: int, timer: Callable[[], float]):
        """`lease` is how many milliseconds a membership lasts without renewal. `timer` is monotonic, in seconds."""
        self._db, self.lease, self._timer = db, lease, timer
        self._name = f"{socket.gethostname()}:{os.getpid()}"
        self.id = 0
        self.term: int | None = None
        """The term in which this broker leads, or None."""
        self.brokers = 1
        self.ahead = 0
        """Milliseconds by which the database's clock is ahead of this broker's. Memberships and workers expire by the
        database's clock, so that a broker with a wrong clock does not expire them."""
        self._skew = self._boot_time = 0
        """As last measured with the system clock: how far the database is ahead, and the result of `_boot_time`."""
        self._next_beat = 0
        self._failures, self._renewed = db.failures, timer()

    def at(self, now: int) -> int:
        """Convert a time to the database's clock."""
        return now + self.ahead

    def follow_clock(self) -> None:
        """Correct `ahead` if a clock has been set or has drifted."""
        boot_time, before = _boot_time(), _system_time()
        [(db_time,)] = self._db.run("SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint")
        # A slow reply widens the range, so it is not mistaken for a change.
        minimum, maximum = db_time - _system_time(), db_time - before
        if not minimum - CLOCK_TOLERANCE_MS <= self._skew <= maximum + CLOCK_TOLERANCE_MS:
            # Session expiry times may have been written with the wrong offset.
            self._db.run("SELECT fastcore.extend_sessions(%s)", (db_time,))
            change, self._skew = minimum - self._skew, minimum
            self.ahead += change
            log.warning("the database's clock has moved by %+d ms relative to this broker's", change)
        self._boot_time = boot_time

    def follow_clock_if_set(self) -> None:
        """Call `follow_clock` if this host's clock has been set. Otherwise this sends no query."""
        if abs(_boot_time() - self._boot_time) > CLOCK_TOLERANCE_MS:
            self.follow_clock()

    def join(self, now: int) -> None:
        """Register this broker, measure its clock offset, and send the first heartbeat."""
        self._boot_time, before = _boot_time(), _system_time()
        [(self.id, db_time)] = self._db.run("SELECT * FROM fastcore.join(%s, %s)", (self._name, self.lease))
        self.ahead, self._skew = db_time - now, db_time - before
        recently = self.at(now) + self.lease - 2 * (self.lease // BEATS)
        if not self._db.run("SELECT 1 FROM fastcore.brokers WHERE id <> %s AND until > %s", (self.id, recently)):
            self._extend_sessions(now)  # No broker was there to receive heartbeats.
        self.beat(now)

    @property
    def next_beat(self) -> int:
        return 0 if self._was_interrupted() else self._next_beat

    def _was_interrupted(self) -> bool:
        """Return whether the database failed, or it or this process stalled, since the last renewal."""
        return self._db.failures != self._failures or self._timer() - self._renewed > self.lease / 2000

    def beat(self, now: int) -> None:
        """Renew the membership, and the leadership if this broker has it or it is vacant."""
        failures, began = self._db.failures, self._timer()
        self.follow_clock()
        if self._was_interrupted():
            self._extend_sessions(now)
        [(self.term, self.brokers)] = self._db.run(
            "SELECT * FROM fastcore.beat(%s, %s, %s, %s)", (self.id, self._name, self.at(now), self.lease)
        )
        self._next_beat, self._failures, self._renewed = now + self.lease // BEATS, failures, began

    def _extend_sessions(self, now: int) -> None:
        self._db.run("SELECT fastcore.extend_sessions(%s)", (self.at(now),))

    def condition(self) -> dict[str, Any]:
        """Return an entry for `Change.terms`."""
        return {"broker": self.id, "term": self.term}

    def leave(self) -> None:
        """End the membership and the leadership. Workers' sessions and leases are not affected."""
        self._db.run(
            "WITH gone AS (DELETE FROM fastcore.brokers WHERE id = %s)"
            " UPDATE fastcore.leader SET until = 0 WHERE broker = %s",
            (self.id, self.id),
        )


def _system_time() -> int:
    return time.time_ns() // 1_000_000


def _boot_time() -> int:
    """Return the system time at which the monotonic clock started. It changes only when the system clock is set."""
    return _system_time() - time.monotonic_ns() // 1_000_000
