"""The interface of the stores of streams. They keep records and pages, and `core.stream_log` has all the rules."""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from fastcore_services.realtime.core.stream_log import Append


class StreamLimits(NamedTuple):
    capacity: int
    """The bytes of all streams together."""
    keep_ms: int
    """How long a stream is kept after its last write."""


class Change(NamedTuple):
    """The replacement of a stream's record."""

    key: str
    version: bytes
    """The first bytes of the record that is replaced, or empty if the stream has none."""
    record: bytes
    append: Append


class StreamStore(Protocol):
    """Stores streams within a limit in bytes, and evicts old ones to keep it. Operations raise EngineError."""

    def load(self, keys: Sequence[str]) -> list[bytes | None]:
        """Return the record of each stream, or None. A record may have expired."""

    def commit(self, changes: Sequence[Change]) -> list[bool]:
        """Apply each change whose stream still has its `version`, and return which were. The keys must differ."""

    def read(self, key: str, first_page: int, count: int) -> tuple[bytes | None, bytes]:
        """Return a stream's record, and as many of the `count` pages from `first_page` on as belong to it."""

    def notify(self, messages: Sequence[tuple[str, bytes]]) -> None:
        """Send each message to the `Broker.listen` callbacks of its channel. A failure is ignored."""

    def fill(self) -> float:
        """Return the fraction of the limit that is in use, as far as this worker knows. This never blocks."""
