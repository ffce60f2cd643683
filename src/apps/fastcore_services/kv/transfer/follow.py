"""Keeps a store equal to a running Redis until the switch: loads its snapshot, and then applies its writes in order.

Each batch of writes commits together with its end in the replication stream, so a later run continues exactly there.
The store's own expiry is paused meanwhile. The source sends a DEL for each key that expires, and it may have extended a
TTL that would end here before that write arrives.
"""

import contextlib
import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from fastcore._internal.kvtransfer import MARKER
from fastcore.resp import ReplyError, pack
from fastcore_services.common.runtime.progress import readable_bytes
from fastcore_services.kv.transfer.existing import find_key
from fastcore_services.kv.transfer.manifest import Progress
from fastcore_services.kv.transfer.rdb import Phases, RdbImport
from fastcore_services.kv.transfer.replica import Feed, Replica
from fastcore_services.kv.transfer.source import RedisSource
from fastcore_services.kv.transfer.writer import TransferError, Writer, create_request_reader, join_requests

PAUSE_MS = 600_000
"""How long the store keeps expiry paused without hearing from the importer, and so how long a run can be resumed."""
RENEW_SECONDS = 10.0
POLL_SECONDS = 0.2
QUIET_SECONDS = 1.0
REPORT_SECONDS = 5.0
BACKGROUND_COMMANDS = frozenset((b"DEL", b"UNLINK", b"HDEL", b"PUBLISH", b"SELECT"))
"""Expiry and Sentinel cause these without any writer."""
CAUGHT_UP = "caught up; to switch, stop everything that writes to the source"
SAFE = "safe to switch if the writers are stopped: the store has all writes; press Ctrl-C or send SIGTERM to finish"


class Stream:
    """Turns a replication stream into requests for the store. `offset` and `db` describe the end of those returned."""

    def __init__(self, offset: int, db: int) -> None:
        self.offset = offset
        self.db = db
        self._offset = offset
        self._db = db
        """Unlike `offset` and `db`, `_offset` and `_db` include the commands of an unfinished transaction."""
        self.written_at = time.monotonic()
        """When the last write of a client was parsed."""
        self._reader = create_request_reader()
        self._pending: list[bytes] = []
        self._is_in_transaction = False

    def parse(self, data: bytes) -> list[bytes]:
        """Return the requests that `data` completes, without MULTI and EXEC. A transaction is returned whole."""
        requests = list[bytes]()
        now = time.monotonic()
        for words in self._reader.feed(data):
            request = pack(*words)
            name = words[0].upper()
            self._offset += len(request)
            if name in (b"MULTI", b"EXEC"):
                self._is_in_transaction = name == b"MULTI"
            elif name not in (b"PING", b"REPLCONF"):  # These two only maintain the replication link.
                self._pending += _translate(name, words) or [request]  # Most commands need no translation.
                if name == b"SELECT":
                    self._db = int(words[1])
                if name not in BACKGROUND_COMMANDS:
                    self.written_at = now
            if not self._is_in_transaction:  # The public `offset` and `db` advance only past whole transactions.
                requests += self._pending
                self._pending.clear()
                self.offset = self._offset
                self.db = self._db
        return requests


