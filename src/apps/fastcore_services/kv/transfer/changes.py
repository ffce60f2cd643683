"""Learns which keys of a source have changed, and downloads their current values.

A key is downloaded after its change was reported, and any later change is reported again. So once no change is left,
the last download of each key has its final value, whatever the commands were and in whichever order keys are read.
"""

import contextlib
import tempfile
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO

from fastcore.resp import ReplyError, pack
from fastcore_services.kv.transfer.client import Connection
from fastcore_services.kv.transfer.copier import INTERRUPTED, SourceUnavailableError
from fastcore_services.kv.transfer.existing import Key
from fastcore_services.kv.transfer.rdb import Phases
from fastcore_services.kv.transfer.replica import TEMPORARY_ERRORS
from fastcore_services.kv.transfer.source import CHUNK_BYTES, RedisSource, read_offset, write_all_keys
from fastcore_services.kv.transfer.stream import NO_POSITION, StreamReader
from fastcore_services.kv.transfer.writer import TransferError, create_request_reader

UNLISTED = "any key of the source may have changed, as after a flush"
POLL_SECONDS = 0.2
READ_SECONDS = 0.1
KEYLESS_COMMANDS = frozenset((b"SELECT", b"PUBLISH", b"SPUBLISH", b"FUNCTION", b"SCRIPT"))
"""The commands of a replication stream that change no key."""
SCRIPT_COMMANDS = frozenset((b"EVAL", b"EVALSHA"))
"""Before version 7, Redis may replicate these instead of their effects. They can change keys that they do not name."""


class Changes(ABC):
    """The changes of a source that have not been copied yet. The methods raise SourceUnavailableError and OSError."""

    def __init__(self, source: RedisSource, directory: Path) -> None:
        self._source = source
        self._directory = directory
        self._addresses = deque(source.nodes)
        self._server: Connection | None = None
        self.keys = set[Key]()
        self.gap = ""
        """Why `keys` may lack some changes, so that all keys must be copied. It is empty otherwise."""
        self.written_at = time.monotonic()
        """When the last write of a client was noticed."""

    @property
    def is_empty(self) -> bool:
        return not self.keys and not self.gap

    @abstractmethod
    def collect(self) -> None:
        """Add all changes that the source has made before this call to `keys`, or set `gap`."""

    @abstractmethod
    def keep_alive(self) -> None:
        """Keep the source from discarding changes while `collect` is not called. This raises nothing."""

    def download_all(self, phases: Phases) -> IO[bytes]:
        """Return an RDB file with all keys, which the caller must close. Changes after it are collected."""
        with contextlib.ExitStack() as stack, self.connected() as server, phases("download") as progress:
            file = stack.enter_context(tempfile.TemporaryFile(dir=self._directory))
            write_all_keys(server, file, progress)
            stack.pop_all()
        return file

    @contextlib.contextmanager
    def connected(self) -> Iterator[Connection]:
        """Yield the connection that `collect` has checked. Another one could lead to a server with other keys."""
        if not self._server:
            raise SourceUnavailableError("reconnecting to the source")
        with self._translate_errors():
            yield self._server

    def close(self) -> None:
        self._disconnect()

    def _connect(self) -> None:
        """Open a connection, unless there is one."""
        if self._server:
            return
        with self._translate_errors():
            self._server = self._source.open_connection(self._addresses[0])
            with contextlib.suppress(ReplyError):  # The command exists since Redis 7.2.
                self._server.execute("CLIENT", "NO-TOUCH", "ON")  # The copy must not affect what the source evicts.

    def _disconnect(self) -> None:
        if self._server:
            self._server.close()
        self._server = None

    @contextlib.contextmanager
    def _translate_errors(self) -> Iterator[None]:
        """Disconnect after an error of the source, which may have left unread replies, and try another node next."""
        try:
            yield
        except (ConnectionError, ReplyError) as error:
            self._disconnect()
            self._addresses.rotate(-1)
            if isinstance(error, ReplyError) and not str(error).startswith(TEMPORARY_ERRORS):
                raise TransferError(f"cannot read the source: {error}") from None
            raise SourceUnavailableError(f"reconnecting to the source: {error}") from None


