"""The number of CPUs that this process may use."""

import os
from typing import NamedTuple

__all__ = ["Cpus", "available_cpus"]

class Cpus(NamedTuple):
    """`affinity` counts the CPUs in the affinity mask. `usable` is lower if a cgroup's CPU quota allows fewer."""

    usable: int
    affinity: int

def available_cpus(root: str | os.PathLike[str] = "") -> Cpus:
    """Read the affinity mask and the CPU quotas of this process's cgroup and its ancestors. Quotas are rounded up.

    Args:
        root: The directory that contains `proc` and `sys`, for tests.
    """
