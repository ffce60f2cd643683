"""Reads the replication stream of a Redis as requests for the store."""

import re
import time
from pathlib import Path
from typing import IO

from fastcore.resp import pack
from fastcore_services.kv.transfer.rdb import Phases
from fastcore_services.kv.transfer.replica import Feed, Replica
from fastcore_services.kv.transfer.source import RedisSource
from fastcore_services.kv.transfer.writer import TransferError, create_request_reader

NO_POSITION = "? -2 0"
"""A position from which no stream can continue. The replica requests the byte after the offset, so this one makes it
send `PSYNC ? -1`, which asks for a snapshot."""
BACKGROUND_COMMANDS = frozenset((b"DEL", b"UNLINK", b"HDEL", b"PUBLISH", b"SELECT"))
"""Expiry and Sentinel cause these without any writer."""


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


class StreamReader:
    """Replicates `source` from `position`, which has the form "REPLICATION_ID OFFSET DATABASE", until `close`."""

    def __init__(self, source: RedisSource, directory: Path, phases: Phases, position: str) -> None:
        replication_id, offset, db = position.split()
        self.feed = Feed(directory, replication_id, int(offset))
        self.stream = Stream(int(offset), int(db))
        self._replica = Replica(source, directory, self.feed, phases)
        self._replica.start()

    @property
    def position(self) -> str:
        """The end of the requests that `read` has returned."""
        return f"{self.feed.replication_id} {self.stream.offset} {self.stream.db}"

    def find_problem(self) -> str:
        """Return why no writes are being received, or "". Raises TransferError if that is permanent.

        Call this before `take_snapshot`. The replica's thread installs a new feed before it clears the problem, so an
        empty problem is then never combined with an outdated feed.
        """
        if self._replica.error:
            raise TransferError(f"cannot replicate the source: {self._replica.error}")
        return self._replica.problem

    def take_snapshot(self) -> IO[bytes] | None:
        """Return the snapshot if the source has sent a new one. `read` then continues with the writes after it."""
        if self._replica.feed is self.feed:
            return None
        self.feed.close()
        self.feed = self._replica.feed
        snapshot = self.feed.snapshot
        assert snapshot
        self.stream = Stream(self.feed.start, _read_selected_database(snapshot))
        return snapshot

    def read(self, size: int, timeout: float) -> list[bytes]:
        """Return the requests that the next `size` bytes complete. Wait at most `timeout` seconds for any bytes."""
        return self.stream.parse(self.feed.read(size, timeout))

    def close(self) -> None:
        self._replica.closed.set()
        self._replica.join(timeout=1)
        self.feed.close()
        self._replica.feed.close()


def _read_selected_database(snapshot: IO[bytes]) -> int:
    """Return the database of the first writes after `snapshot`.

    If the source is itself a replica, its stream does not start with SELECT. The RDB's auxiliary field `repl-stream-db`
    then gives the database.
    """
    snapshot.seek(0)
    # 0xFA starts an auxiliary field, 0x0E is the length of its name, and 0xC0 announces a one-byte integer.
    field = re.search(rb"\xfa\x0erepl-stream-db\xc0(.)", snapshot.read(512), re.DOTALL)
    return ord(field[1]) if field else 0
