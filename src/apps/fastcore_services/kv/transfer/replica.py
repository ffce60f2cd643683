"""Receives the snapshot and the later writes of a Redis, as its replica (PSYNC), and keeps them on disk.

Redis disconnects a replica that reads too slowly, so a thread does nothing but read.
"""

import contextlib
import os
import tempfile
import threading
import time
from pathlib import Path
from typing import IO

from fastcore.resp import ReplyError, pack
from fastcore_services.kv.transfer.client import Connection
from fastcore_services.kv.transfer.rdb import Phases
from fastcore_services.kv.transfer.source import (
    CHUNK_BYTES,
    RedisSource,
    announce_options,
    estimate_size,
    read_line,
    receive_snapshot,
)

ACK_SECONDS = 0.25
SILENCE_SECONDS = 60.0
"""Time without data after which the link counts as lost. An idle Redis sends a PING every ten seconds."""
SNAPSHOT_RETRY_SECONDS = 5.0
"""Each attempt makes the source fork."""
DOWNLOADING = "waiting for the source's snapshot"
TEMPORARY_ERRORS = ("NOMASTERLINK", "MASTERDOWN", "BUSY", "TRYAGAIN", "ERR max number", "ERR BGSAVE")


class Feed:
    """The writes that follow `offset` in a replication stream, and the snapshot at `offset` unless the store has it."""

    def __init__(self, directory: Path, replication_id: str, offset: int, snapshot: IO[bytes] | None = None) -> None:
        self.replication_id = replication_id
        self.snapshot = snapshot
        self.start = offset
        self.end = offset
        self._spool = tempfile.TemporaryFile(dir=directory)  # noqa: SIM115
        self._read_at = 0
        self._arrived = threading.Condition()

    def append(self, data: bytes) -> None:
        with self._arrived:
            self._spool.write(data)
            self._spool.flush()
            self.end += len(data)
            self._arrived.notify()

    def read(self, size: int, timeout: float) -> bytes:
        """Return up to `size` bytes, or none if none arrive within `timeout` seconds."""
        with self._arrived:
            # The file is emptied once it has been read, so a write position above 0 means that there is unread data.
            self._arrived.wait_for(lambda: self._spool.tell() > 0, timeout)
            data = os.pread(self._spool.fileno(), size, self._read_at)
            self._read_at += len(data)
            if data and self._read_at == self._spool.tell():
                # Everything has been read, so empty the file, which would otherwise grow without bound.
                self._spool.seek(0)
                self._spool.truncate(0)
                self._read_at = 0
        return data

    def close(self) -> None:
        self._spool.close()
        if self.snapshot:
            self.snapshot.close()


class Replica(threading.Thread):
    """Extends `feed`, also after a lost link. If the source cannot continue the stream, `feed` becomes a new one."""

    def __init__(self, source: RedisSource, directory: Path, feed: Feed, phases: Phases) -> None:
        super().__init__(daemon=True)
        self._source = source
        self._directory = directory
        self._phases = phases
        self.feed = feed
        self.problem = "waiting for the source"
        """Why no writes are being received, or "" while they are."""
        self.error: Exception | None = None
        """What has stopped the thread."""
        self.closed = threading.Event()

    def run(self) -> None:
        """Replicate the source until `closed` is set. Reconnect after a temporary error, and stop at any other."""
        while not self.error and not self.closed.is_set():
            try:
                with self._source.connect(self._source.address) as server:
                    self._synchronize(server)
                    self._receive_writes(server)
            except Exception as error:
                if not isinstance(error, ConnectionError) and not str(error).startswith(TEMPORARY_ERRORS):
                    self.error = error
                # Wait longer after a failed download, because each attempt makes the source fork.
                delay = SNAPSHOT_RETRY_SECONDS if self.problem == DOWNLOADING else ACK_SECONDS
                self.problem = f"reconnecting to the source: {error}"
                self.closed.wait(delay)

    def _synchronize(self, server: Connection) -> None:
        """Send PSYNC, and either continue the replication stream or download a snapshot and start a new one."""
        estimate = estimate_size(server)
        # Without `listening-port`, Sentinel cannot reach this replica, so it never promotes it.
        announce_options(server, ("capa", "psync2"))
        server.send(pack("PSYNC", self.feed.replication_id, self.feed.end + 1))
        match read_line(server).decode(errors="replace").split():
            case ["+CONTINUE", *new_id]:  # The reply may include a new replication ID, as after a failover.
                self.feed.replication_id = "".join(new_id) or self.feed.replication_id
            case ["+FULLRESYNC", replication_id, offset]:
                self.problem = DOWNLOADING
                with contextlib.ExitStack() as stack, self._phases("download") as progress:
                    snapshot = stack.enter_context(tempfile.TemporaryFile(dir=self._directory))
                    receive_snapshot(server, snapshot, estimate, progress)
                    self.feed = Feed(self._directory, replication_id, int(offset), snapshot)
                    stack.pop_all()  # The feed now owns the file.
            case reply:
                raise ReplyError(f"the reply to PSYNC is {' '.join(reply)[:80]!r}")
        self.problem = ""

    def _receive_writes(self, server: Connection) -> None:
        """Append the replication stream to the feed until `closed` is set. Raises ConnectionError after a silence."""
        heard_at = time.monotonic()
        acknowledged_at = 0.0
        while not self.closed.is_set():
            now = time.monotonic()
            if now >= acknowledged_at + ACK_SECONDS:
                # The offset 0 keeps the link alive, but never counts for WAIT or qualifies for FAILOVER.
                server.send(pack("REPLCONF", "ACK", 0))
                acknowledged_at = now
            if server.has_input(ACK_SECONDS):
                self.feed.append(server.receive(CHUNK_BYTES))
                heard_at = now
            elif now > heard_at + SILENCE_SECONDS:
                raise ConnectionError(f"it has sent nothing for {SILENCE_SECONDS:.0f} s")
