"""Bindings for the Pike VM (cext/proxy/router/regex.c), which runs programs from fastcore._internal.regex."""

from typing import Final, final

MAGIC: Final[int]
GROUPS_MAX: Final[int]
BYTE: Final[int]
SET: Final[int]
SPLIT: Final[int]
JUMP: Final[int]
SAVE: Final[int]
ASSERT: Final[int]
MATCH: Final[int]
AT_START: Final[int]
AT_END: Final[int]
AT_FINAL_END: Final[int]
AT_LINE_START: Final[int]
AT_LINE_END: Final[int]
AT_WORD: Final[int]
AT_NOT_WORD: Final[int]
FULL: Final[int]
PREFIX: Final[int]
SEARCH: Final[int]

@final
class Machine:
    """A validated regex program and its scratch memory. Raises ValueError for an invalid program."""
    def __new__(cls, program: bytes) -> Machine: ...
    def run(self, mode: int, text: bytes) -> list[tuple[int, int] | None] | None:
        """Return the (start, end) offsets of the match and each group, or None. `mode` is FULL, PREFIX or SEARCH."""
    @property
    def steps(self) -> int:
        """The number of instructions executed so far."""
