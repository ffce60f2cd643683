"""Diagnostics for a child process that died: exit reason, memory use and the tail of its standard error."""

import signal
from collections import deque
from pathlib import Path

LINES = 50  # Lines of standard error to keep. Matches the broker's backtrace limit.
LINE_MAX = 1000


class Tail:
    """Keeps the last lines of a byte stream."""

    def __init__(self) -> None:
        self._lines: deque[bytes] = deque([b""], maxlen=LINES + 1)

    def feed(self, data: bytes) -> None:
        first, *others = data.split(b"\n")
        self._lines[-1] = (self._lines[-1] + first)[-LINE_MAX:]
        self._lines.extend(line[-LINE_MAX:] for line in others)

    def lines(self) -> list[str]:
        return [line.decode("utf-8", "replace") for line in self._lines if line][-LINES:]


def describe_exit(status: int, peak_kb: int, oom_kills: int) -> tuple[str, str]:
    """Return an error type and a message that describe a process's exit.

    Args:
        status: The exit status, as in `Popen.returncode`.
        oom_kills: OOM kills on this machine during the process's lifetime.
    """
    memory = f"peak memory {peak_kb // 1024} MB"
    if status >= 0:
        return "ProcessExited", f"worker process exited with status {status}; {memory}"
    signal_number = -status
    has_name = signal_number in signal.Signals.__members__.values()
    name = signal.Signals(signal_number).name if has_name else f"signal {signal_number}"
    if signal_number == signal.SIGKILL and oom_kills:
        plural = "es" if oom_kills > 1 else ""
        memory += f"; the OOM killer killed {oom_kills} process{plural} on this machine"
    return name, f"worker process was killed by {name}; {memory}"


def oom_kills() -> int:
    """Return the number of OOM kills on this machine since boot."""
    try:
        text = Path("/proc/vmstat").read_text()
    except OSError:
        return 0
    for line in text.splitlines():
        name, _, count = line.partition(" ")
        if name == "oom_kill":
            return int(count)
    return 0
