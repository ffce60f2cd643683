# The varints, byte arrays and strings of lib0, the binary encoding of Yjs. All input is read through a Reader, which
# checks its bounds. All arrays are bytearrays, so that an exception cannot leak one.


class MalformedError(ValueError):
    """A message, update or awareness state is invalid."""


class TooLargeError(MalformedError):
    """An update or a document has too many structs."""


cdef object checkpoint = None
cdef Py_ssize_t steps = 0


def set_checkpoint(function):
    """Have `function` called many times per millisecond during long operations. It may switch to other greenlets."""
    global checkpoint
    checkpoint = function


# Count `amount` steps of work, each of some tens of nanoseconds.
cdef inline int work(size_t amount) except -1:
    global steps
    steps += amount
    # Long operations call the checkpoint function regularly, so that other greenlets can run.
    while steps > STEPS_PER_CHECKPOINT:
        steps -= STEPS_PER_CHECKPOINT
        if checkpoint is not None:
            checkpoint()
    return 0


@cython.final
cdef class Reader:
    """Decodes `data`. Every method raises MalformedError for invalid or truncated input."""

    cdef const uint8_t *p
    cdef size_t at, end
    cdef object owner
    cdef bint is_validated  # The input is a struct that has been validated before.
    cdef bint is_split  # The first half of the surrogate pair at `at` has been consumed.

    def __cinit__(self, bytes data not None):
        self.owner = data
        self.p = <const uint8_t *>PyBytes_AS_STRING(data)
        self.end = len(data)

    def __bool__(self):
        """Return whether any input remains."""
        return self.at < self.end

    cdef const uint8_t *take(self, uint64_t size) except NULL:
        if size > self.end - self.at:
            raise MalformedError(
                f"truncated Yjs data: expected {size} bytes at byte {self.at}, but only {self.end - self.at} remain"
            )
        self.at += size
        return self.p + self.at - size

    cdef int byte(self) except -1:
        return self.take(1)[0]

    cpdef int64_t number(self) except -1:
        """Read an unsigned varint of at most 53 bits, the limit of JavaScript's integers."""
        cdef uint64_t value
        cdef const char *begin = <const char *>self.p + self.at
        cdef const char *after = fc_get_varint(begin, <const char *>self.p + self.end, &value)
        if after == NULL or value >> 53:
            raise MalformedError(f"invalid Yjs data: the varint at byte {self.at} is truncated or too large")
        self.at += after - begin
        return value

    cpdef int64_t count(self, int64_t limit, str items) except -1:
        """Read a number of `items`, which must be at most `limit`."""
        cdef int64_t count = self.number()
        if count > limit:
            raise MalformedError(f"the Yjs message is too large: it must not list more than {limit} {items}")
        return count

    cdef fc_slice span(self) except *:
        cdef size_t size = self.number()
        return fc_slice(<const char *>self.take(size), size)

    def block(self):
        """Read a byte array that is prefixed with its length."""
        cdef fc_slice span = self.span()
        return span.p[:span.n]

    cdef fc_slice text(self) except *:
        cdef fc_slice span = self.span()
        if not self.is_validated:
            check_utf8(span)
        return span

    cpdef finish(self):
        """Check that no input remains."""
        if self.at < self.end:
            raise MalformedError(f"unexpected data after byte {self.at}, where the Yjs message should end")


cdef int check_utf8(fc_slice text) except -1:
    cdef uint8_t state = 0
    cdef size_t valid = fc_utf8_check(&state, text.p, text.n)
    if valid < text.n or state:
        raise MalformedError(f"invalid Yjs data: a string must be valid UTF-8, but is not at its byte {valid}")
    return work(text.n // BYTES_PER_STEP)


cdef inline bint equals(fc_slice text, const char *word) noexcept:
    return text.n == strlen(word) and memcmp(text.p, word, text.n) == 0


cdef int put(bytearray out, const void *p, size_t size) except -1:
    cdef size_t length = len(out)
    PyByteArray_Resize(out, length + size)
    if size:
        memcpy(PyByteArray_AS_STRING(out) + length, p, size)
    return work(size // BYTES_PER_STEP)


cdef int put_number(bytearray out, uint64_t value) except -1:
    cdef char[10] encoded
    return put(out, encoded, fc_put_varint(encoded, value) - &encoded[0])


def number(uint64_t value):
    """Encode an unsigned integer as a varint."""
    cdef char[10] encoded
    return encoded[:fc_put_varint(encoded, value) - &encoded[0]]


cdef size_t rank(const uint32_t *values, size_t count, size_t stride, uint64_t clock) noexcept:
    """Return how many of `count` increasing values are at most `clock`. The values are `stride` elements apart."""
    cdef size_t low = 0
    cdef size_t high = count
    cdef size_t middle
    while low < high:
        middle = (low + high) // 2
        if values[middle * stride] <= clock:
            low = middle + 1
        else:
            high = middle
    return low
