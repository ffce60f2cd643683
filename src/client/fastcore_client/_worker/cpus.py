"""The CPUs that the worker may use."""

import contextlib
import math
import os
from pathlib import Path, PurePosixPath


def cpus_in_affinity_mask() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def usable_cpus(root: Path = Path("/")) -> int:
    """Return the lowest of the affinity mask's size and the CPU quotas, rounded up, of this cgroup and its ancestors.

    A container without a cgroup namespace has its own cgroup mounted at the top, which is also an ancestor.
    """
    directories = {PurePosixPath(), PurePosixPath("cpu")}
    for line in _read_words(root / "proc/self/cgroup"):
        controllers, _, path = line.partition(":")[2].partition(":/")
        if not controllers or "cpu" in controllers.split(","):
            own = PurePosixPath("cpu" if controllers else "", path)
            directories |= {own, *own.parents}
    counts = [cpus_in_affinity_mask()]
    for directory in directories:
        for names in (["cpu.max"], ["cpu.cfs_quota_us", "cpu.cfs_period_us"]):
            words = [word for name in names for word in _read_words(root / "sys/fs/cgroup" / directory / name)]
            with contextlib.suppress(ValueError, ZeroDivisionError):  # The files are missing, or the quota is "max".
                quota, period = map(int, words)
                counts.append(math.ceil(quota / period))
    return min(count for count in counts if count > 0)


def _read_words(path: Path) -> list[str]:
    try:
        return path.read_text(errors="replace").split()
    except OSError:
        return []
