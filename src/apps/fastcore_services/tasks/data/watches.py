"""The jobs that connections watch with the WATCH command.

A watched job costs nothing until the store reports its id in `JobStore.ended`. Its status is then looked up once.
"""

from collections.abc import Iterable
from itertools import islice

from msgspec import Raw

from fastcore_services.tasks.core.job import to_json
from fastcore_services.tasks.data import protocol
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.store.interface import JobStore, RejectedError

CONNECTION_JOBS_MAX = 100_000
BROKER_JOBS_MAX = 1_000_000
LOOKUPS_MAX = 200  # Maximum number of status lookups for one reply.
REPLY_BYTES = 1 << 20  # A reply ends with the status that makes it larger than this.


class Watch:
    """The jobs that one connection watches."""

    def __init__(self, client: ClientConnection, now: int):
        self.client = client
        self.audited_at = now
        self.jobs: dict[str, str] = {}
        """Maps each job id to the id of the job or workflow that it waits for, or to itself."""
        self.changed: dict[str, None] = {}
        """The jobs whose status must be looked up, in order."""


class Watches:
    """The watched jobs of all connections."""

    def __init__(self) -> None:
        self._by_client: dict[ClientConnection, Watch] = {}
        self._by_id: dict[str, set[tuple[Watch, str]]] = {}
        """Maps an id that the store may report to the watched jobs that it affects."""
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def add(self, client: ClientConnection, jids: list[str], now: int) -> Watch:
        """Watch more jobs. Raises RejectedError, and adds none, if that would exceed a limit."""
        watch = self._by_client.setdefault(client, Watch(client, now))
        new = [jid for jid in dict.fromkeys(jids) if jid not in watch.jobs]
        if len(watch.jobs) + len(new) > CONNECTION_JOBS_MAX or self._count + len(new) > BROKER_JOBS_MAX:
            raise RejectedError(
                "FULL",
                f"too many watched jobs: the limits are {CONNECTION_JOBS_MAX} per connection and {BROKER_JOBS_MAX} per "
                "broker",
            )
        for jid in new:
            self._link(watch, jid, parent=jid)  # The job is not known to wait for another one yet.
        watch.changed |= dict.fromkeys(jids)  # Have all of them looked up, because they may have ended already.
        return watch

    def remove(self, client: ClientConnection, jids: Iterable[str]) -> None:
        watch = self._by_client.get(client)
        if watch is not None:
            for jid in jids:
                if jid in watch.jobs:
                    self._unlink(watch, jid)

    def disconnect(self, client: ClientConnection) -> None:
        watch = self._by_client.get(client)
        if watch is not None:
            self.remove(client, list(watch.jobs))
            del self._by_client[client]

    def notify(self, id: str) -> set[ClientConnection]:
        """Record that the job or workflow `id` has ended, and return the connections that this concerns."""
        affected = self._by_id.get(id, ())
        for watch, jid in affected:
            watch.changed[jid] = None
        return {watch.client for watch, _ in affected}

    def collect(self, watch: Watch, store: JobStore, now: int, audited: Iterable[str] = ()) -> bytes | None:
        """Look up changed jobs, and stop watching those that have ended. Return the reply, or None if it must wait.

        The jobs in `audited` are looked up too, in case the store did not report their end.
        """
        # `watch.changed` is an ordered set of the jobs that must be looked up.
        unreported = {jid for jid in audited if jid not in watch.changed}
        watch.changed |= dict.fromkeys(unreported)
        ended: dict[str, Raw] = {}
        size = 0
        jids = list(islice(watch.changed, LOOKUPS_MAX))
        for jid in jids:  # A lookup can yield. Clear the marks first, so that an end during it sets them again.
            del watch.changed[jid]
        try:
            statuses = zip(jids, store.track_many(jids, now), strict=True)
            for looked_up, (jid, status) in enumerate(statuses, 1):
                if jid not in watch.jobs:  # The connection has closed.
                    return None
                if status.is_final:
                    ended[jid] = Raw(to_json(status))
                    size += len(ended[jid])
                    if size > REPLY_BYTES:
                        watch.changed |= dict.fromkeys(jids[looked_up:])  # The next reply continues with these.
                        break
                    continue
                # A job that is not enqueued yet can also end through the job or workflow that it waits for.
                parent = status.waits_for or jid
                if parent != watch.jobs[jid]:
                    self._unlink(watch, jid)
                    self._link(watch, jid, parent)
                    watch.changed[jid] = None  # The parent may have ended before it was linked.
        except BaseException:  # Restore the marks, so that the next call looks these jobs up.
            watch.changed |= dict.fromkeys(jids)
            raise
        self.remove(watch.client, ended)
        if not unreported.isdisjoint(ended):  # The cause of one unreported end probably affects other jobs too.
            watch.changed |= dict.fromkeys(watch.jobs)
        return protocol.bulk(to_json(ended)) if ended or watch.changed else None

    def _link(self, watch: Watch, jid: str, parent: str) -> None:
        watch.jobs[jid] = parent
        self._count += 1
        for id in {jid, parent}:
            self._by_id.setdefault(id, set()).add((watch, jid))

    def _unlink(self, watch: Watch, jid: str) -> None:
        watch.changed.pop(jid, None)
        self._count -= 1
        for id in {jid, watch.jobs.pop(jid)}:
            self._by_id[id].remove((watch, jid))
            if not self._by_id[id]:
                del self._by_id[id]
