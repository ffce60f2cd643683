"""Linear-time regular expressions over bytes, for patterns from configuration files. They have RE2's syntax."""

from typing import final

__all__ = ["Regex"]

@final
class Regex:
    """A compiled pattern of ASCII characters, in which other bytes are written as hexadecimal escapes.

    Attributes:
        literal: The bytes with which every match starts. May be empty.
        names: The name of each group in order, or "" for a group without one.

    Raises:
        ValueError: The pattern is malformed or too large, or uses backreferences or lookaround.
    """
    def __new__(cls, pattern: str) -> Regex: ...
    @property
    def pattern(self) -> str: ...
    @property
    def literal(self) -> bytes: ...
    @property
    def names(self) -> tuple[str, ...]: ...
    def matches(self, text: bytes) -> bool:
        """Return whether the pattern matches all of `text`."""
