"""What a node remembers of its cluster, beside its groups: who it is, and the latest document it has followed."""

import errno
import os
import secrets
from pathlib import Path

import msgspec
from msgspec import Struct

from fastcore_services.kv.cluster.state import Cluster, NodeId

NAME = "cluster.json"
IDS = range(100_000, 1_000_000)
"""Drawn by who joins: short, as people type them. If one is taken the cluster refuses it, before it holds anything."""


class Record(Struct, frozen=True, omit_defaults=True):
    node: NodeId
    home: str
    """state.Node.home"""
    joined: bool = False
    """A document has named this node. If later ones do not, it has been removed."""
    cluster: Cluster | None = None


_decode = msgspec.json.Decoder(Record).decode


def load(folder: Path) -> Record | None:
    """None: the directory is new. Raises OSError, also for a file that makes no sense."""
    try:
        return _decode((folder / NAME).read_bytes())
    except FileNotFoundError:
        return None
    except msgspec.DecodeError as error:
        raise OSError(errno.EINVAL, f"{NAME}: {error}") from None


def begin(folder: Path, node: int) -> Record:
    """For a new directory. node: 0: one is drawn."""
    record = Record(node or secrets.choice(IDS), secrets.token_hex(8))
    folder.mkdir(0o700, parents=True, exist_ok=True)
    save(folder, record)
    return record


def save(folder: Path, record: Record) -> None:
    """All of it or nothing, on the disk. Blocks for that. Raises OSError."""
    new = folder / f"{NAME}.new"
    new.touch(0o600)
    with new.open("wb") as file:
        file.write(msgspec.json.encode(record))
        file.flush()
        os.fsync(file.fileno())
    new.replace(folder / NAME)
    directory = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
