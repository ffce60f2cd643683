"""Request path normalization (cext/proxy/router/path.c)."""

from libc.stdint cimport uint32_t
from libc.stdlib cimport free, malloc


cdef extern from "fc/proxy/path.h" nogil:
    enum:
        FC_PATH_MERGE_SLASHES
        FC_PATH_REFUSE_ENCODED_SLASH
    ctypedef enum fc_path_result:
        FC_PATH_SAME
        FC_PATH_CHANGED
    fc_path_result fc_path_normalise(const char *src, size_t n, uint32_t flags, char *out, size_t cap, size_t *at)
    const char *fc_path_error_text(fc_path_result result)


def normalise(bytes path not None, *, bint merge_slashes=False, bint refuse_encoded_slash=False):
    """Normalize the percent-encoding of a path and then remove its dot segments (RFC 3986, section 6.2.2).

    Args:
        merge_slashes: Replace repeated slashes with one.
        refuse_encoded_slash: Reject %2F and %5C. By default they are kept, and are never treated as separators.

    Returns:
        The normalized path, which is `path` itself if nothing changed.

    Raises:
        ValueError: The path has an invalid escape or a NUL, or does not begin with "/". The message has the offset.
    """
    cdef size_t n = len(path)
    cdef size_t at = 0  # Receives the length of the output, or the offset of an error.
    cdef uint32_t flags = 0
    if merge_slashes:
        flags |= FC_PATH_MERGE_SLASHES
    if refuse_encoded_slash:
        flags |= FC_PATH_REFUSE_ENCODED_SLASH
    cdef char *out = <char *>malloc(n + 1)  # The extra byte avoids an allocation of 0 bytes, which may return NULL.
    if out == NULL:
        raise MemoryError
    try:
        result = fc_path_normalise(path, n, flags, out, n, &at)
        if result == FC_PATH_SAME:
            return path
        if result == FC_PATH_CHANGED:
            return out[:at]
        raise ValueError(f"invalid URL path: {fc_path_error_text(result).decode()} (at offset {at})")
    finally:
        free(out)
