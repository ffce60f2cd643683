"""Delivers the usage of a gateway that stops: to the store, else to a file for the next start, else to the log."""

import logging
from collections.abc import Callable
from pathlib import Path

import gevent
import gevent.pool

from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.gateway.fleet.backlog import (
    Backlog,
    append_batches,
    find_files,
    log_units,
    remove_file,
    save_file,
)
from fastcore_services.gateway.fleet.change_follower import ChangeFollower
from fastcore_services.gateway.fleet.replica import Replica
from fastcore_services.gateway.store.database import Database

log = logging.getLogger("fastcore.gateway")

# The worker may be killed at any time, so it does not wait long for the store before it turns to a file or the log.
SAVE_AFTER_SECONDS = 0.05
LOG_AFTER_SECONDS = 0.5
RETRY_SECONDS = 0.25
# The gateway keeps trying for this long even if it has a file, because it may never start again on this disk.
STOP_SECONDS = 10.0


class LastUsage:
    """One worker's deliveries. They do not need the `Turn`, which a round may hold until the database times out."""

    def __init__(self, database: Database, replica: Replica, changes: ChangeFollower):
        self._database = database
        self._replica = replica
        self._changes = changes
        self._deliveries = gevent.pool.Group()
        self._unusable_files: set[Path] = set()

    def deliver(self, set_aside: Callable[[], list[Backlog]], *, is_store_away: bool) -> None:
        """Start to deliver what `set_aside` returns, in the background."""
        self._deliveries.spawn(self._deliver, set_aside, is_store_away)

    def finish(self) -> None:
        """Wait up to STOP_SECONDS for the store to accept all deliveries."""
        self._deliveries.join(STOP_SECONDS)
        if self._deliveries:
            log.warning("store: this worker stops with unsent usage; if the gateway keeps running, it will send that")

    def send_saved(self) -> None:
        """Send and delete the files that other runs have left. Raises StoreUnavailableError."""
        for file, backlogs in find_files(self._store_identity(), self._unusable_files):
            self._send(backlogs)
            log.info("store: sent the usage that a gateway had saved in %s during an outage", file)
            remove_file(file)

    def _deliver(self, set_aside: Callable[[], list[Backlog]], is_store_away: bool) -> None:
        backlogs = set_aside()
        if not backlogs:
            return
        sender = background.spawn(self._keep_sending, backlogs)
        sender.join(0 if is_store_away else SAVE_AFTER_SECONDS)
        if sender.successful():
            return
        file: Path | None = None
        try:
            file = in_thread(save_file, self._store_identity(), backlogs)
            remedy = f"the next gateway that runs here will send {file}"
        except OSError as error:
            remedy = f"it cannot be saved in the state directory ({error}), so its units follow"

        sender.join(0 if is_store_away else LOG_AFTER_SECONDS)
        if not sender.successful():
            log.warning("store: waiting to send the last usage; in case that fails, %s", remedy)
            for backlog in () if file else backlogs:
                log_units(backlog)
            sender.get()
            log.info("store: sent the last usage after all, from %s", ", ".join(each.writer for each in backlogs))
        if file:
            remove_file(file)

    def _keep_sending(self, backlogs: list[Backlog]) -> None:
        while True:
            try:
                self._changes.verify_store(self._database)
                self._send(backlogs)
            except StoreUnavailableError:
                gevent.sleep(RETRY_SECONDS)
            else:
                return

    def _send(self, backlogs: list[Backlog]) -> None:
        for backlog in backlogs:
            append_batches(self._database, backlog.writer, backlog.batches_after)

    def _store_identity(self) -> int:
        return self._replica.store_identity() or 0
