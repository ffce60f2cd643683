"""What this broker has leased to its workers. The rows in the database decide; this spares asking for them."""

import threading
from collections.abc import Iterable

from msgspec import Struct

from fastcore.jobindex import JobIndex
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.postgres.rows import Found

ONE = "all"  # the one queue of an index that needs no others
AGAIN_MS = 1000


class Lease(Struct):
    jid: str
    queue: str
    worker: Worker
    token: int
    claimed: int
    until: int
    linked: bool


class Leases:
    def __init__(self) -> None:
        self._by_jid: dict[str, Lease] = {}
        self._ends = JobIndex()
        self.lock = threading.Lock()
        """Held from before rows are leased to this broker until they are known here: whoever holds it knows all of
        them."""
        self.is_sure = True
        """False: rows may be leased to this broker that it does not know."""
        self.doubtful: set[str] = set()
        """Those whose worker may not have heard of them."""

    def __len__(self) -> int:
        return len(self._by_jid)

    def get(self, jid: str) -> Lease | None:
        return self._by_jid.get(jid)

    def of(self, jids: Iterable[str]) -> dict[str, Lease]:
        """Those that there are now."""
        return {jid: self._by_jid[jid] for jid in jids if jid in self._by_jid}

    def take(self, row: Found, worker: Worker, now: int) -> None:
        job = row.job
        self.give_up(self.get(job.jid))  # an earlier one, whose end is not heard of yet
        self._by_jid[job.jid] = Lease(job.jid, job.queue, worker, row.token, now, 0, job.linked)
        self.extend(job.jid, now + job.reserve * 1000)
        worker.jobs.add(job.jid)

    def extend(self, jid: str, until: int) -> None:
        """It is over then, and not before."""
        self._by_jid[jid].until = until
        self._look_at(jid, until)

    def doubt(self, jid: str, until: int) -> None:
        """It is over then, unless something is heard of it."""
        self.doubtful.add(jid)
        self._look_at(jid, min(self._by_jid[jid].until, until))

    def trust(self, jid: str) -> None:
        """Its worker has it."""
        if jid in self.doubtful:
            self.doubtful.remove(jid)
            self._look_at(jid, self._by_jid[jid].until)

    def _look_at(self, jid: str, when: int) -> None:
        self._ends.discard(jid)
        self._ends.add(jid, ONE, 0, when)

    def give_up(self, lease: Lease | None) -> None:
        """This very one: while the database was asked, its job may have been leased anew."""
        if lease is None or self._by_jid.get(lease.jid) is not lease:
            return
        del self._by_jid[lease.jid]
        self.doubtful.discard(lease.jid)
        self._ends.discard(lease.jid)
        lease.worker.jobs.discard(lease.jid)
        lease.worker.cancelled.discard(lease.jid)

    def next_end(self) -> int | None:
        return self._ends.next_run_at(ONE)

    def overdue(self, now: int, most: int) -> list[str]:
        """Those that are not given up now are overdue again in a moment."""
        jids = [str(place.id) for place in self._ends.claim(ONE, now, most)]
        for jid in jids:
            self._ends.add(jid, ONE, 0, now + AGAIN_MS)
        return jids

    def is_known(self, jid: str, token: int) -> bool:
        lease = self._by_jid.get(jid)
        return lease is not None and lease.token == token

    def known(self) -> dict[str, int]:
        """Their tokens."""
        return {jid: lease.token for jid, lease in self._by_jid.items()}

    def clear(self) -> None:
        for lease in list(self._by_jid.values()):
            self.give_up(lease)
