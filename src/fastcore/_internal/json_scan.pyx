"""Validation of JSON without decoding it (fc/proto/json.h)."""

from fastcore._internal.cbase cimport fc_slice

__all__ = ["is_portable"]

cdef extern from "fc/proto/json.h" nogil:
    const char *fc_json_skip_space(const char *p, const char *end)
    const char *fc_json_value(const char *p, const char *end, fc_slice *value)


def is_portable(bytes text not None):
    """Return whether `text`, which must be valid UTF-8, is JSON that every parser accepts.

    Such JSON is nested at most 512 levels deep, and has neither a lone surrogate nor a number that might overflow.
    """
    cdef const char *start = text
    cdef const char *end = start + len(text)
    cdef fc_slice value
    cdef const char *after = fc_json_value(start, end, &value)
    return after != NULL and fc_json_skip_space(after, end) == end
