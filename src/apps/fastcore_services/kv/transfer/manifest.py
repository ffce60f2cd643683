"""The files of a backup, and their verification.

backup.json       The manifest, with its own checksum. It is written last, and marks the backup as complete.
<number>.copy     The snapshot of a group or of a standalone node, with embedded checksums.
<number>.resp     The leaderless keys of one prefix, as commands. The manifest has the file's checksum.
"""

import errno
import hashlib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from fastcore._internal import durable
from fastcore._internal.kvtransfer import Batcher, SnapshotReader

FORMAT = 2
MANIFEST = "backup.json"

Progress = Callable[[int, int], object]


class SnapshotFile(Struct, frozen=True):
    """Describes one snapshot file of a backup.

    The file holds the keys in hash slots `first` to `last`, as they were at log index `position`.
    """

    file: str
    first: int
    last: int
    position: int
    keys: int
    bytes: int


class LeaderlessFile(Struct, frozen=True):
    """Describes the backup file that holds the leaderless (quorum-replicated) keys that start with `prefix`."""

    file: str
    prefix: str
    kind: str
    keys: int
    bytes: int
    checksum: str


class Backup(Struct, frozen=True):
    """The contents of the manifest, `backup.json`."""

    created: float
    """The Unix time at which the backup started. It includes all writes that were acknowledged before then."""
    groups: list[SnapshotFile]
    leaderless: list[LeaderlessFile] = []
    format: int = FORMAT

    @property
    def id(self) -> str:
        """A checksum of the manifest, which identifies the backup."""
        return _checksum(msgspec.to_builtins(self))

    @property
    def keys(self) -> int:
        return sum(group.keys for group in self.groups) + sum(entry.keys for entry in self.leaderless)

    @property
    def bytes(self) -> int:
        return sum(group.bytes for group in self.groups) + sum(entry.bytes for entry in self.leaderless)


def _checksum(content: Any) -> str:
    return hashlib.blake2b(json.dumps(content, sort_keys=True).encode(), digest_size=16).hexdigest()


def digest(file: Path) -> str:
    """Return the SHA-256 of a file in hexadecimal."""
    with file.open("rb") as reader:
        return hashlib.file_digest(reader, "sha256").hexdigest()


def write_manifest(directory: Path, backup: Backup) -> None:
    """Write the manifest durably, which marks the backup as complete."""
    content = msgspec.to_builtins(backup)
    durable.write(
        directory / MANIFEST, json.dumps({**content, "checksum": _checksum(content)}, indent=1).encode() + b"\n"
    )


def read_manifest(directory: Path) -> Backup:
    """Return the manifest of a backup. Raises OSError if it is missing, damaged or in another format."""
    file = directory / MANIFEST
    if not file.exists():
        raise FileNotFoundError(
            errno.ENOENT, f"there is no backup here, or it is incomplete: {MANIFEST} is missing", str(directory)
        )
    try:
        content = json.loads(file.read_text())
        is_intact = content.pop("checksum") == _checksum(content)
        backup = msgspec.convert(content, Backup)
    except ValueError, KeyError, AttributeError:  # msgspec's errors are subclasses of ValueError.
        is_intact = False
    if not is_intact:
        raise _damaged(file, "the backup manifest is damaged")
    if backup.format != FORMAT:
        raise OSError(errno.ENOTSUP, "the backup was made by another version of fastcore; use that version", str(file))
    return backup


def verify(directory: Path, progress: Progress = lambda done, total: None, batcher: Batcher | None = None) -> Backup:
    """Verify the checksums of all files and return the manifest. Raises OSError, which names the damaged file."""
    backup = read_manifest(directory)
    done = 0
    for group in backup.groups:
        file = directory / group.file
        with SnapshotReader(file) as snapshot:
            while snapshot.read(batcher):
                progress(done + snapshot.position, backup.bytes)
            if snapshot.position != group.bytes:
                raise _damaged(file, "the backup file is damaged: the file size does not match the manifest")
        done += group.bytes
    for entry in backup.leaderless:
        file = directory / entry.file
        if digest(file) != entry.checksum:
            raise _damaged(file, "the file is damaged: its checksum does not match the backup manifest")
        done += entry.bytes
        progress(done, backup.bytes)
    return backup


def _damaged(file: Path, message: str) -> OSError:
    return OSError(errno.EBADMSG, message, str(file))
