"""Verifies the internal invariants of a JobIndex."""

from fastcore.jobindex cimport JobIndex, fc_jobindex


cdef extern from "test/ds/jobindex_check.h":
    const char *jobindex_check(const fc_jobindex *ix)


def check(JobIndex index not None):
    """Raise AssertionError if the index is corrupt. This takes O(n)."""
    cdef const char *error = jobindex_check(index.index)
    if error != NULL:
        raise AssertionError(error.decode())
