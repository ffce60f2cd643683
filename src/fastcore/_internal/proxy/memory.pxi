# Without no_gc, the cycle collector could empty `blocks` before __dealloc__ frees them.
@cython.final
@cython.no_gc
cdef class _Memory:
    """Owns the memory and the objects that one route table points to."""

    cdef list references
    cdef list blocks  # Addresses, as integers, of the C memory blocks that __dealloc__ must free.
    cdef dict shared  # Maps a value to the address of its C form, for structs that routes share.

    def __cinit__(self):
        self.references = []
        self.blocks = []
        self.shared = {}

    def __dealloc__(self):
        for block in self.blocks or ():
            PyMem_Free(<void *><size_t>block)

    cdef void *allocate(self, size_t n) except NULL:
        cdef void *p = PyMem_Calloc(1, n + 1)
        if p is NULL:
            raise MemoryError
        self.blocks.append(<size_t>p)
        return p

    cdef fc_slice bytes_of(self, bytes data):
        self.references.append(data)
        return fc_slice(data, len(data))

    cdef fc_slice slice(self, object text):
        """Return a slice of a str that may be written into a header. None is empty."""
        cdef bytes data = text.encode() if text else b""
        if b"\r" in data or b"\n" in data or b"\0" in data:
            raise ValueError("header text must not contain CR, LF or NUL")
        return self.bytes_of(data)

    cdef fc_slice *slices(self, object texts) except NULL:
        cdef fc_slice *slices = <fc_slice *>self.allocate(len(texts) * sizeof(fc_slice))
        for i, text in enumerate(texts):
            slices[i] = self.slice(text)
        return slices
