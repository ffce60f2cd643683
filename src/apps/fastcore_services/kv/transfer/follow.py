"""Keeps a store equal to a running source until the switch, and decides when it is safe to switch.

A Redis is followed by repeating its commands. They can span shards, and fastcore has no replication stream, so in the
other cases the keys that change are copied.
"""

import contextlib
import time
from collections.abc import Callable
from pathlib import Path

from fastcore._internal.kvtransfer import MARKER
from fastcore.resp import ReplyError
from fastcore_services.kv.transfer.changes import Changes, FastcoreChanges, RedisChanges
from fastcore_services.kv.transfer.client import StoreClient
from fastcore_services.kv.transfer.command_copier import CommandCopier
from fastcore_services.kv.transfer.copier import Copier, SourceUnavailableError, StoreInUseError
from fastcore_services.kv.transfer.existing import find_key
from fastcore_services.kv.transfer.key_copier import KeyCopier
from fastcore_services.kv.transfer.rdb import Phases
from fastcore_services.kv.transfer.source import RedisSource
from fastcore_services.kv.transfer.writer import MARKER_SLOT, TransferError, Writer, parse_marker, read_marker

PAUSE_MS = 600_000
"""How long the store keeps expiry paused without hearing from the importer, and so how long a run can be resumed."""
POLL_SECONDS = 0.2
QUIET_SECONDS = 1.0
REPORT_SECONDS = 5.0
CAUGHT_UP = "caught up; to switch, stop everything that writes to the source"
SAFE = "safe to switch if the writers are stopped: press Ctrl-C or send SIGTERM, and only then start the application"


