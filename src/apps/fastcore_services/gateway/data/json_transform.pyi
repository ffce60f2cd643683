"""Applies JSON Pointer (RFC 6901) operations to a JSON document (RFC 8259), without holding the GIL.

Numbers and strings keep their exact text. The document is parsed into a tree whose nodes point into that text, and each
pointer takes one pass over the tree, so the cost is linear in the document's size whatever its shape.

All operations read a pointer in the same way. At an array, an index or `-` selects one element. Any other token applies
to every element, at any depth of nested arrays.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Self, final

class TooLargeError(ValueError):
    """A body exceeds a size limit."""

def split_pointer(pointer: str) -> tuple[str, ...]:
    """Return the decoded tokens of a JSON Pointer."""

@final
class JsonTransform:
    """Edits JSON documents: keeps the fields in `project`, and then applies `remove`, `rename` and `set`. Thread-safe.

    Args:
        growth_max: How many characters `rename` and `set` may add to a document, beyond applying each of them once.
        refuse_other_case: Reject a document that spells an edited field in another letter case, such as "Admin" for
            "/admin". A spelling that the operations themselves use at that location is allowed.
    """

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
        """Transform the UTF-8 JSON `document`, and return the result as compact JSON without a byte order mark.

        Raises:
            TooLargeError: The document would grow by more than `growth_max` allows.
            ValueError: The document is invalid, has a duplicate member name, or a value cannot be set in it.
        """
    def apply_inline(self, document: bytes) -> bytes | None:
        """Like `apply`, but return None if the document, or what it grows to, is too large for the event loop."""
