# Reply encoding, for servers.


class SimpleString(bytes):
    """Bytes that `encode` writes as a RESP simple string, such as "+OK". They must not contain CR or LF."""


class Verbatim(bytes):
    """Bytes that `encode` writes as a RESP3 verbatim string, or as a bulk string in RESP2.

    `format` must be three ASCII characters, such as "txt" or "mkd".
    """

    def __new__(cls, data, format="txt"):
        self = super().__new__(cls, data)
        if len(format) != 3 or not format.isascii():
            raise ValueError(
                f"a verbatim string's format must be three ASCII characters, such as 'txt', not {format!r}"
            )
        self.format = format
        return self


class BigNumber(int):
    """An int that `encode` writes as a RESP3 big number even if it fits in 64 bits, or as a bulk string in RESP2."""


class WithAttributes:
    """A value that `encode` precedes with a RESP3 attribute map. In RESP2, the attributes are omitted."""

    __slots__ = ("attributes", "value")

    def __init__(self, value, attributes):
        self.value = value
        self.attributes = attributes

    def __reduce__(self):
        return type(self), (self.value, self.attributes)


cdef class Encoding:
    """The output buffer and settings of one `encode` call."""

    cdef fc_resp_out out
    cdef int max_depth

    def __cinit__(self):
        self.out = fc_resp_out_growing(<size_t>-1 >> 1, 2)

    def __dealloc__(self):
        fc_resp_out_free(&self.out)

    cdef int put(self, value, int depth) except -1:
        """Encode `value`, which is nested `depth` levels deep. The common exact types are tested first, for speed."""
        cdef Py_ssize_t n
        cdef const char *p
        cdef object kind = type(value)
        if kind is bytes:
            fc_resp_put_blob(&self.out, PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
        elif kind is str:
            p = PyUnicode_AsUTF8AndSize(value, &n)
            fc_resp_put_blob(&self.out, p, n)
        elif kind is int:
            self.put_int(value)
        elif kind is list or kind is tuple:
            self.put_elements(FC_RESP_ARRAY, value, depth)
        elif value is None:
            fc_resp_put_null(&self.out)
        elif kind is bool:
            fc_resp_put_boolean(&self.out, value)
        elif kind is float:
            fc_resp_put_double(&self.out, value)
        elif kind is dict:
            self.put_pairs(FC_RESP_MAP, value, depth)
        else:
            self.put_other(value, depth)
        return 0

    cdef int put_other(self, value, int depth) except -1:
        """Encode a value whose exact type `put` does not handle, such as an instance of a subclass."""
        if isinstance(value, SimpleString):
            if b"\r" in value or b"\n" in value:
                raise ValueError("a simple string must not contain CR or LF")
            fc_resp_put_simple(&self.out, PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
        elif isinstance(value, Verbatim):
            text = value.format.encode()
            fc_resp_put_verbatim(&self.out, PyBytes_AS_STRING(text), PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
        elif isinstance(value, BigNumber):
            self.put_big(value)
        elif isinstance(value, Exception):
            self.put_error(str(value).encode("utf-8", "surrogateescape"))
        elif isinstance(value, PushNotification):
            self.put_elements(FC_RESP_PUSH, value, depth)
        elif isinstance(value, WithAttributes):
            if self.out.protocol >= 3:  # RESP2 has no attributes.
                self.put_pairs(FC_RESP_ATTRIBUTE, value.attributes, depth)
            self.put(value.value, self.next_depth(depth))
        elif isinstance(value, (set, frozenset)):
            self.put_elements(FC_RESP_SET, value, depth)
        elif isinstance(value, (list, tuple)):
            self.put_elements(FC_RESP_ARRAY, value, depth)
        elif isinstance(value, dict):
            self.put_pairs(FC_RESP_MAP, value, depth)
        elif isinstance(value, int):
            self.put_int(value)
        elif isinstance(value, float):
            fc_resp_put_double(&self.out, value)
        elif isinstance(value, str):
            self.put(str.__str__(value), depth)  # This gives an exact str, and ignores a subclass's own `__str__`.
        elif isinstance(value, (bytes, bytearray, memoryview)):
            self.put(bytes(value), depth)
        else:
            raise TypeError(f"cannot encode type {type(value).__name__} as RESP")
        return 0

    cdef int put_int(self, value) except -1:
        cdef int overflow = 0
        cdef long long number = PyLong_AsLongLongAndOverflow(value, &overflow)
        if overflow:
            return self.put_big(value)
        fc_resp_put_integer(&self.out, number)
        return 0

    cdef int put_big(self, value) except -1:
        cdef bytes digits = int.__repr__(value).encode()
        fc_resp_put_big_number(&self.out, PyBytes_AS_STRING(digits), PyBytes_GET_SIZE(digits))
        return 0

    cdef int put_error(self, bytes text) except -1:
        if b"\r" in text or b"\n" in text:
            fc_resp_put_blob_error(&self.out, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
        else:
            fc_resp_put_error(&self.out, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
        return 0

    cdef int next_depth(self, int depth) except -1:
        if depth == self.max_depth:
            raise ValueError(
                f"cannot encode the reply: a value is nested deeper than {self.max_depth} levels (max_depth)"
            )
        return depth + 1

    cdef int put_elements(self, char kind, values, int depth) except -1:
        """Encode a collection as the RESP aggregate `kind`: an array, a set or a push."""
        cdef Py_ssize_t announced = len(values)
        cdef Py_ssize_t written = 0
        depth = self.next_depth(depth)
        fc_resp_put_aggregate(&self.out, kind, announced)
        for value in values:
            self.put(value, depth)
            written += 1
        return self.check_count(announced, written)

    cdef int put_pairs(self, char kind, values, int depth) except -1:
        """Encode a dict as the RESP aggregate `kind`: a map or attributes."""
        cdef Py_ssize_t announced = len(values)
        cdef Py_ssize_t written = 0
        depth = self.next_depth(depth)
        fc_resp_put_aggregate(&self.out, kind, announced)
        for key, value in values.items():
            self.put(key, depth)
            self.put(value, depth)
            written += 1
        return self.check_count(announced, written)

    cdef int check_count(self, Py_ssize_t announced, Py_ssize_t written) except -1:
        # The collection's length was written before its elements. If a different number of elements followed, the
        # client would misparse this reply and all later ones.
        if announced != written:
            raise RuntimeError("a list, set or dict changed its size while it was encoded")
        return 0


def encode(value, protocol=2, *, max_depth=128):
    """Encode a Python value as a RESP reply and return the bytes.

    None, bool, int, float, bytes-like objects, str, list, tuple, dict, set and frozenset map to the matching RESP
    types. An exception becomes an error reply with its message. Use PushNotification, SimpleString, Verbatim, BigNumber
    and WithAttributes for RESP types that have no Python equivalent.

    Args:
        protocol: 2 or 3. As in Redis, RESP2 encodes maps, sets and pushes as flat arrays; doubles, big numbers and
            verbatim strings as bulk strings; and booleans as 0 or 1.
        max_depth: Maximum nesting depth, from 1 to 1000.

    Raises:
        TypeError: The value contains an unsupported type.
        ValueError: `protocol` is invalid, or the value is nested too deeply or is circular.
    """
    cdef Encoding encoding = Encoding.__new__(Encoding)
    if protocol != 2 and protocol != 3:
        raise ValueError(f"the RESP protocol must be 2 or 3, not {protocol!r}")
    encoding.out.protocol = protocol
    encoding.max_depth = in_range("max_depth", max_depth, 1, 1000)
    encoding.put(value, 0)
    if encoding.out.failed:
        raise MemoryError
    return encoding.out.p[:encoding.out.n]
