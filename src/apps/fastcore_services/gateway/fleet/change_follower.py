"""Copies the store's consumers, revocations and configuration into the gateway's memory."""

import logging

import gevent

from fastcore.shm import Region
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.gateway.auth import caches
from fastcore_services.gateway.auth.verification import ALL_PROVIDERS, tag
from fastcore_services.gateway.fleet.replica import Replica
from fastcore_services.gateway.reload.shared_directory import SharedDirectory
from fastcore_services.gateway.store import changes, consumers, instances, journal, revocations, versions
from fastcore_services.gateway.store.database import Database, Session

log = logging.getLogger("fastcore.gateway")

PAGE = 1000
# The time in which a running gateway notices new tables in its database, and reports that it has lost its store.
NOTICE_SECONDS = 1.0
EMPTIED = "the database has been emptied or replaced"
REMEDY = "restore a backup into it, or stop all gateways and start them again to use it"
LOST_BY_OTHERS = f"{EMPTIED} under another gateway"


class StoreReplacedError(StoreUnavailableError):
    """The database no longer contains the store from which this gateway has its state."""


class StoreLostByOthersError(StoreUnavailableError):
    """This gateway has no state, and another has reported a StoreReplacedError."""


class ChangeFollower:
    """Applies the journal of changes. The caller must hold the `Turn`.

    The replica changes first, then the auth caches forget what depends on it, and then the cursor advances. A worker
    that is killed in between leaves `begin_change` without its end, and the next one clears the caches.
    """

    def __init__(self, database: Database, replica: Replica, directory: SharedDirectory, region: Region):
        self._database = database
        self._replica = replica
        self._directory = directory
        self._region = region

    def catch_up(self) -> None:
        """Apply all changes that the store has committed."""
        cursor, are_caches_current = self._replica.position()
        if not are_caches_current:
            caches.clear(self._region)
        while cursor is not None:
            entries = journal.read(self._database, "changes", cursor)
            if entries is None:
                self.verify_store(self._database)
                log.warning(
                    "store: loading everything again, because this gateway was away for long, or the database has been "
                    "restored or has lost commits"
                )
                break
            for entry in entries:
                self._apply(entry)
                cursor = entry.cursor
            if len(entries) < journal.PAGE:
                return
        self._load()

    def verify_new_store(self) -> None:
        """Call `verify_store` if this gateway has no state yet, and serve no route while another objects to it."""
        if self._has_state():
            return
        if not self._directory.is_loaded:
            gevent.sleep(NOTICE_SECONDS - min(max(self._database.age(), 0), NOTICE_SECONDS))
        is_serving = self._directory.version() is not None
        try:
            self.verify_store(self._database)
        except StoreLostByOthersError:
            if is_serving:
                self._directory.set_version(None)
            raise
        if self._directory.is_loaded and not is_serving:
            self._load()

    def verify_store(self, session: Session) -> None:
        """Raise StoreUnavailableError if the database is not the store from which the gateways have their state.

        Following a database that has been emptied would lock out all consumers, and replace the stored routes with
        those of the config file, which may be open. A gateway without state can learn of that only from the others.
        """
        if self._has_state():
            if journal.counter_value(session, journal.IDENTITY) != self._replica.store_identity():
                raise StoreReplacedError(f"{EMPTIED}; {REMEDY}")
            return
        for instance in instances.list_all(session):
            if instance.report.has_lost_store and not instance.is_silent:
                raise StoreLostByOthersError(
                    f"{LOST_BY_OTHERS}: {instance.name} still serves what it contained; {REMEDY}"
                )

    def _has_state(self) -> bool:
        cursor, _ = self._replica.position()
        return cursor is not None and cursor.number > 0

    def _apply(self, entry: journal.Entry) -> None:
        change = changes.decode(entry)
        self._replica.begin_change()
        self._replica.put_consumers(change.consumers, change.deleted)
        self._replica.put_revocations(change.revocations)
        names = [*change.deleted, *(consumer.name for consumer in change.consumers)]
        tags = [tag("sub", ALL_PROVIDERS, name) for name in names]
        tags += [bytes.fromhex(revocation.mark) for revocation in change.revocations]
        caches.invalidate(self._region, tags)
        if change.version is not None:
            self._directory.set_version(change.version)
        self._replica.end_change(entry.cursor)

    def _load(self) -> None:
        """Make the replica equal to the store. It keeps serving meanwhile, with each consumer either old or new."""
        self._replica.begin_change()
        with self._database.reading() as session:
            cursor = journal.end(session, "changes")
            version = versions.latest(session)
            self._replica.set_store_identity(journal.counter_value(session, journal.IDENTITY))
            self._load_revocations(session)
            self._load_consumers(session)
        caches.clear(self._region)
        self._directory.set_version(version)
        self._replica.end_change(cursor)

    def _load_revocations(self, session: Session) -> None:
        after = ""
        while page := revocations.page(session, after, 10 * PAGE):
            self._replica.put_revocations(page)
            after = page[-1].mark

    def _load_consumers(self, session: Session) -> None:
        after: str | None = ""
        while after is not None:
            page = consumers.search(session, "", after, PAGE)
            last = page[-1].name if len(page) == PAGE else None
            vanished = self._replica.names_between(after, last) - {consumer.name for consumer in page}
            self._replica.put_consumers(page, vanished)
            after = last
