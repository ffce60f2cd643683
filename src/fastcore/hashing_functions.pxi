# Stateless hash functions and checksums. Included by hashing.pyx.

# crc32c releases the GIL for inputs of at least this many bytes (about 100 microseconds of work). For smaller inputs,
# releasing and reacquiring the GIL is not worth its cost.
cdef Py_ssize_t NOGIL_MIN_BYTES = 1 << 20


cdef fc_hash_key key_of(bytes key) except *:
    """Convert a 16-byte hash key to the two little-endian words that SipHash takes."""
    cdef fc_hash_key words = fc_hash_key(0, 0)
    cdef unsigned i
    if key is None or len(key) != 16:
        raise ValueError(f"the hash key must be 16 bytes, not {0 if key is None else len(key)}")
    for i in range(8):
        words.k0 |= <uint64_t><unsigned char>key[i] << (8 * i)
        words.k1 |= <uint64_t><unsigned char>key[i + 8] << (8 * i)
    return words


cdef uint64_t keyed(const fc_hash_key *key, const char *p, size_t n) noexcept nogil:
    return fc_hash(key, p, n)


cdef uint32_t crc(uint32_t value, const char *p, size_t n) noexcept nogil:
    return fc_crc32c(value, p, n)


def random_key():
    """Return a secure random 16-byte hash key, for tables whose keys come from untrusted input."""
    return os.urandom(16)


def siphash13(data, bytes key not None=bytes(16)):
    """Return the 64-bit SipHash-1-3 of a bytes-like object. CPython uses the same function to hash bytes.

    With a secret `key` from `random_key()`, the hash resists hash-flooding attacks.

    Raises:
        ValueError: `key` is not 16 bytes long.
    """
    cdef fc_hash_key words = key_of(key)
    cdef Py_buffer view
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    cdef uint64_t digest = fc_hash(&words, view.buf, view.len)
    PyBuffer_Release(&view)
    return digest


# An alias for callers that need a keyed 64-bit hash but no specific algorithm.
hash64 = siphash13


def crc32c(data, uint32_t value=0):
    """Return the CRC-32C (Castagnoli, RFC 3720) of a bytes-like object, continuing from the checksum `value`."""
    cdef Py_buffer view
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    if view.len < NOGIL_MIN_BYTES:
        value = fc_crc32c(value, view.buf, view.len)
    else:
        with nogil:
            value = fc_crc32c(value, view.buf, view.len)
    PyBuffer_Release(&view)
    return value


def crc32c_mask(uint32_t value):
    """Return a reversibly scrambled form of a CRC for storage, as LevelDB does. `crc32c_unmask` reverses it.

    Stored CRCs are masked because a CRC is weak over data that itself contains plain CRCs.
    """
    return fc_crc32c_mask(value)


def crc32c_unmask(uint32_t value):
    """Recover the original checksum from the result of `crc32c_mask`."""
    return fc_crc32c_unmask(value)


def crc16(data, uint16_t value=0):
    """Return the CRC-16/XMODEM of a bytes-like object, continuing from the checksum `value`."""
    cdef Py_buffer view
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    value = fc_crc16(value, view.buf, view.len)
    PyBuffer_Release(&view)
    return value


def crc16_slot(key):
    """Return the Redis Cluster hash slot of `key`, from 0 to 16383.

    If the key has a non-empty hash tag (the bytes between the first '{' and the next '}'), only the tag is hashed.
    """
    cdef Py_ssize_t size
    cdef const char *utf8
    if isinstance(key, bytes):
        return fc_crc16_slot(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
    if isinstance(key, str):
        utf8 = PyUnicode_AsUTF8AndSize(key, &size)
        return fc_crc16_slot(utf8, size)
    return crc16_slot(bytes(memoryview(key)))
