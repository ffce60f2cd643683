"""Fast checks of whether task arguments are plain JSON values, which can be serialized without type information."""

from cpython.long cimport PyLong_AsLongLongAndOverflow
from cpython.unicode cimport PyUnicode_1BYTE_KIND, PyUnicode_DATA, PyUnicode_KIND, PyUnicode_READ
from libc.math cimport isfinite

cdef enum:
    DEPTH_LIMIT = 200

cdef str tag_key = "$fastcore"

MAX_DEPTH = DEPTH_LIMIT
TAG = tag_key


def is_plain(value):
    """Return whether `value` survives a JSON or MessagePack round trip and lacks the reserved dict key "$fastcore"."""
    return plain_value(value, 0)


def are_plain(values):
    """Return whether `is_plain` holds for each of `values`."""
    for value in values:
        if not plain_value(value, 0):
            return False
    return True


def has_shape(value, shape):
    """Return whether `value` has `shape`.

    A shape is a class, a tuple of alternative shapes, `[shape]` for a list of such items, or `{str: shape}` for a
    dictionary with string keys and such values.
    """
    return matches(value, shape)


def have_shapes(values, tuple shapes not None):
    """Return whether `has_shape(values[i], shapes[i])` holds for all values. False if there are too few `shapes`."""
    return all_match(values, shapes, False)


def have_plain_shapes(values, tuple shapes not None, Py_ssize_t min_count):
    """Return whether `values` has at least `min_count` items, and each is a JSON value of the type at its index in
    `shapes`.
    """
    return len(values) >= min_count and all_match(values, shapes, True)


cdef bint all_match(values, tuple shapes, bint must_be_plain) except -1:
    cdef Py_ssize_t index = 0
    for value in values:
        if index == len(shapes) or not matches(value, shapes[index]):
            return False
        if must_be_plain and not plain_value(value, 0):
            return False
        index += 1
    return True


cdef bint matches(value, shape) except -1:
    """Return whether `value` matches the type description `shape`, whose format `has_shape` documents."""
    if shape is object or shape is type(value):
        return True
    kind = type(shape)
    if kind is tuple:
        for alternative in <tuple>shape:
            if matches(value, alternative):
                return True
        return False
    if kind is list:
        if type(value) is not list:
            return False
        inner = (<list>shape)[0]
        for item in <list>value:
            if not matches(item, inner):
                return False
        return True
    if kind is dict:
        if type(value) is not dict:
            return False
        inner = (<dict>shape)[str]
        for key, item in (<dict>value).items():
            if type(key) is not str or not matches(item, inner):
                return False
        return True
    return isinstance(value, shape)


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
