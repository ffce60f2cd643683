"""The CPUs and the memory that this process may use.

Each limit is the smallest one of the process's cgroup and its visible ancestors, in cgroup v1 or v2. Files that are
missing or malformed set no limit. `root` is the directory that contains `proc` and `sys`.
"""

import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import NamedTuple

DEFAULT_MOUNT = "/sys/fs/cgroup"
DEFAULT_PERIOD_MICROSECONDS = 100_000
# The mounted cgroup, the mount point, the file system and its options, in a line of proc_pid_mountinfo(5).
MOUNT = re.compile(r"^(?:\S+ ){3}(\S+) (\S+) .* - (cgroup2?) .* (\S+)$", re.MULTILINE)


class Cpus(NamedTuple):
    usable: int
    """The lower of `affinity` and the cgroup's CPU quota, rounded up."""
    affinity: int
    """The number of CPUs in the affinity mask."""

    def __str__(self) -> str:
        if self.usable < self.affinity:
            return f"{self.usable} (cgroup quota; the affinity mask has {self.affinity})"
        return f"{self.usable} (affinity mask)"


def available_cpus(root: Path = Path("/")) -> Cpus:
    """Read the affinity mask and the CPU quotas."""
    usable = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    affinity = usable
    for directory in _directories(root, "cpu"):
        # Version 2 of cgroups has both numbers in one file, and version 1 has a file for each. Any may be missing.
        numbers = _read_numbers(directory, "cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us")
        quota, period, *_ = [*numbers, 0, 0]  # The padding turns a missing number into 0.
        if quota:
            period = period or DEFAULT_PERIOD_MICROSECONDS
            cpus_rounded_up = (quota + period - 1) // period
            usable = min(usable, cpus_rounded_up)
    return Cpus(usable, affinity)


def memory_limit(root: Path = Path("/")) -> int:
    """Return the memory limit in bytes, or 0 if there is none."""
    limits = []
    for directory in _directories(root, "memory"):
        limits += _read_numbers(directory, "memory.max", "memory.limit_in_bytes")
    return min((limit for limit in limits if limit), default=0)


def _directories(root: Path, controller: str) -> set[Path]:
    """Return the directories of this process's cgroups and of their ancestors, whose limits also apply."""
    directories = set()
    for mount, path in _locate(root, controller):
        for ancestor in (path, *path.parents):
            directories.add(root / mount.lstrip("/") / ancestor)
    return directories


def _locate(root: Path, controller: str) -> Iterator[tuple[str, PurePosixPath]]:
    """Yield the mount points at which this process's cgroup may be, each with the cgroup's path below it."""
    yield DEFAULT_MOUNT, PurePosixPath(controller)  # Some sandboxes have cgroup files here that /proc does not list.
    mounts = MOUNT.findall(_read(root / "proc/self/mountinfo"))
    # Each line is "ID:CONTROLLERS:PATH". The list of controllers is empty for cgroup v2.
    for controllers, own_path in re.findall(r"^\d+:([^:\n]*):(/.*)$", _read(root / "proc/self/cgroup"), re.MULTILINE):
        is_version_1 = bool(controllers)
        if is_version_1 and controller not in controllers.split(","):
            continue
        path = PurePosixPath(own_path)
        usual_mount = f"{DEFAULT_MOUNT}/{controller}" if is_version_1 else DEFAULT_MOUNT
        yield usual_mount, path.relative_to("/")
        for mounted_cgroup, mount_point, file_system, options in mounts:
            is_own_hierarchy = (controller in options.split(",")) if is_version_1 else (file_system == "cgroup2")
            # A container without a cgroup namespace sees its path on the host, although only its own cgroup is mounted.
            if is_own_hierarchy and path.is_relative_to(_unescape(mounted_cgroup)):
                yield _unescape(mount_point), path.relative_to(_unescape(mounted_cgroup))


def _unescape(path: str) -> str:
    """Decode the octal escapes, such as that of a space, in a path of /proc/self/mountinfo."""
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), path)


def _read_numbers(directory: Path, *names: str) -> list[int]:
    """Return the words of the files as positive numbers, with 0 for any other word, such as "max" or -1."""
    words = []
    for name in names:
        words += _read(directory / name).split()
    return [int(word) if word.isdecimal() else 0 for word in words]


def _read(path: Path) -> str:
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:
        return ""