def _translate(name: bytes, words: list[bytes]) -> list[bytes] | None:
    """Rewrite a command of newer Redis versions as commands that the store knows. Return None if none is needed.

    Conditions are simply dropped, because the source replicates a conditional write only if it has succeeded.
    """
    if name == b"SET" and len(words) > 4:  # The options follow SET, the key and the value.
        for at in range(3, len(words) - 1):
            if words[at].upper() in (b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"):
                return [pack(*words[:at], *words[at + 2 :])]  # Drop the condition and its argument.
    elif name == b"DELEX":
        return [pack("DEL", words[1])]
    elif name == b"MSETEX":
        end = 2 + 2 * int(words[1])  # The number of keys is followed by that many pairs, and then by the options.
        options = [word for word in words[end:] if word.upper() not in (b"NX", b"XX")]
        return [pack("SET", *words[at : at + 2], *options) for at in range(2, end, 2)]
    return None


class Follower:
    """One run of `fastcore kv import --follow`. `report` receives lines for the user."""

    def __init__(
        self, source: RedisSource, writer: Writer, directory: Path, phases: Phases, report: Callable[[str], None]
    ) -> None:
        self._source = source
        self._writer = writer
        self._phases = phases
        self._report = report
        if writer.is_taken or (not writer.is_resumed and find_key(writer.store)):
            raise TransferError("--follow requires an empty store; empty it with FLUSHALL")
        # The replica requests the byte after `offset`. Without a stored position, the default therefore makes it send
        # `PSYNC ? -1`, which asks for a snapshot.
        replication_id, offset, db = (writer.position or "? -2 0").split()
        self._feed = Feed(directory, replication_id, int(offset))
        self._stream = Stream(int(offset), int(db))
        self._replica = Replica(source, directory, self._feed, phases)
        self._has_written = writer.is_resumed
        self._is_loading = False
        self._state = ""
        self._reported_at = 0.0
        self._stopped_at = float("inf")
        """The monotonic time at which `stop` was called, or infinity before that."""
        self._drained_at = float("inf")
        """When the store first caught up with the source after `stop`, or infinity before that."""

    def stop(self) -> None:
        """Make `run` finish once the store has all writes. This is for a signal handler, and may raise."""
        if self._is_loading or self._replica.problem or self._stopped_at < time.monotonic():
            raise KeyboardInterrupt
        self._stopped_at = time.monotonic()

    def run(self) -> None:
        """Follow the source until `stop`. Raises OSError and RespError."""
        # An empty commit pauses key expiry in the store, which must happen before the source takes its snapshot.
        self._writer.commit()
        # Wait long for the store, because a large one is slow to restart. The source's writes keep being received
        # meanwhile, whereas giving up would interrupt the replication.
        self._writer.store.retry_seconds = PAUSE_MS / 1000
        self._writer.store.on_retry = lambda: self._show("waiting for the store")
        self._replica.start()
        try:
            while not self._catch_up():
                pass
        except BaseException:
            if not self._has_written:  # The store is still empty, so try once to remove the marker and resume expiry.
                self._writer.store.retry_seconds = 0
                with contextlib.suppress(OSError, ReplyError):
                    self._writer.finish()
            raise
        finally:
            self._replica.closed.set()
            self._replica.join(timeout=1)
            self._feed.close()
            self._replica.feed.close()
        self._writer.finish()

    def _catch_up(self) -> bool:
        """Apply the writes that the source has made until now, and return whether to finish."""
        began = time.monotonic()
        feed = self._feed
        source_offset = self._source.read_offset(feed.replication_id)
        while True:
            problem = self._apply()
            # If the source's offset is unknown, there is nothing to wait for. That case is reported after the loop.
            if not problem and self._stream.offset >= (source_offset or 0):
                break
            if problem or feed is not self._feed:  # The offsets may now belong to another stream.
                self._show(problem)
                return False
            if time.monotonic() > began + QUIET_SECONDS:
                lag = readable_bytes(max(feed.end, source_offset or 0) - self._stream.offset)
                self._show("behind", f": {time.monotonic() - began:.0f} s, {lag} of writes to apply")
        if feed is not self._feed:
            return False
        if source_offset is None:
            self._show("waiting for the source to report its position")
            return False
        is_quiet = began >= self._stream.written_at + QUIET_SECONDS
        # After `stop`, one round drains the stream. A write that arrives later proves that a client is still active.
        if self._stream.written_at > self._drained_at:
            raise TransferError("it is not safe to switch, because clients still write to the source")
        if began > self._stopped_at:
            self._drained_at = min(self._drained_at, time.monotonic())
            if is_quiet:
                return True
        self._show(SAFE if is_quiet else CAUGHT_UP)
        # Keep applying writes until it is time to ask the source for its offset again.
        while time.monotonic() < began + POLL_SECONDS:
            self._apply()
        return False

    def _show(self, state: str, details: str = "") -> None:
        """Report `state` if it is new. One with `details` is repeated every REPORT_SECONDS."""
        if not state:
            return
        is_update_due = details and time.monotonic() > self._reported_at + REPORT_SECONDS
        if state != self._state or is_update_due:
            self._report(state + details)
            self._state = state
            self._reported_at = time.monotonic()

    def _apply(self) -> str:
        """Apply what has arrived, or wait briefly for that. Return why nothing can arrive, if there is a reason."""
        if self._replica.error:
            raise TransferError(f"cannot replicate the source: {self._replica.error}")
        # Read `problem` before `feed`. The replica's thread installs a new feed before it clears the problem, so an
        # empty problem is never returned together with an outdated feed.
        problem = self._replica.problem
        if self._replica.feed is not self._feed:  # The source has sent a new snapshot.
            self._feed.close()
            self._feed = self._replica.feed
            self._load_snapshot()
        select = pack("SELECT", self._stream.db)
        requests = self._stream.parse(self._feed.read(self._writer.batch_bytes, POLL_SECONDS / 2))
        if requests:
            # Delete the marker first, because a SWAPDB among the requests would move it to another database. The commit
            # writes it again.
            self._writer.commit(join_requests([pack("DEL", MARKER), select, *requests]), self._get_position())
        self._renew_pause()
        return problem

    def _get_position(self) -> str:
        return f"{self._feed.replication_id} {self._stream.offset} {self._stream.db}"

    def _renew_pause(self) -> None:
        if time.monotonic() > self._writer.committed_at + RENEW_SECONDS:
            self._writer.commit(position=self._writer.position and self._get_position())

    @contextlib.contextmanager
    def _show_phase(self, name: str) -> Iterator[Progress]:
        def advance(done: int, total: int) -> None:
            progress(done, total)
            self._renew_pause()

        with self._phases(name) as progress:
            yield advance

    def _load_snapshot(self) -> None:
        """Load the feed's snapshot into the store, replacing any earlier keys, and start the stream at its end."""
        snapshot = self._feed.snapshot
        self._is_loading = True
        assert snapshot
        self._writer.commit(position="")  # A run that is interrupted from here on must load a snapshot again.
        files = {"the source's snapshot": snapshot}
        transfer = RdbImport(files, self._writer, self._show_phase, databases={}, existing="replace")
        if self._has_written:
            if not transfer.contents.keys and find_key(self._writer.store):
                raise TransferError("the source has lost all its keys, so the store may have the only copy")
            self._report("the source cannot continue where it left off; replacing the store's keys")
            self._writer.commit(join_requests([pack("FLUSHALL"), pack("FUNCTION", "FLUSH")]))
        self._has_written = True
        transfer.write()
        # If the source is itself a replica, its stream does not start with SELECT. The RDB's auxiliary field
        # `repl-stream-db` then gives the selected database. In the pattern, 0xFA starts such a field, 0x0E is the
        # length of its name, and 0xC0 announces a one-byte integer.
        snapshot.seek(0)
        db_field = re.search(rb"\xfa\x0erepl-stream-db\xc0(.)", snapshot.read(512), re.DOTALL)
        snapshot.close()
        db = ord(db_field[1]) if db_field else 0
        self._stream = Stream(self._feed.start, db)
        self._writer.commit(position=self._get_position())
        self._is_loading = False
        self._show(f"loaded {transfer.summarize()}; applying the source's writes")
