"""Settings of live collaboration."""

from collections.abc import Iterator
from pathlib import Path as FilePath
from typing import Annotated, Literal

from pydantic import Field

from fastcore_services.common.config.base import Finding, Section
from fastcore_services.common.config.units import Duration, Size, Whole
from fastcore_services.common.config.yaml_source import Path

Access = Literal["none", "read", "write"]
DAY = 24 * 3600 * 1000  # milliseconds
FRAME_OF_RING = 8  # a message with its head fits into this part of memory.ring (fc/shm/channels.h)
HEAD_BYTES = 1024  # more than that is


class CollabLimits(Section):
    room_bytes: Annotated[int, Field(ge=1, le=1024), Whole] = 255
    """Length of a room's name."""
    document: Annotated[Size, Field(ge=1 << 16, le=1 << 28)] = 4 << 20
    """Maximum stored size of a document after compaction, and maximum size of a message. A full document accepts only
    deletions; an editor that adds to it is disconnected with 4413."""
    awareness: Annotated[Size, Field(ge=64, le=1 << 20)] = 16 << 10
    """What an editor tells others of himself: name, colour, cursor."""
    editors: Annotated[int, Field(ge=1, le=1_000_000), Whole] = 1_000
    """Editors of one room with one worker; others are closed with 4503, and come again a little later."""
    rooms: Annotated[int, Field(ge=1, le=1_000_000_000), Whole] = 100_000
    """Documents that are kept. Who writes the first word of one more is closed with 4507."""


class Collab(Section):
    """Documents that several people edit at once, at `/collab/ROOM`: for `y-websocket` and others that speak Yjs."""

    folder: Annotated[str, Field(min_length=1)]
    """Where the documents are kept, in one SQLite file for all workers of this machine."""
    clients: Access = "none"
    """What clients may do in rooms that their token does not name."""
    anonymous: Access = "none"
    """What those without a token may do; needs the setting `anonymous` of all clients, too."""
    memory: Annotated[Size, Field(ge=1 << 20, le=1 << 40)] = 64 << 20
    """Documents that a worker holds ready, by their size in the file; in memory they take a few times that."""
    compact_after: Annotated[int, Field(ge=1, le=100_000), Whole] = 500
    """Minimum number of updates between two compactions of a document. Large documents are compacted less often."""
    keep: Duration = 0
    """How long a document is kept that nobody opens or writes in; at least a day. 0: for ever."""
    limits: CollabLimits = CollabLimits()
    """Bounds, each with what happens beyond it."""


def check_collab(collab: Collab, at: Path, anonymous: bool, ring: int) -> Iterator[Finding]:
    if FilePath(collab.folder).exists() and not FilePath(collab.folder).is_dir():
        yield (*at, "folder"), f"{collab.folder} is no directory"
    if 0 < collab.keep < DAY:
        yield (*at, "keep"), "at least 1d: whether documents are still in use is looked at by the hour"
    if collab.anonymous != "none" and not anonymous:
        yield (*at, "anonymous"), "nobody connects without a token: set `anonymous: true` for all clients"
    if collab.limits.document + HEAD_BYTES > ring // FRAME_OF_RING:
        yield (
            (*at, "limits", "document"),
            f"one message has to fit into an eighth of memory.ring: that must be over {FRAME_OF_RING} times as large",
        )
