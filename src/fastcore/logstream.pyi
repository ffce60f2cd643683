"""Log output that never blocks, for long-running processes.

    logstream.install()
    print("returns at once, even if nothing reads standard output")

A line is written immediately if the output accepts it, and is otherwise buffered for a background thread. Each output
has two buffers of BUFFER_BYTES. When they are full, the oldest lines are dropped and counted, and one line reports
their number when the output resumes. Exit, `os._exit`, abort() and closing a regular log file wait for buffered lines
for up to five seconds, or one second if the output is stalled. Importing this module changes nothing.
"""

import io
from typing import IO, Any, Final

from _typeshed import ReadableBuffer

from fastcore.metrics import Metrics

__all__ = [
    "BUFFER_BYTES",
    "HELPER_VARIABLE",
    "LineWriter",
    "drain",
    "install",
    "publish_drops",
    "reserve_capacity",
    "use_json",
]

BUFFER_BYTES: Final[int]
HELPER_VARIABLE: Final[str]

def install(*, helper: bool = False, supervised: bool = False, burst_wait: float | None = None) -> None:
    """Make `sys.stdout`, `sys.stderr` and the stream, file and syslog handlers of `logging` non-blocking.

    This also applies to future handlers and to forked children. Call it again after replacing the handler of SIGABRT.
    Do not call it in a command whose output is its result, because lines may be dropped.

    Args:
        helper: Add this process's drops to the count of its parent, and inherit its `reserve_capacity`.
        supervised: This process runs jobs, and its parent always reads its standard error. Both standard streams
            then block unless they refer to the original standard output, so that a job can capture them.
        burst_wait: If the output accepts a whole buffer within this many seconds, a faster writer waits for it and
            loses no lines. None keeps the current value, which is initially 0.1.
    """

def reserve_capacity() -> None:
    """Make log writes leave free space in the kernel buffer of an output pipe or socket.

    Use this if the output is shared with a process that cannot call `install`, and that would block on a full buffer.
    """

def use_json(enabled: bool) -> None:
    """Select JSON or console text for the lines that C code writes, such as the report of dropped lines."""

def drain() -> None:
    """Flush stdout and stderr, and wait until the buffered log lines are written. Call it before exec.

    Waits for up to five seconds, or one second if the output is stalled.
    """

def publish_drops(metrics: Metrics) -> None:
    """Add the lines dropped since the last call to `fastcore_log_lines_dropped_total` in `metrics`.

    A process shares its count with its forks and helpers, so any one of them can publish the drops of all.
    """

class LineWriter(io.BufferedIOBase):
    """A binary stream that passes whole lines to the descriptor of `file`. It blocks unless `install` has been called.

    `flush` also writes an incomplete line. The methods execute no bytecode, so signal handlers and other threads cannot
    interrupt them.

    Args:
        owns_file: Close `file` when this stream is closed.
    """

    name: str | int
    mode: str
    raw: io.RawIOBase
    def __init__(self, file: IO[Any], owns_file: bool = False) -> None: ...
    def write(self, data: ReadableBuffer) -> int: ...
    def truncate(self, size: int | None = None) -> int: ...
    def seek(self, offset: int, whence: int = ...) -> int:
        """Wait for buffered lines, then change the position.

        `tell` and a seek to the end only return the size, including buffered lines. They must not wait, because
        RotatingFileHandler calls them for every record.
        """
