"""Measures the memory of child processes and their subprocesses."""

import resource
from collections.abc import Collection
from pathlib import Path

from fastcore_client._worker.process_tree import has_own_proc

PAGE = resource.getpagesize()


def resident_bytes(pid: int) -> int:
    """Return a process's resident memory in bytes, or 0 if it has exited or /proc does not describe it."""
    if not has_own_proc():
        return 0
    try:
        _, resident_pages, *_ = Path(f"/proc/{pid}/statm").read_text().split()
        return int(resident_pages) * PAGE
    except (OSError, ValueError):
        return 0


def subprocess_bytes(pid: int, subprocesses: Collection[int], limit: int) -> int:
    """Return the bytes that `subprocesses` add to the resident memory of the process `pid`. Shared pages count once.

    Finding the shared pages takes time in proportion to the memory. So the result is 0 if the processes are within
    `limit` even when all their pages count in full.
    """
    if not subprocesses:
        return 0
    own_bytes = resident_bytes(pid)
    if own_bytes + sum(map(resident_bytes, subprocesses)) <= limit:
        return 0
    total_bytes = sum(map(_proportional_bytes, (pid, *subprocesses)))
    return max(0, total_bytes - own_bytes)


def describe(total_bytes: int, in_subprocesses: int) -> str:
    """Format the memory of a process and its subprocesses for a log message."""
    if not in_subprocesses:
        return f"{total_bytes >> 20} MB"
    return f"{total_bytes >> 20} MB, {in_subprocesses >> 20} MB of it in subprocesses"


def _proportional_bytes(pid: int) -> int:
    """Return a process's proportional set size (PSS), in which a page that N processes share counts as 1/N."""
    try:
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    except OSError:  # The process has exited or belongs to another user, or the kernel lacks this file.
        return resident_bytes(pid)
    return sum(int(line.split()[1]) << 10 for line in lines if line.startswith("Pss:"))