class Follower:
    """One run of `fastcore kv import --follow`. `report` receives lines for the user.

    Args:
        source_id: Identifies the import, so that a later run can resume it.
    """

    def __init__(
        self,
        source: RedisSource,
        store: StoreClient,
        source_id: str,
        directory: Path,
        phases: Phases,
        report: Callable[[str], None],
    ) -> None:
        self._source = source
        self._directory = directory
        self._phases = phases
        self._report = report
        self.pauses_expiry = not source.is_fastcore and not store.is_sharded
        self._writer = Writer(store, source_id, PAUSE_MS if self.pauses_expiry else 0)
        if self._writer.is_taken or (not self._writer.is_resumed and find_key(store)):
            with_shards = " on every node, and delete any leaderless keys" if store.is_sharded else ""
            raise TransferError(f"--follow requires an empty store; empty it with FLUSHALL{with_shards}")
        self.has_written = self._writer.is_resumed
        """Whether the store may have keys of the source, once `run` has ended."""
        self.caught_up_at = 0.0
        """The Unix time before which the store has all writes of the source, or 0."""
        self._must_empty_store = False
        self._state = ""
        self._reported_at = 0.0
        self._quiet_at = -float("inf")
        """The monotonic time at which it was last safe to switch."""
        self._stopped_at = float("inf")
        """The monotonic time at which `stop` was called, or infinity before that."""
        self._drained_at = float("inf")
        """When the store first caught up with the source after `stop`, or infinity before that."""

    @property
    def can_resume(self) -> bool:
        """Whether a second run may continue the import, once `run` has failed."""
        # Unless it repeats commands from a stored position, a second run begins by emptying the store.
        must_empty_store = self._must_empty_store or not self.pauses_expiry
        return not (self._writer.was_safe and must_empty_store)

    def stop(self) -> None:
        """Make `run` finish once the store has all writes. This is for a signal handler, and may raise."""
        if not self.caught_up_at or self._stopped_at < time.monotonic():
            raise KeyboardInterrupt
        self._stopped_at = time.monotonic()

    def run(self) -> bool:
        """Follow the source until `stop`. Raises OSError and RespError.

        Return True if the source has confirmed that the store has all writes. False means that the source has stopped
        responding while it was safe to switch.
        """
        store = self._writer.store
        # An empty commit may pause key expiry in the store, which must happen before the source takes its snapshot.
        self._writer.commit()
        copier = self._create_copier()
        # Wait long for the store, because a large one is slow to restart. The source's writes keep being received
        # meanwhile, whereas giving up would interrupt the replication.
        store.retry_seconds = PAUSE_MS / 1000
        store.on_retry = lambda: self._wait_for_store(copier)
        try:
            with contextlib.closing(copier):
                is_confirmed = self._follow(copier)
        except BaseException as error:
            self._must_empty_store = isinstance(error, StoreInUseError)
            if not copier.has_written:  # The store is still empty, so try once to remove the marker and resume expiry.
                store.retry_seconds = 0
                with contextlib.suppress(OSError, ReplyError):
                    self._writer.finish()
            raise
        finally:
            self.has_written = copier.has_written
        self._writer.finish()
        return is_confirmed

    def _create_copier(self) -> Copier:
        if self.pauses_expiry:
            return CommandCopier(self._source, self._writer, self._directory, self._phases, self._show)
        if self._source.is_fastcore:
            changes: Changes = FastcoreChanges(self._source, self._directory)
        else:
            changes = RedisChanges(self._source, self._directory, self._phases)
        return KeyCopier(changes, self._writer, self._directory, self._phases, self._show)

    def _wait_for_store(self, copier: Copier) -> None:
        self._show("waiting for the store")
        if not self.pauses_expiry:  # The pause could be renewed only in the store.
            copier.keep_alive()

    def _follow(self, copier: Copier) -> bool:
        while True:
            try:
                if self._catch_up(copier):
                    return True
            except SourceUnavailableError as error:
                if self._wait_for_source(copier, str(error)):
                    return False

    def _catch_up(self, copier: Copier) -> bool:
        """Copy the changes that the source has made until now, and return whether to finish."""
        began = time.monotonic()
        began_unix = time.time()
        copier.catch_up()
        self.caught_up_at = began_unix
        is_quiet = began >= copier.written_at + QUIET_SECONDS
        if is_quiet:
            self._quiet_at = began
        # After `stop`, one round drains the changes. A write that arrives later proves that a client is still active.
        if copier.written_at > self._drained_at:
            raise TransferError("it is not safe to switch, because clients still write to the source")
        if began > self._stopped_at:
            self._drained_at = min(self._drained_at, time.monotonic())
            if is_quiet:
                return True
        if is_quiet:
            self._announce_safe()
        else:
            self._show(CAUGHT_UP)
        copier.idle(until=began + POLL_SECONDS)
        return False

    def _announce_safe(self) -> None:
        # The record comes first, because the user may switch at once, and this process may be killed at any time.
        self._writer.record_safe()
        self._show(SAFE)

    def _wait_for_source(self, copier: Copier, problem: str) -> bool:
        """Report that the source is unavailable, and return whether to finish without it."""
        was_safe = self._quiet_at > copier.written_at and not copier.has_backlog
        is_stopped = self._stopped_at < time.monotonic()
        if is_stopped and not self._source.responds():
            if was_safe:
                return True
            raise TransferError("the source does not respond, and the store may lack its last writes")
        if is_stopped:
            problem += "; press Ctrl-C again to give up"
        elif was_safe:
            problem += "; if you have stopped it, press Ctrl-C to accept the copy as it is"
        self._show(problem)
        time.sleep(POLL_SECONDS)
        return False

    def _show(self, state: str, details: str = "") -> None:
        """Report `state` if it is new. One with `details` is repeated every REPORT_SECONDS."""
        is_update_due = details and time.monotonic() > self._reported_at + REPORT_SECONDS
        if state != self._state or is_update_due:
            self._report(state + details)
            self._state = state
            self._reported_at = time.monotonic()


def accept(store: StoreClient) -> str:
    """End an unfinished import without its source, and let keys expire again. Return what the store may lack."""
    marker = read_marker(store)
    # The marker goes first, because that stops an importer that is still running from pausing expiry again.
    store.execute(MARKER_SLOT, "DEL", MARKER)
    if not store.is_sharded:  # Expiry is never paused in a sharded cluster.
        store.execute(0, "PAUSEEXPIRY", 0)
    if marker is None:
        return ""
    if parse_marker(marker).position:
        return "the store may lack the source's last writes"
    return "the import had not loaded all keys, so any key may be missing from the store"
