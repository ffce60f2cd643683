"""Inspects the process group of a child through /proc (proc(5))."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from fastcore_services.common.process.process_directory import is_alive, process_stat

SHELLS = frozenset({"sh", "ash", "bash", "busybox", "dash", "ksh", "zsh"})


def group_members(group: int) -> list[int]:
    """Return the IDs of the live processes in a process group."""
    members = []
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):  # noqa: PTH208
        with contextlib.suppress(OSError):
            if os.getpgid(pid) == group and is_alive(pid):
                members.append(pid)
    return members


def topmost_members(group: int, *, through_shells: bool) -> list[int]:
    """Return the members of a group whose parent is not one. `through_shells` adds the commands of such shells."""
    parents = {}
    for pid in group_members(group):
        with contextlib.suppress(OSError):
            parents[pid] = int(process_stat(pid)[1])
    found = [pid for pid, parent in parents.items() if parent not in parents]
    for pid in found:  # The list grows as the loop finds shells.
        if through_shells and _is_shell(pid):
            found.extend(child for child, parent in parents.items() if parent == pid)
    return found


def has_stopped_member(group: int) -> bool:
    """Return whether a signal has stopped a member of the group."""
    for pid in group_members(group):
        with contextlib.suppress(OSError):
            if process_stat(pid)[0] == "T":
                return True
    return False


def open_files(group: int) -> Iterator[tuple[str, str]]:
    """Yield the name, such as "socket:[1234]", and the path in /proc of each file of a group or its descendants."""
    pids = group_members(group)
    for pid in pids:  # The list grows as the loop finds descendants.
        with contextlib.suppress(OSError):
            for file in Path(f"/proc/{pid}/task").glob("*/children"):
                children = set(map(int, file.read_text().split()))
                pids.extend(children - set(pids))
            for name in os.listdir(f"/proc/{pid}/fd"):  # noqa: PTH208
                with contextlib.suppress(OSError):
                    link = f"/proc/{pid}/fd/{name}"
                    yield os.readlink(link), link  # noqa: PTH115


def _is_shell(pid: int) -> bool:
    with contextlib.suppress(OSError):
        program = Path(f"/proc/{pid}/exe").readlink()
        return program.name.removesuffix(" (deleted)") in SHELLS  # An upgrade may have replaced the file.
    return False
