from collections.abc import Mapping, Sequence
from typing import Any, Self, final

class TooLargeError(ValueError):
    """A body exceeds a size limit."""

def split_pointer(pointer: str) -> tuple[str, ...]:
    """Return the decoded tokens of a JSON Pointer."""

@final
class JsonTransform:
    """A fixed list of operations, run in the order of the arguments. Several threads may use it at once."""

    def __new__(
        cls,
        project: Sequence[str],
        remove: Sequence[str],
        rename: Mapping[str, str],
        set: Mapping[str, Any],
        *,
        growth_max: int,
        refuse_other_case: bool,
    ) -> Self: ...
    def apply(self, document: bytes) -> bytes:
        """Return the compact text of the transformed UTF-8 `document`. Raises TooLargeError or ValueError."""
