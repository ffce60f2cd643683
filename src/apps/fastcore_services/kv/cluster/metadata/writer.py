"""Writes the cluster metadata to group 0, on the node that leads that group.

All pending commands are batched into one compare-and-set: `SET cluster NEW IFEQ OLD`. If it fails or its outcome is
unknown, the commands are applied again to the latest metadata. This is safe because they are idempotent.
"""

from collections.abc import Callable
from typing import NamedTuple

from fastcore_services.kv.cluster.host import Host
from fastcore_services.kv.cluster.metadata import state
from fastcore_services.kv.cluster.metadata.commands import Command, CommandRejectedError, apply
from fastcore_services.kv.cluster.metadata.state import META

KEY = b"cluster"
PENDING_MAX = 1000
REQUEST_TIMEOUT = 5.0
"""Seconds until a queued metadata change is dropped. By then its sender has timed out or tried another leader."""

ResultCallback = Callable[[int, str], None]
"""Receives the resulting metadata epoch, and the reason if the command was rejected. Epoch 0 means that the outcome is
unknown.
"""


class _PendingCommand(NamedTuple):
    command: Command | None
    callback: ResultCallback
    until: float


class MetadataWriter:
    """Queues metadata commands and writes them in batches, one batch at a time."""

    def __init__(self, host: Host):
        self._host = host
        self._pending: list[_PendingCommand] = []
        self._busy = False

    @property
    def is_idle(self) -> bool:
        return not self._pending and not self._busy

    def submit(self, command: Command | None, callback: ResultCallback, now: float) -> None:
        """Queue a change to the cluster metadata, and call `callback` with the result.

        If `command` is None, nothing changes and `callback` receives the metadata's current epoch (version number).
        """
        if len(self._pending) >= PENDING_MAX:
            # The epoch 0 tells the caller that the command has no result.
            callback(0, "too many metadata changes are pending; try again later")
            return
        self._pending.append(_PendingCommand(command, callback, now + REQUEST_TIMEOUT))
        self._write()

    def tick(self, now: float) -> None:
        """Try to write the queued metadata commands, and drop those that have timed out. Call this periodically."""
        expired = [pending for pending in self._pending if pending.until <= now]
        self._pending = [pending for pending in self._pending if pending.until > now]
        for pending in expired:
            pending.callback(0, "")
        self._write()

    def initialize(self, first: state.Cluster) -> None:
        """Store the first version of the metadata, unless one exists."""
        if not self._busy:
            self._busy = True
            self._host.call(META, (b"SET", KEY, state.encode(first), b"NX"), lambda _: self._mark_idle())

    def _mark_idle(self) -> None:
        self._busy = False

    def _write(self) -> None:
        """Apply all pending commands to the metadata, and commit the result with one Raft request at a time."""
        old = self._host.metadata
        if self._busy or not self._pending or old is None:
            return
        before = state.decode(old)
        cluster = before
        results: list[tuple[ResultCallback, str]] = []
        for pending in self._pending:
            rejection = ""
            try:
                cluster = apply(cluster, pending.command) if pending.command else cluster
            except CommandRejectedError as error:
                rejection = str(error)
            results.append((pending.callback, rejection))
        written = self._pending
        self._pending = []
        # The commands were evaluated against the local copy of the metadata, which may be stale. Before reporting their
        # results, verify that this copy is current: with a compare-and-set if the commands modified it, or otherwise by
        # reading the stored value through Raft and comparing the two.
        command: tuple[bytes, ...] = (b"GET", KEY)
        expected = b"$%d\r\n%b\r\n" % (len(old), old)
        if cluster is not before:
            command = (b"SET", KEY, state.encode(cluster), b"IFEQ", old)
            expected = b"+OK\r\n"

        def done(reply: bytes) -> None:
            self._busy = False
            if reply != expected:
                # The request failed, or the local copy of the metadata was stale. Requeue the commands for the next
                # `tick`, which gives the local copy time to catch up.
                self._pending = written + self._pending
                return
            for callback, rejection in results:
                callback(cluster.epoch, rejection)
            self._write()

        self._busy = True
        self._host.call(META, command, done)
