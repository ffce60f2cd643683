"""Finds Python's tracebacks in the lines of a child's output.

Nothing marks the end of a traceback, because an exception's message may have any number of lines. But a logger writes
its record at once, so the rest of a message arrives together with its first line.
"""

import re
import time
from dataclasses import dataclass, field
from enum import Enum, auto

from fastcore_client._shared.request_id import NOTE_PREFIX

MARKER = b"Traceback (most recent call last):"
GROUP_MARKER = b"  + Exception Group " + MARKER
CONNECTORS = (
    b"The above exception was the direct cause of the following exception:",
    b"During handling of the above exception, another exception occurred:",
)
BYTES_MAX = 128 * 1024  # The rest of a longer traceback is relayed line by line.
# The usual beginnings of a log record: JSON, a date or time, an access log's address, or a level.
RECORD_START = re.compile(
    rb'\{"|\[?\d{4}-\d\d-\d\d[ T]\d|\[?\d\d:\d\d:\d\d|[\d.]+ - |\[?(DEBUG|INFO|WARNING|ERROR|CRITICAL)[:\] ]'
)


class _Part(Enum):
    """What the last line of the open traceback belongs to."""

    FRAMES = auto()
    MESSAGE = auto()
    GROUP = auto()  # All lines of an exception group are indented.
    CONNECTOR = auto()  # A chained exception follows.


@dataclass(slots=True)
class Traceback:
    """A traceback with its chained exceptions."""

    heading: bytes
    """The line before it, which is the logger's message, or b""."""
    lines: list[bytes]
    time: float = field(default_factory=time.time)
    """The Unix time at which it began to arrive."""

    @property
    def text(self) -> str:
        return b"\n".join(self.lines).decode(errors="replace").rstrip()


class TracebackFinder:
    """Groups the lines of one stream."""

    def __init__(self) -> None:
        self._open: Traceback | None = None
        self._bytes = 0
        self._part = _Part.FRAMES
        self._ordinary: list[bytes] = []
        self._found: list[bytes | Traceback] = []
        # How many of the last lines of `_open` have arrived in this call, after its exception's first line. They may be
        # the heading of the next traceback. None means that the message began in an earlier write, and has ended.
        self._further_lines: int | None = None

    @property
    def is_open(self) -> bool:
        """Whether a traceback waits for more lines, or for `close`."""
        return self._open is not None

    def feed(self, lines: list[bytes], *, continues_write: bool = False) -> list[bytes | Traceback]:
        """Take the lines of one read, and return the other lines and the tracebacks that have ended, in order.

        Args:
            continues_write: Whether the previous read ended in the middle of a line.
        """
        if not continues_write:
            self._further_lines = None
        for line in lines:
            self._take(line)
        return self._drain()

    def close(self) -> list[bytes | Traceback]:
        """End the open traceback, because its stream has paused or ended, and return it."""
        self._end()
        return self._drain()

    def _take(self, line: bytes) -> None:
        if self._open is not None and self._bytes < BYTES_MAX and self._continues(line):
            self._open.lines.append(line)
            self._bytes += len(line) + 1
            return
        is_marker = line in (MARKER, GROUP_MARKER)
        heading = []
        if self._open is not None and is_marker and self._further_lines:
            heading.append(self._open.lines.pop())
        self._end()
        self._ordinary += heading
        if is_marker:
            self._begin([line], _Part.FRAMES if line == MARKER else _Part.GROUP)
        elif line in CONNECTORS and self._ordinary[-1:] == [b""] and len(self._ordinary) >= 2:
            # The chain begins with a cause that was never raised, and so has no frames.
            cause = self._ordinary[-2:]
            del self._ordinary[-2:]
            self._begin([*cause, line], _Part.CONNECTOR)
        else:
            self._ordinary.append(line)

    def _continues(self, line: bytes) -> bool:
        """Return whether `line` belongs to the open traceback, and if so, move on to its part."""
        if line in CONNECTORS:
            self._enter(_Part.CONNECTOR)
        elif line in (MARKER, GROUP_MARKER):
            if self._part is not _Part.CONNECTOR:
                return False
            self._enter(_Part.FRAMES if line == MARKER else _Part.GROUP)
        elif not line:
            self._further_lines = None if self._further_lines is None else 0
        elif self._part is _Part.MESSAGE:
            if self._further_lines is None or RECORD_START.match(line):
                return line.startswith(NOTE_PREFIX.encode())
            self._further_lines += 1
        elif not line.startswith(b" "):
            if self._part is _Part.GROUP or RECORD_START.match(line):
                return False
            self._enter(_Part.MESSAGE)
            self._further_lines = 0
        return True

    def _enter(self, part: _Part) -> None:
        self._part = part
        self._further_lines = None

    def _begin(self, lines: list[bytes], part: _Part) -> None:
        has_heading = self._ordinary and not self._ordinary[-1].startswith(b"{")
        heading = self._ordinary.pop() if has_heading else b""
        self._found += self._ordinary
        self._ordinary = []
        self._open = Traceback(heading, lines)
        self._bytes = 0
        self._enter(part)

    def _end(self) -> None:
        if self._open is not None:
            self._found.append(self._open)
            self._open = None

    def _drain(self) -> list[bytes | Traceback]:
        found = [*self._found, *self._ordinary]
        self._found = []
        self._ordinary = []
        return found
