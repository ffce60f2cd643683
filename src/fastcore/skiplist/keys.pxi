# Order-preserving encoding of Python keys.
#
# An int is 8 big-endian bytes with the sign bit flipped. A float is its bit pattern in the same form, with all bits
# flipped if it is negative; -0.0 is encoded as 0.0. A str is UTF-8, which sorts by code point. Bytes are unchanged.
#
# A tuple is the concatenation of its elements. In variable-length elements, zero bytes are escaped as 00 FF and the
# terminator is 00 00, so that a prefix sorts first. Elements at the same position must have the same type.

from cpython.bytes cimport PyBytes_Check, PyBytes_FromStringAndSize
from cpython.float cimport PyFloat_AS_DOUBLE, PyFloat_Check
from cpython.long cimport PyLong_AsDouble, PyLong_AsLongLongAndOverflow, PyLong_Check
from cpython.tuple cimport PyTuple_Check
from cpython.unicode cimport PyUnicode_AsUTF8AndSize, PyUnicode_Check, PyUnicode_DecodeUTF8
from libc.math cimport fabs
from libc.stdint cimport int64_t
from libc.string cimport memchr, memcpy

from fastcore._internal.cbase cimport slice_of


cdef extern from "fc/base/bytes.h":
    uint64_t fc_be64(uint64_t word) nogil


cdef enum:
    INT = 1
    FLOAT
    STR
    BYTES
    TUPLE

cdef list KINDS = [None, int, float, str, bytes, tuple]
cdef uint64_t TOP = <uint64_t>1 << 63
cdef double EXACT = 9007199254740992.0  # Every integer below 2**53 is exact as a double.


cdef int kind_of(object key) except -1:
    if PyLong_Check(key):
        return INT
    if PyUnicode_Check(key):
        return STR
    if PyFloat_Check(key):
        return FLOAT
    if PyBytes_Check(key):
        return BYTES
    if PyTuple_Check(key):
        return TUPLE
    raise TypeError(f"key must be int, float, str, bytes or a tuple of these, not {type(key).__name__}")


cdef int kind_named(object kind) except -1:
    if kind in KINDS[1:]:
        return KINDS.index(kind)
    raise TypeError(
        "the key type must be int, float, str, bytes, tuple or a tuple of element types such as (int, str), "
        f"not {kind!r}"
    )


cdef uint64_t word_of_int(object key) except? 1:
    cdef int overflow = 0
    cdef int64_t number = PyLong_AsLongLongAndOverflow(key, &overflow)
    if overflow:
        raise OverflowError("an int key must fit in 64 bits (signed)")
    return fc_be64(<uint64_t>number ^ TOP)


cdef uint64_t word_of_float(object key) except? 1:
    """Return a number as a big-endian word whose bytes sort in the same order as the numbers."""
    cdef double number
    cdef uint64_t bits
    if PyFloat_Check(key):
        number = PyFloat_AS_DOUBLE(key)
        if number != number:
            raise ValueError("a key must not be NaN")
    else:
        number = PyLong_AsDouble(key)
        if fabs(number) >= EXACT and int(number) != key:  # Below EXACT, a double holds every integer exactly.
            raise OverflowError("cannot use this int as a float key because it would be rounded")
    if number == 0:  # -0.0 equals 0.0, so both must have the same encoding.
        number = 0.0
    memcpy(&bits, &number, 8)
    # Setting the sign bit sorts positive numbers last. Inverting a negative number reverses its order.
    return fc_be64(~bits if bits & TOP else bits ^ TOP)


cdef object float_of_word(uint64_t word):
    cdef double number
    word = fc_be64(word)
    word = word ^ TOP if word & TOP else ~word
    memcpy(&number, &word, 8)
    return number


