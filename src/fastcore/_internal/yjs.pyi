"""A Yjs document as a server needs it: each client's encoded structs in clock order, and the delete set.

The module reads version 1 of the update format, and never computes the visible content or re-encodes a value. It
integrates a struct once everything that the struct refers to is present, as Yjs does, so editors only ever receive
structs that they can apply and whose nesting depth is known. Other structs are pending until their dependencies arrive.
"""

from collections.abc import Callable, Iterable
from typing import Final, Self, final

__all__ = [
    "CLIENTS_MAX",
    "CLOCK_MAX",
    "DEPTH_MAX",
    "STRUCTS_MAX",
    "Change",
    "Document",
    "MalformedError",
    "Reader",
    "TooLargeError",
    "check_json",
    "number",
    "set_checkpoint",
]

CLIENTS_MAX: Final[int]
CLOCK_MAX: Final[int]
DEPTH_MAX: Final[int]
STRUCTS_MAX: Final[int]

class MalformedError(ValueError):
    """A message, update or awareness state is invalid."""

class TooLargeError(MalformedError):
    """An update or a document has too many structs."""

def set_checkpoint(function: Callable[[], object]) -> None:
    """Have `function` called many times per millisecond during long operations. It may switch to other greenlets."""

def number(value: int) -> bytes:
    """Encode an unsigned integer as a varint."""

def check_json(text: bytes) -> None:
    """Raise MalformedError unless JavaScript's `JSON.parse` accepts `text` and it is at most DEPTH_MAX levels deep."""

@final
class Reader:
    """Decodes `data`. Every method raises MalformedError for invalid or truncated input."""
    def __new__(cls, data: bytes) -> Self: ...
    def __bool__(self) -> bool: ...
    def number(self) -> int:
        """Read an unsigned varint of at most 53 bits, the limit of JavaScript's integers."""
    def count(self, limit: int, items: str) -> int:
        """Read a number of `items`, which must be at most `limit`."""
    def block(self) -> bytes:
        """Read a byte array that is prefixed with its length."""
    def finish(self) -> None:
        """Check that no input remains."""

@final
class Change:
    """What an update added to a document. Loading `integrated` and then `pending` reproduces it.

    Attributes:
        integrated: The part that was applied, as an update for the document's editors. Empty if there is none.
        pending: The parts that depend on updates that have not arrived.
    """
    @property
    def integrated(self) -> bytes: ...
    @property
    def pending(self) -> list[bytes]: ...

@final
class Document:
    """An empty document. Its methods call the checkpoint function, and must not be used concurrently.

    Attributes:
        pending: The runs of structs that wait for a missing dependency, each encoded as an update.
        structs: The number of integrated structs.
    """
    @property
    def pending(self) -> set[bytes]: ...
    @property
    def structs(self) -> int: ...
    @property
    def clients(self) -> int:
        """The number of client IDs that have structs, or of those that have deletions if that is larger."""
    def state_vector(self) -> bytes:
        """Return the encoded state vector: the next expected clock of each client."""
    def diff(self, state_vector: bytes = b"\0") -> bytes:
        """Return the update that an editor with `state_vector` lacks, and all deletions. Raises MalformedError."""
    def extract(self, stored: Iterable[bytes]) -> bytes:
        """Return one update with everything that the loaded updates in `stored` have added to the document.

        Stored updates cannot be sent to editors as they are, because they include pending and discarded structs.
        """
    def snapshot(self, size_max: int) -> bytes:
        """Return the compacted document as an update, followed by the pending updates. `load` accepts the result.

        If the structs would exceed `size_max` bytes or STRUCTS_MAX, they keep their deleted content instead. That can be
        smaller, because a tombstone can take more space than the content that it replaces.
        """
    def summary(self) -> bytes:
        """Return the state vector and the delete set, which compaction must not change."""
    def load(self, data: bytes) -> None:
        """Apply concatenated updates that were accepted before. After MalformedError, discard the document."""
    def apply(self, data: bytes) -> Change:
        """Apply an update, and return the Change.

        Raises:
            MalformedError: The update is invalid, or would cause an exception in a Yjs client. Nothing has changed.
            TooLargeError: The document would have more than STRUCTS_MAX structs. Nothing has changed.
        """
    def undo(self, change: Change) -> None:
        """Revert `change`, which must be the latest one."""
