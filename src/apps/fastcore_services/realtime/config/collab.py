"""Settings of collaborative editing."""

from collections.abc import Iterator
from pathlib import Path as FilePath
from typing import Annotated, Literal

from pydantic import Field

from fastcore_services.common.config.base import Finding, Section
from fastcore_services.common.config.postgres import PostgresUrl, SchemaName, check_postgres
from fastcore_services.common.config.units import Duration, Size, Whole
from fastcore_services.common.config.yaml_source import Path

Access = Literal["none", "read", "write"]
DAY = 24 * 3600 * 1000  # In milliseconds.
AWARENESS_MAX = 1 << 20
RING_MIN = 1 << 20  # A smaller `memory.ring` cannot carry the messages that rooms send between workers.


class CollabLimits(Section):
    document: Annotated[Size, Field(ge=1 << 16, le=1 << 28)] = 32 << 20
    """Maximum stored size of a document after compaction, and maximum size of a message. A full document accepts only
    deletions; an editor that adds to it is disconnected with 4413."""
    awareness: Annotated[Size, Field(ge=64, le=AWARENESS_MAX)] = 16 << 10
    """Maximum size of an editor's awareness state, such as its name, colour and cursor position. Larger states are
    dropped.
    """
    editors: Annotated[int, Field(ge=1, le=1_000_000), Whole] = 1_000
    """Maximum editors per room per worker. Further editors are disconnected with code 4503 and retry later."""
    rooms: Annotated[int, Field(ge=1, le=1_000_000_000), Whole] = 100_000
    """Maximum number of stored documents. An editor that would create another is disconnected with code 4507."""


class Collab(Section):
    """Collaborative documents at `/collab/ROOM`, for `y-websocket` and compatible Yjs clients."""

    directory: Annotated[str, Field(min_length=1)] | None = None
    """Directory of the SQLite database that stores the documents of a single machine. Set either this or `store`."""
    store: PostgresUrl | None = None
    """PostgreSQL URL, such as `postgresql://user@host/database`. All nodes that use the database share the documents.
    Required with `redis`. Omitted parameters come from libpq's environment variables and files (PGPASSWORD, ~/.pgpass).
    """
    store_schema: SchemaName = "fastcore_collab"
    """PostgreSQL schema for the documents' tables, created if missing."""
    clients: Access = "none"
    """Access that authenticated clients have to rooms that their token does not list."""
    anonymous: Access = "none"
    """Access for clients without a token, or whose token has no `sub`. Also requires the top-level setting `anonymous`.
    """
    memory: Annotated[Size, Field(ge=1 << 20, le=1 << 40)] = 128 << 20
    """Size of each worker's document cache. A document takes one to three times its stored size."""
    compact_after: Annotated[int, Field(ge=1, le=100_000), Whole] = 500
    """Number of updates between two compactions of a document. Large documents are compacted less often."""
    retention: Duration = 0
    """Delete documents that have not been opened or modified for this long. At least one day; 0 keeps them forever."""
    change_debounce: Annotated[Duration, Field(le=DAY)] = 2_000
    """Time without further changes to a document after which `webhooks.collab_change` is called."""
    change_max_delay: Annotated[Duration, Field(le=DAY)] = 10_000
    """Time after which `webhooks.collab_change` is called even though the document keeps changing."""
    limits: CollabLimits = CollabLimits()
    """Limits on documents, rooms and editors."""


def check_collab(collab: Collab, at: Path, anonymous: bool, ring: int, has_redis: bool) -> Iterator[Finding]:
    """Yield (setting path, error message) for each invalid setting in the `collab` section, whose path is `at`.

    Args:
        anonymous: Whether the server accepts clients without a token.
        ring: The size in bytes of the buffer that carries messages between workers.
        has_redis: Whether the server is configured as one of several nodes.
    """
    if (collab.directory is None) == (collab.store is None):
        yield at, "exactly one of `directory` (for a single machine) and `store` (a PostgreSQL URL) must be set"
    elif collab.store is not None:
        yield from check_postgres(collab.store, (*at, "store"), "to store documents in local files, set `directory`")
    elif has_redis:
        yield (
            (*at, "directory"),
            "cannot be combined with `redis`, because each node would have its own copy of a room; set collab.store to "
            "a PostgreSQL URL instead, and copy existing documents with `fastcore realtime migrate`",
        )
    if collab.change_max_delay < collab.change_debounce:
        yield (*at, "change_max_delay"), "must be at least collab.change_debounce"
    if collab.directory is not None and FilePath(collab.directory).exists() and not FilePath(collab.directory).is_dir():
        yield (*at, "directory"), f"{collab.directory} is not a directory"
    if 0 < collab.retention < DAY:
        yield (*at, "retention"), "must be 0 or at least 1d, because document use is recorded only once an hour"
    if collab.anonymous != "none" and not anonymous:
        yield (*at, "anonymous"), "anonymous access also requires the top-level setting `anonymous: true`"
    if ring < RING_MIN:
        yield at, "requires a memory.ring of at least 1MB"
