"""The number of CPUs that this process may use."""

import os
from typing import NamedTuple

__all__ = ["Cpus", "available_cpus"]

class Cpus(NamedTuple):
    """The number of CPUs available to this process.

    Attributes:
        usable: The lower of `affinity` and the cgroup's CPU quota.
        affinity: The number of CPUs in the affinity mask.
    """

    usable: int
    affinity: int

def available_cpus(root: str | os.PathLike[str] = "") -> Cpus:
    """Read the affinity mask and the CPU quotas of this process's cgroup and its ancestors. Quotas are rounded up.

    Args:
        root: The directory that contains `proc` and `sys`, for tests.
    """
