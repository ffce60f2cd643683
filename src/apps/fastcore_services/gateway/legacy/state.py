"""Reads the consumers and revocations of version 0.1 from its files and from Redis."""

import contextlib
import hashlib
import os
import sqlite3
import struct
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from fastcore_services.gateway.store.records import Revocation

if TYPE_CHECKING:
    from fastcore_services.common.clients.redis import Client

DATABASE_FORMAT = 1
VERSION_DIGITS = 20
KEY_PREFIX = "#"
PAGE = 1000
_TIMES = struct.Struct("<dd")


class CannotImportError(Exception):
    """The old state cannot be read, or does not fit the new configuration. The import can be repeated."""


class Record(msgspec.Struct, array_like=True, frozen=True):
    """A consumer, whose `id` and `owner` are its name, or a key, whose `id` is KEY_PREFIX and its SHA-256 hash."""

    id: str
    owner: str
    is_live: bool = True
    created: int = 0
    plan: str = ""
    groups: tuple[str, ...] = ()
    scopes: tuple[str, ...] = ()
    key_id: str = ""

    @property
    def is_key(self) -> bool:
        return self.id.startswith(KEY_PREFIX)


class _RevocationLine(msgspec.Struct):
    mark: str
    at: float
    until: float


def decode_record(text: str) -> Record:
    """Parse a version in 20 digits, followed by JSON. Of two texts with the same ID, the greater is the newer."""
    try:
        return msgspec.json.decode(text[VERSION_DIGITS:], type=Record)
    except ValueError as error:
        # Skipping the record could leave a revoked key valid.
        raise CannotImportError(f"the record of a consumer or key is damaged: {error}") from None


def may_exist(path: Path) -> bool:
    """Return whether the file exists, or may exist in a directory that this user cannot enter."""
    has_directory = os.path.isdir(path.parent)  # noqa: PTH112  # Path.is_dir raises PermissionError.
    return os.path.lexists(path) or (has_directory and not os.access(path.parent, os.X_OK))


@contextlib.contextmanager
def reading(source: object) -> Iterator[None]:
    """Raise CannotImportError if the block fails to read `source`."""
    try:
        yield
    except (OSError, sqlite3.Error) as error:
        reason = getattr(error, "strerror", None) or error
        raise CannotImportError(f"cannot read {source}: {reason}") from None


@dataclass
class OldState:
    """The contents of the sources that have been read. The methods block, and raise CannotImportError."""

    sources: list[str] = field(default_factory=list)
    """The files and the Redis keys that exist."""
    records: list[str] = field(default_factory=list)
    """Consumers and keys for `decode_record`, including deleted ones and outdated versions."""
    revocations: list[Revocation] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    """Descriptions of the invalid revocations, which version 0.1 has ignored too."""

    def digest(self) -> str:
        return hashlib.sha256(msgspec.msgpack.encode((self.records, self.revocations))).hexdigest()

    def read_directory(self, directory: Path) -> None:
        """Read those files of a state directory that exist."""
        if may_exist(directory / "consumers.db"):
            self._read_database(directory / "consumers.db")
        self.read_revocations(directory / "revocations")

    def _read_database(self, path: Path) -> None:
        with reading(path):
            # Even a read-only connection would create a missing write-ahead log. Without one, nobody is writing.
            option = "mode=ro" if Path(f"{path}-wal").exists() else "immutable=1"
            path.stat()  # SQLite would create a missing file that is said to be immutable.
            with contextlib.closing(sqlite3.connect(f"{path.absolute().as_uri()}?{option}", uri=True)) as database:
                (found,) = database.execute("PRAGMA user_version").fetchone()
                if found == DATABASE_FORMAT:
                    self.records += [text for (text,) in database.execute("SELECT data FROM records ORDER BY id")]
                elif found != 0:  # The file is created before its tables.
                    raise CannotImportError(f"{path} has format {found}, but must have format {DATABASE_FORMAT}")
        self.sources.append(str(path))

    def read_revocations(self, path: Path) -> None:
        """Read a file of revocations, if it exists."""
        if not may_exist(path):
            return
        with reading(path):
            lines = path.read_bytes().splitlines()
        self.sources.append(str(path))
        for number, text in enumerate(lines, 1):
            try:
                line = msgspec.json.decode(text, type=_RevocationLine)
                self.revocations.append(Revocation(bytes.fromhex(line.mark).hex(), line.at, line.until))
            except ValueError as error:
                self.skipped.append(f"{path}:{number}: invalid revocation: {error}")

    def read_redis(self, client: Client, prefix: str, seconds: float) -> None:
        """Read the two logs. Each reply may take `seconds`."""
        with reading("Redis"):
            for packed in self._read_log(client, f"{prefix}:{{consumers}}:log", seconds):
                self.records.append(packed.decode(errors="replace"))
            for packed in self._read_log(client, f"{prefix}:{{revocations}}:log", seconds):
                if len(packed) > _TIMES.size:
                    self.revocations.append(Revocation(packed[_TIMES.size :].hex(), *_TIMES.unpack_from(packed)))
                else:
                    self.skipped.append("an invalid revocation in Redis")

    def _read_log(self, client: Client, key: str, seconds: float) -> Iterator[bytes]:
        """Yield the members of a sorted set, except the empty one with which each log begins.

        The scores are unique, and a member that changes moves to the end. Paging by score thus misses nothing while old
        gateways write.
        """
        (exists,) = client.execute(("EXISTS", key), deadline=seconds)
        if not exists:
            return
        self.sources.append(f"{key} in Redis")
        start = "-inf"
        while True:
            (members,) = client.execute(("EVAL", _READ_PAGE, 1, key, start, PAGE), deadline=seconds)
            if not members:
                return
            yield from filter(None, members[::2])
            start = f"({members[-1].decode()}"


# In a script, the reply is a flat list of members and scores in every version of the protocol.
_READ_PAGE = "return redis.call('ZRANGEBYSCORE', KEYS[1], ARGV[1], '+inf', 'WITHSCORES', 'LIMIT', 0, ARGV[2])"
