"""This broker among others on the same database: its lease, and who leads.

A broker lives as long as it renews one row, and with it all that its workers hold. The leader does what only one should
do (`duties`). It may be stopped at any moment and go on long after another has been elected: each of its changes says
in which term it was decided, and does nothing when that is over.
"""

import os
import socket
from typing import Any

from fastcore_services.tasks.postgres.connections import Connections

BEATS = 4  # in the time of a lease


class Membership:
    def __init__(self, db: Connections, lease: int):
        """lease: milliseconds after which a broker that is not heard of is dead."""
        self._db, self.lease = db, lease
        self.id = 0
        self.term: int | None = None
        """In which it leads; None: it does not."""
        self.lost: list[int] = []
        """Brokers whose workers may come here, with what they hold."""
        self.brokers = 1
        self.ahead = 0
        """Milliseconds by which the database's clock was ahead when this broker joined. Leases are by that clock: a
        broker whose own is wrong takes nobody for dead."""
        self.next_beat = 0

    def at(self, now: int) -> int:
        """By the clock of leases."""
        return now + self.ahead

    def join(self, now: int) -> None:
        name = f"{socket.gethostname()}:{os.getpid()}"
        [(self.id, there)] = self._db.run("SELECT * FROM fastcore.join(%s, %s)", (name, self.lease))
        self.ahead = there - now

    def beat(self, now: int, queues: list[str]) -> list[str]:
        """queues: its workers fetch from. Answers which of its jobs are cancelled. When it was taken for dead, it is
        another broker from now on."""
        self.next_beat = now + self.lease // BEATS
        [row] = self._db.run(
            "SELECT alive, leads, lost, cancelled, brokers FROM fastcore.beat(%s, %s, %s, %s)",
            (self.id, self.at(now), self.lease, queues),
        )
        alive, self.term, self.lost, cancelled, self.brokers = row
        if not alive:
            self.join(now)
        return list(cancelled)

    def condition(self) -> dict[str, Any]:
        """For `Change.terms`."""
        return {"broker": self.id, "term": self.term}

    def leave(self, now: int) -> None:
        """What its workers hold stays theirs if they come to another broker in time."""
        self._db.run(
            "WITH gone AS (UPDATE fastcore.brokers SET lost = %s WHERE id = %s RETURNING id)"
            " UPDATE fastcore.leader SET until = 0 WHERE broker IN (SELECT id FROM gone) RETURNING term",
            (self.at(now), self.id),
        )
