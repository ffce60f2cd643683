"""The repository root, and inspection of the processes that tests start."""

import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def children(pid: int) -> set[int]:
    """Return the process IDs of the children of all threads of `pid`, or an empty set if it has exited."""
    found: set[int] = set()
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                found.update(map(int, (thread / "children").read_text().split()))
    return found


def descendants(pid: int) -> set[int]:
    """Return `pid` and the process IDs of all its descendants."""
    return {pid}.union(*map(descendants, children(pid)))


def command_line(pid: int) -> str:
    """Return the command line of `pid`, or an empty string if it has exited."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_text(errors="replace").replace("\0", " ").strip()
    except (FileNotFoundError, ProcessLookupError):
        return ""


def kill_tree(pid: int) -> None:
    """Send SIGKILL to `pid` and all its descendants."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGSTOP)  # A master process would otherwise replace the workers that are killed first.
        for child in children(pid):
            kill_tree(child)
        os.kill(pid, signal.SIGKILL)


@contextlib.contextmanager
def stopped_children(pid: int) -> Iterator[None]:
    """Stop a master's workers, so that everything sent to them meanwhile is ready at once when they continue."""
    workers = children(pid)
    for worker in workers:
        os.kill(worker, signal.SIGSTOP)
    try:
        yield
    finally:
        for worker in workers:
            os.kill(worker, signal.SIGCONT)
