"""The number of CPUs that this process may use."""

import os
from collections import namedtuple

from libc.stdint cimport uint32_t


cdef extern from "fc/base/cgroup.h" nogil:
    ctypedef struct fc_cpus:
        uint32_t count, affinity
    fc_cpus fc_available_cpus(const char *root)

__all__ = ["Cpus", "available_cpus"]


class Cpus(namedtuple("Cpus", "usable affinity")):
    """The number of CPUs available to this process.

    Attributes:
        usable: The lower of `affinity` and the cgroup's CPU quota.
        affinity: The number of CPUs in the affinity mask.
    """

    __slots__ = ()

    def __str__(self):
        if self.usable < self.affinity:
            return f"{self.usable} (cgroup quota; the affinity mask has {self.affinity})"
        return f"{self.usable} (affinity mask)"


def available_cpus(root=""):
    """Read the affinity mask and the CPU quotas of this process's cgroup and its ancestors. Quotas are rounded up.

    Args:
        root: The directory that contains `proc` and `sys`, for tests.
    """
    cdef bytes prefix = os.fsencode(root)
    cdef fc_cpus cpus = fc_available_cpus(prefix)
    return Cpus(cpus.count, cpus.affinity)