@cython.final
cdef class KeyCodec:
    def __cinit__(self, spec):
        fc_grow_init(&self.buffer, <size_t>-1)
        self.shape = []
        if spec is None:
            return
        self.declared = True
        if isinstance(spec, tuple):
            self.kind = TUPLE
            self.shape_declared = True
            for element in spec:
                if element is tuple:
                    raise TypeError("a tuple key must not contain nested tuples")
                self.shape.append(kind_named(element))
        else:
            self.kind = kind_named(spec)

    def __dealloc__(self):
        fc_grow_reset(&self.buffer, 0)

    cdef int encode(self, object key, bint infer_type, fc_slice *out) except -1:
        """Point `out` at bytes that sort in the same order as `key`. With `infer_type`, remember the key's type."""
        # `self.kind` is 0 until the type is declared or inferred.
        cdef int kind = self.kind if self.kind else kind_of(key)
        if kind == TUPLE:
            if not PyTuple_Check(key):
                raise TypeError(f"key must be tuple, not {type(key).__name__}")
            self.encode_tuple(key, infer_type, out)
        else:
            self.encode_kind(key, kind, out)
        if out.n > FC_SKIPLIST_KEY_MAX:
            raise ValueError(f"a key of {out.n} bytes exceeds the maximum of {FC_SKIPLIST_KEY_MAX}")
        if infer_type:
            self.kind = kind
        return 0

    cdef int encode_kind(self, object key, int kind, fc_slice *out) except -1:
        """Point `out` at the encoding of a key that is not a tuple. It is valid until the codec is used again."""
        cdef uint64_t word
        cdef Py_ssize_t size
        if kind == INT and PyLong_Check(key):
            word = word_of_int(key)
        elif kind == FLOAT and (PyFloat_Check(key) or PyLong_Check(key)):
            word = word_of_float(key)
        elif kind == STR and PyUnicode_Check(key):
            try:
                out.p = PyUnicode_AsUTF8AndSize(key, &size)
                out.n = size
            except UnicodeEncodeError:  # The key contains a lone surrogate.
                self.held = str.encode(key, "utf-8", "surrogatepass")
                out[0] = slice_of(self.held)
            return 0
        elif kind == BYTES and PyBytes_Check(key):
            out[0] = slice_of(<bytes>key)
            return 0
        else:
            raise TypeError(f"key must be {KINDS[kind].__name__}, not {type(key).__name__}")
        memcpy(self.word, &word, 8)
        out.p = self.word
        out.n = 8
        return 0

    cdef int encode_tuple(self, tuple key, bint infer_type, fc_slice *out) except -1:
        """Point `out` at the concatenated elements of `key`. With `infer_type`, remember the types of new positions."""
        cdef fc_slice part
        cdef int kind
        cdef Py_ssize_t i
        cdef Py_ssize_t known = len(self.shape)
        if self.shape_declared and len(key) > known:
            raise TypeError(f"the declared key type allows tuples of at most {known} elements, not {len(key)}")
        new_kinds = []
        self.buffer.len = 0
        for i in range(len(key)):
            if i < known:
                kind = self.shape[i]
            else:
                kind = kind_of(key[i])
                if kind == TUPLE:
                    raise TypeError("a tuple key must not contain nested tuples")
                new_kinds.append(kind)
            self.encode_kind(key[i], kind, &part)
            if kind == STR or kind == BYTES:
                self.add_escaped(part.p, part.n)
            else:
                self.add(part.p, part.n)
        if infer_type and new_kinds:
            self.shape.extend(new_kinds)
        out.p = self.buffer.p
        out.n = self.buffer.len
        return 0

    cdef int add(self, const char *p, size_t n) except -1:
        if not fc_grow_add(&self.buffer, p, n):
            raise MemoryError
        return 0

    cdef int add_escaped(self, const char *p, size_t n) except -1:
        """Append a string with each zero byte escaped as 00 FF, and the terminator 00 00, so that a prefix sorts first.
        """
        cdef const char *end = p + n
        cdef const char *zero
        while True:
            zero = <const char *>memchr(p, 0, end - p)
            if zero == NULL:
                self.add(p, end - p)
                return self.add(b"\0\0", 2)
            self.add(p, zero - p)
            self.add(b"\0\xff", 2)
            p = zero + 1

    cdef object decode(self, fc_slice encoded):
        """Return the Python key that `encode` turned into `encoded`."""
        cdef uint64_t word
        cdef const char *end = encoded.p + encoded.n
        cdef const char *terminator
        if self.kind == STR:
            return PyUnicode_DecodeUTF8(<char *>encoded.p, encoded.n, "surrogatepass")
        if self.kind == BYTES:
            return PyBytes_FromStringAndSize(encoded.p, encoded.n)
        # A number is a big-endian word. The sign bit (TOP) of an int is flipped, so that negative ones sort first.
        if self.kind != TUPLE:
            memcpy(&word, encoded.p, 8)
            return float_of_word(word) if self.kind == FLOAT else <int64_t>(fc_be64(word) ^ TOP)
        elements = []
        for kind in self.shape:
            if encoded.p == end:  # This tuple is shorter than the longest one.
                break
            if kind == INT or kind == FLOAT:
                memcpy(&word, encoded.p, 8)
                elements.append(float_of_word(word) if kind == FLOAT else <int64_t>(fc_be64(word) ^ TOP))
                encoded.p += 8
                continue
            terminator = <const char *>memchr(encoded.p, 0, end - encoded.p)
            while terminator[1] != 0:  # 00 FF is an escaped zero byte, and only 00 00 ends the element.
                terminator = <const char *>memchr(terminator + 2, 0, end - terminator - 2)
            text = PyBytes_FromStringAndSize(encoded.p, terminator - encoded.p).replace(b"\0\xff", b"\0")
            elements.append(text.decode("utf-8", "surrogatepass") if kind == STR else text)
            encoded.p = terminator + 2
        return tuple(elements)

    cdef void reset_inferred_type(self) noexcept:
        """Reset the inferred key type after the list has been cleared."""
        if not self.declared:
            self.kind = 0
        if not self.shape_declared:
            self.shape.clear()

    cdef object spec(self):
        """Return the key type in the format of the `key` argument, or None if it is not yet known."""
        if self.kind == TUPLE and (self.shape_declared or self.shape):
            return tuple([KINDS[kind] for kind in self.shape])
        return KINDS[self.kind]

    cdef uint64_t tag(self) except? 0:
        """Encode the key type as an integer, to verify that all processes use the same type."""
        cdef uint64_t tag = self.kind
        if self.kind == TUPLE:
            if not self.shape_declared or not 1 <= len(self.shape) <= 16:
                raise TypeError("the key type must be int, float, str, bytes or a tuple of 1 to 16 of these types")
            for kind in self.shape:
                tag = tag << 3 | <int>kind  # Each kind fits in three bits.
        return tag
