"""Glob patterns with the syntax of Redis (fc/base/glob.h). `fnmatch` has other rules for character classes."""

from fastcore._internal.cbase cimport fc_slice

import re

__all__ = ["escape", "matches"]

cdef extern from "fc/base/glob.h" nogil:
    bint fc_glob(fc_slice pattern, fc_slice text, bint ignore_case)


def matches(bytes pattern not None, bytes text not None):
    """Return whether `SCAN MATCH pattern` would list the key `text`."""
    return fc_glob(fc_slice(pattern, len(pattern)), fc_slice(text, len(text)), False)


def escape(str text not None):
    """Return a pattern that matches only `text`."""
    return re.sub(r"[*?[\\]", r"\\\g<0>", text)
