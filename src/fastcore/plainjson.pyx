"""Checks that run for every job of `fastcore.tasks`: they find the calls whose arguments need no encoding."""

from cpython.long cimport PyLong_AsLongLongAndOverflow
from cpython.unicode cimport PyUnicode_1BYTE_KIND, PyUnicode_DATA, PyUnicode_KIND, PyUnicode_READ
from libc.math cimport isfinite

cdef enum:
    DEPTH_LIMIT = 200

cdef str tag_key = "$fastcore"

MAX_DEPTH = DEPTH_LIMIT
TAG = tag_key


def is_plain(value):
    """Return whether JSON and MessagePack both restore `value` with the same types, and it contains no type tag."""
    return plain_value(value, 0)


def are_plain(values):
    """Return whether `is_plain` holds for each of `values`."""
    for value in values:
        if not plain_value(value, 0):
            return False
    return True


def are_instances(values, tuple classes not None):
    """Return whether each of `values` is an instance of the class at the same index. Missing classes never match."""
    return match(values, classes, False)


def are_plain_instances(values, tuple classes not None, Py_ssize_t least):
    """Return whether there are at least `least` values, and both `are_instances` and `are_plain` hold."""
    return len(values) >= least and match(values, classes, True)


cdef bint match(values, tuple classes, bint must_be_plain) except -1:
    cdef Py_ssize_t index = 0
    for value in values:
        if index == len(classes):
            return False
        expected = classes[index]
        if expected is not object and not isinstance(value, expected):
            return False
        if must_be_plain and not plain_value(value, 0):
            return False
        index += 1
    return True


cdef bint plain_value(value, int depth) except -1:
    cdef int overflow = 0
    cls = type(value)
    if cls is str:
        return not has_surrogates(value)
    if cls is int:
        PyLong_AsLongLongAndOverflow(value, &overflow)
        return overflow == 0
    if value is None or cls is bool:
        return True
    if cls is float:
        return isfinite(<double>value)
    if depth >= DEPTH_LIMIT:
        return False
    if cls is list:
        for item in <list>value:
            if not plain_value(item, depth + 1):
                return False
        return True
    if cls is dict:
        for key, item in (<dict>value).items():
            if type(key) is not str or has_surrogates(key) or not plain_value(item, depth + 1):
                return False
        return tag_key not in <dict>value
    return False


cdef bint has_surrogates(str text) except -1:
    cdef Py_ssize_t index
    cdef Py_ssize_t length = len(text)
    cdef int kind = PyUnicode_KIND(text)
    cdef void *data = PyUnicode_DATA(text)
    if kind != PyUnicode_1BYTE_KIND:
        for index in range(length):
            if 0xD800 <= PyUnicode_READ(kind, data, index) <= 0xDFFF:
                return True
    return False
