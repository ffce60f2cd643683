"""What a backup is made of.

backup.json       which files, with a checksum over the list; written last, so without it there is no backup
<number>.copy     all keys of a group, or of a node that stands alone, with checksums inside
<number>.resp     available keys of one prefix, as commands; its checksum is in the list
"""

import errno
import hashlib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from fastcore import durable
from fastcore._internal.kvsnapshot import Copy

FORMAT = 1
LIST = "backup.json"

Progress = Callable[[int, int], object]


class Group(Struct, frozen=True):
    """Keys of the slots from `first` to `last`, as they were after `position` of their log."""

    file: str
    first: int
    last: int
    position: int
    keys: int
    bytes: int


class Space(Struct, frozen=True):
    """Available keys that begin with `prefix`."""

    file: str
    prefix: str
    kind: str
    keys: int
    bytes: int
    checksum: str


class Backup(Struct, frozen=True):
    created: float
    """Seconds since 1970, when it was begun: what had been answered before is in it."""
    groups: list[Group]
    spaces: list[Space] = []
    format: int = FORMAT

    @property
    def keys(self) -> int:
        return sum(group.keys for group in self.groups) + sum(space.keys for space in self.spaces)

    @property
    def bytes(self) -> int:
        return sum(group.bytes for group in self.groups) + sum(space.bytes for space in self.spaces)


def _checksum(content: Any) -> str:
    return hashlib.blake2b(json.dumps(content, sort_keys=True).encode(), digest_size=16).hexdigest()


def digest(file: Path) -> str:
    with file.open("rb") as reader:
        return hashlib.file_digest(reader, "sha256").hexdigest()


def write_list(folder: Path, backup: Backup) -> None:
    content = msgspec.to_builtins(backup)
    durable.write(folder / LIST, json.dumps({**content, "checksum": _checksum(content)}, indent=1).encode() + b"\n")


def read_list(folder: Path) -> Backup:
    """Raises OSError."""
    file = folder / LIST
    if not file.exists():
        raise FileNotFoundError(errno.ENOENT, "there is no backup here, or it was not finished", str(folder))
    try:
        content = json.loads(file.read_text())
        sound = content.pop("checksum") == _checksum(content)
        backup = msgspec.convert(content, Backup)
    except (ValueError, KeyError, AttributeError):  # msgspec's errors are ValueErrors
        sound = False
    if not sound:
        raise OSError(errno.EBADMSG, "the list of files is damaged", str(file))
    if backup.format != FORMAT:
        raise OSError(errno.ENOTSUP, "the backup was made by a later version of fastcore", str(file))
    return backup


def verify(folder: Path, progress: Progress = lambda done, total: None) -> Backup:
    """Looks at every byte. Raises OSError, with the file that is damaged."""
    backup, done = read_list(folder), 0
    for group in backup.groups:
        with Copy(folder / group.file) as copy:
            while copy.verify():
                progress(done + copy.position, backup.bytes)
            if copy.position != group.bytes:
                raise OSError(errno.EBADMSG, "this is not the file that the list names", str(folder / group.file))
        done += group.bytes
    for space in backup.spaces:
        if digest(folder / space.file) != space.checksum:
            raise OSError(errno.EBADMSG, "the file is damaged", str(folder / space.file))
        progress(done := done + space.bytes, backup.bytes)
    return backup
