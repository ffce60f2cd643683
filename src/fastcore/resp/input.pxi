# The buffer of received but unparsed bytes (struct Input).

# A bytes object of at least this size is referenced instead of copied. Smaller ones are cheaper to copy.
cdef size_t KEEP_MIN = 2048
cdef size_t MIN_CAPACITY = 256


cdef void input_clear(Input *input) noexcept:
    """Empty the buffer but keep its allocation."""
    Py_CLEAR(input.held)
    input.data = input.own
    input.pos = 0
    input.end = 0


cdef void input_free(Input *input) noexcept:
    Py_CLEAR(input.held)
    free(input.own)
    input.own = NULL
    input.data = NULL
    input.capacity = 0
    input.pos = 0
    input.end = 0


cdef int input_append(Input *input, const char *p, size_t n, size_t spare) except -1:
    """Append `n` bytes from `p` to the input buffer.

    `spare` is the capacity in bytes that an empty buffer may keep, or 0 for no limit. A larger empty buffer is shrunk
    first.
    """
    cdef size_t unparsed = input.end - input.pos
    cdef size_t capacity
    cdef char *new_buffer
    if unparsed == 0:
        input_clear(input)
        if spare and input.capacity > spare and n <= spare:
            input_free(input)
    if input.held != NULL or input.capacity - input.end < n:
        # Make space for the new bytes. Move the unparsed bytes to the front of the buffer only if that frees at least
        # as many bytes as it copies. Otherwise allocate a buffer of at least twice their size. Either way, the total
        # copying stays linear in the input size.
        if input.held == NULL and input.pos >= unparsed and input.capacity - unparsed >= n:
            memmove(input.own, input.own + input.pos, unparsed)
        else:
            capacity = max(input.capacity, MIN_CAPACITY)
            while capacity < unparsed + max(n, unparsed):
                capacity *= 2
            new_buffer = <char *>malloc(capacity)
            if new_buffer == NULL:
                raise MemoryError
            if unparsed:
                memcpy(new_buffer, input.data + input.pos, unparsed)
            free(input.own)
            Py_CLEAR(input.held)
            input.own = new_buffer
            input.capacity = capacity
        input.data = input.own
        input.pos = 0
        input.end = unparsed
    memcpy(input.own + input.end, p, n)
    input.end += n
    return 0
