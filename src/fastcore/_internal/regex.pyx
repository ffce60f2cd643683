"""Linear-time regular expressions over bytes, for patterns from configuration files. They have RE2's syntax."""

cimport cython
from libc.stdint cimport uint32_t

from fastcore._internal.cbase cimport fc_slice

__all__ = ["Regex"]


cdef extern from "fc/proxy/regex.h" nogil:
    enum: FC_REGEX_ERROR_MAX
    ctypedef struct fc_regex:
        fc_slice literal
        uint32_t groups
        fc_slice *names
    fc_regex *fc_regex_new(fc_slice pattern, bint dot_all, char *error)
    void fc_regex_free(fc_regex *re)
    bint fc_regex_matches(const fc_regex *re, fc_slice text, fc_slice *captures)


@cython.final
cdef class Regex:
    """A compiled pattern of ASCII characters, in which other bytes are written as hexadecimal escapes.

    Attributes:
        literal: The bytes with which every match starts. May be empty.
        names: The name of each group in order, or "" for a group without one.

    Raises:
        ValueError: The pattern is malformed or too large, or uses backreferences or lookaround.
    """

    cdef fc_regex *re
    cdef readonly str pattern
    cdef readonly bytes literal
    cdef readonly tuple names

    def __cinit__(self, pattern):
        cdef char[FC_REGEX_ERROR_MAX] error
        cdef bytes source = pattern.encode("utf-8", "surrogatepass")
        self.re = fc_regex_new(fc_slice(source, len(source)), dot_all=False, error=error)
        if self.re == NULL:
            raise ValueError(f"{error.decode()} in regular expression {pattern!r}, which must have RE2's syntax")
        self.pattern = source.decode()
        self.literal = self.re.literal.p[:self.re.literal.n]
        self.names = tuple([self.re.names[i].p[:self.re.names[i].n].decode() for i in range(self.re.groups)])

    def __dealloc__(self):
        fc_regex_free(self.re)

    def matches(self, bytes text not None):
        """Return whether the pattern matches all of `text`."""
        return fc_regex_matches(self.re, fc_slice(text, len(text)), NULL)
