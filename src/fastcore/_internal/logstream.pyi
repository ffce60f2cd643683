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
    "detach",
    "drain",
    "install",
    "publish_drops",
    "reserve_capacity",
    "use_json",
]

BUFFER_BYTES: Final[int]
HELPER_VARIABLE: Final[str]

def install(*, helper: bool = False, burst_wait: float | None = None) -> None:
    """Make `sys.stdout`, `sys.stderr` and the stream, file and syslog handlers of `logging` non-blocking.

    The change also applies to future handlers and to forked children. Call `install` again after replacing the SIGABRT
    handler, so that buffered lines are still written on abort. Lines may be dropped if the output is slow, so do not
    use this in a command whose output must be complete.

    Args:
        helper: Set this in a child process to add its dropped lines to its parent's count. If the parent has called
            `reserve_capacity`, the child does too.
        burst_wait: When the buffers are full, a write waits instead of dropping lines, provided that the output accepts
            a whole buffer within this many seconds. None keeps the current value, which is initially 0.1.
    """

def detach() -> None:
    """In a fork that becomes another program, count dropped lines separately, unless HELPER_VARIABLE is set."""

def reserve_capacity() -> None:
    """Make log writes leave free space in the kernel buffer of an output pipe or socket.

    Use this if the output is shared with a process that cannot call `install`, and that would block on a full buffer.
    """

def use_json(enabled: bool) -> None:
    """Make C code write its own log lines as JSON if `enabled` is true, and as plain text otherwise."""

def drain() -> None:
    """Flush stdout and stderr, and wait until the buffered log lines are written. Call it before exec.

    Waits for up to five seconds, or one second if the output is stalled.
    """

def publish_drops(metrics: Metrics) -> None:
    """Add the number of log lines dropped since the last call to `fastcore_log_lines_dropped_total` in `metrics`.

    The count is shared with forked children and with children that call `install(helper=True)`, so only one of these
    processes needs to call this function.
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
        """Wait until the buffered lines are written, then change the file position.

        Two cases do not wait, because RotatingFileHandler uses them for every record: `tell()` and a seek to the end.
        Both return the size that the file will have once the buffered lines are written.
        """