class FastcoreChanges(Changes):
    """The changes of a standalone node or a replicated cluster. Any node lists them, but only for one connection."""

    def __init__(self, source: RedisSource, directory: Path) -> None:
        super().__init__(source, directory)
        self._listed_for: Connection | None = None
        self._fetched_at = 0.0

    def collect(self) -> None:
        self._connect()
        self._fetch()

    def keep_alive(self) -> None:
        if time.monotonic() > self._fetched_at + POLL_SECONDS:
            with contextlib.suppress(SourceUnavailableError, TransferError):  # The next `collect` meets the problem.
                self._fetch()

    def _fetch(self) -> None:
        self._fetched_at = time.monotonic()
        with self.connected() as server:
            server.send(pack("BACKUP", "CHANGES"))
            changes = server.read_reply()
            if isinstance(changes, ReplyError):
                self._raise_refusal(changes)
        if changes is None:
            reason = UNLISTED if server is self._listed_for else INTERRUPTED
            self.gap = self.gap or reason
            self.written_at = self._fetched_at
            self._listed_for = server
            return
        for db, name, is_by_command in changes:
            self.keys.add((db, name))
            if is_by_command:
                self.written_at = self._fetched_at

    @staticmethod
    def _raise_refusal(error: ReplyError) -> None:
        message = str(error)
        if message.startswith(("TRYAGAIN", "BUSY")):  # The node keeps listing the changes, so stay connected.
            raise SourceUnavailableError(f"waiting for the source: {message}")
        if "unknown subcommand" in message.lower():
            raise ReplyError("its version of fastcore cannot be followed; upgrade it first")
        raise error


class RedisChanges(Changes):
    """The changes in database 0 of a Redis, which are the keys that the commands of its replication stream name.

    The keys that a command only reads, and those of other databases, are listed too, which only costs a download.
    """

    def __init__(self, source: RedisSource, directory: Path, phases: Phases) -> None:
        super().__init__(source, directory)
        self._reader = StreamReader(source, directory, phases, NO_POSITION)
        self._replication_id = ""
        self._snapshot: IO[bytes] | None = None
        self._commands: list[list[bytes]] = []
        """The commands that have been read from the stream, and whose keys are not in `keys` yet."""
        self._key_positions: dict[bytes, slice | None] = {}

    @property
    def is_empty(self) -> bool:
        return super().is_empty and not self._commands

    def collect(self) -> None:
        self._read(timeout=0)
        self._connect()
        with self.connected() as server:
            source_offset = read_offset(server, self._replication_id)
        if source_offset is None:
            self._disconnect()  # The address may lead to another server by now.
            raise SourceUnavailableError("waiting for the source to report its position")
        self._list_keys()
        while not self._snapshot and self._reader.stream.offset < source_offset:
            self._read(READ_SECONDS)
            self._list_keys()

    def keep_alive(self) -> None:
        """Do nothing, because the replica's thread keeps receiving the stream."""

    def download_all(self, phases: Phases) -> IO[bytes]:
        snapshot = self._snapshot
        self._snapshot = None
        return snapshot or super().download_all(phases)

    def close(self) -> None:
        super().close()
        self._reader.close()

    def _read(self, timeout: float) -> None:
        """Read the next commands of the stream, or notice that it has been interrupted."""
        problem = self._reader.find_problem()
        self._snapshot = self._reader.take_snapshot() or self._snapshot
        # After a restart or a failover, the stream may continue although the source has lost a write that was only
        # downloaded. The replication ID changes then.
        has_new_id = self._replication_id and self._replication_id != self._reader.feed.replication_id
        if self._snapshot or has_new_id:
            self.gap = INTERRUPTED
            self._replication_id = self._reader.feed.replication_id
        # The writes after a snapshot must stay in the stream until that has been loaded.
        if not self._snapshot and not self._commands:
            requests = b"".join(self._reader.read(CHUNK_BYTES, timeout))
            commands = create_request_reader().feed(requests)
            self._commands = [words for words in commands if words[0].upper() not in KEYLESS_COMMANDS]
            self.written_at = max(self.written_at, self._reader.stream.written_at)
        if problem:
            raise SourceUnavailableError(problem)

    def _list_keys(self) -> None:
        """Add the keys of `_commands` to `keys`. The source is asked where they are, because it knows all commands."""
        irregular = []
        with self.connected() as server:
            for words in self._commands:
                name = words[0].upper()
                if name not in self._key_positions:
                    self._key_positions[name] = _fetch_key_positions(server, name)
                if positions := self._key_positions[name]:
                    self._add(words[positions])
                else:
                    irregular.append(words)
            server.send(b"".join(pack("COMMAND", "GETKEYS", *words) for words in irregular))
            for words, names in zip(irregular, server.read_replies(len(irregular)), strict=True):
                if isinstance(names, ReplyError) and not str(names).startswith("ERR"):
                    raise names
                # A write that has no keys, such as FLUSHALL or SWAPDB, may have changed any.
                if not isinstance(names, list) or not names or words[0].upper() in SCRIPT_COMMANDS:
                    self.gap = self.gap or UNLISTED
                else:
                    self._add(names)
        self._commands = []

    def _add(self, names: Iterable[bytes]) -> None:
        self.keys.update((0, name) for name in names)


def _fetch_key_positions(server: Connection, name: bytes) -> slice | None:
    """Return which words of the command `name` are keys, or None if that depends on its arguments."""
    [description] = server.execute("COMMAND", "INFO", name)
    if description is None:  # The command has been renamed.
        return None
    _, _, flags, first, last, step, *_ = description
    if first == 0 or b"movablekeys" in flags:
        return None
    end = None if last == -1 else last + 1  # A negative position counts from the end.
    return slice(first, end, step)
