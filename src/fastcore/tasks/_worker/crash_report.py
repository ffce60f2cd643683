"""What can be said of a process that ended while it ran a job."""

import resource
import signal
from collections import deque
from pathlib import Path

LINES = 50  # of its standard error: what the broker keeps
LINE_MAX = 1000
PAGE = resource.getpagesize()


class Tail:
    """The last lines of what comes in pieces."""

    def __init__(self) -> None:
        self._lines: deque[bytes] = deque([b""], maxlen=LINES + 1)

    def feed(self, data: bytes) -> None:
        first, *others = data.split(b"\n")
        self._lines[-1] = (self._lines[-1] + first)[-LINE_MAX:]
        self._lines.extend(line[-LINE_MAX:] for line in others)

    def lines(self) -> list[str]:
        return [line.decode("utf-8", "replace") for line in self._lines if line][-LINES:]


def how_it_ended(status: int, peak_kb: int, oom_kills: int) -> tuple[str, str]:
    """A type of error and a sentence. status: as Popen's returncode. oom_kills: how many processes the kernel killed
    meanwhile for want of memory."""
    memory = f"it had up to {peak_kb // 1024} MB of memory"
    if status >= 0:
        return "ProcessExited", f"its process ended itself with status {status}; {memory}"
    name = signal.Signals(-status).name if -status in signal.Signals.__members__.values() else f"signal {-status}"
    if -status == signal.SIGKILL and oom_kills:
        memory += f", and the kernel killed {oom_kills} process{'es' * (oom_kills > 1)} for want of memory"
    return name, f"its process was killed by {name}; {memory}"


def memory_of(pid: int) -> int:
    """Bytes; 0 when it has gone."""
    try:
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * PAGE
    except (OSError, IndexError):
        return 0


def oom_kills() -> int:
    """Of this machine, since it started."""
    try:
        text = Path("/proc/vmstat").read_text()
    except OSError:
        return 0
    return next((int(line.split()[1]) for line in text.splitlines() if line.startswith("oom_kill ")), 0)
