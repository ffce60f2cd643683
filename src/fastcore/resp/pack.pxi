# Command serialization, for clients.

cdef enum:
    # Commands with up to this many arguments are packed using a stack array (40 bytes per argument) instead of the
    # heap.
    ARGS_INLINE = 16


cdef object invalid_type_error(value):
    return TypeError(
        f"Invalid input of type: '{type(value).__name__}'. Convert to a bytes, string, int or float first."
    )


cdef int describe_number(fc_resp_arg *arg, value, list keepalive) except -1:
    """Point `arg` at the `repr` of an int or a float. Text that does not fit in `arg` is added to `keepalive`."""
    cdef int overflow = 0
    cdef long long number
    cdef char *text
    cdef bytes digits
    if PyFloat_Check(value):
        # These arguments give the same text as `repr`.
        text = PyOS_double_to_string(PyFloat_AS_DOUBLE(value), c"r", 0, Py_DTSF_ADD_DOT_0, NULL)
        digits = text
        PyMem_Free(text)
    else:
        number = PyLong_AsLongLongAndOverflow(value, &overflow)
        if not overflow:
            arg.p = arg.digits
            arg.n = fc_resp_format_integer(arg.digits, number)
            return 0
        digits = int.__repr__(value).encode()  # This ignores the `__repr__` of a subclass, such as an IntEnum.
    keepalive.append(digits)
    arg.p = PyBytes_AS_STRING(digits)
    arg.n = PyBytes_GET_SIZE(digits)
    return 0


cdef int describe_buffer(fc_resp_arg *arg, value, list keepalive) except -1:
    """Point `arg` at the bytes of a bytearray or a memoryview. A view that is not contiguous is copied."""
    cdef Py_buffer view
    if isinstance(value, memoryview) and not value.c_contiguous:
        value = value.tobytes()
        keepalive.append(value)
    PyObject_GetBuffer(value, &view, PyBUF_SIMPLE)
    arg.p = <const char *>view.buf
    arg.n = view.len
    # `arg.p` stays valid after the view is released: the caller still references `value`, and no Python code can resize
    # it before its bytes are copied.
    PyBuffer_Release(&view)
    return 0


cdef int describe(fc_resp_arg *arg, value, list keepalive) except -1:
    """Point `arg` at the bytes of `value`. Temporary objects are appended to `keepalive`."""
    cdef Py_ssize_t n
    if PyBytes_Check(value):
        arg.p = PyBytes_AS_STRING(value)
        arg.n = PyBytes_GET_SIZE(value)
    elif PyUnicode_Check(value):
        arg.p = PyUnicode_AsUTF8AndSize(value, &n)
        arg.n = n
    elif isinstance(value, bool):  # A bool is also an int, but redis-py rejects it.
        raise invalid_type_error(value)
    elif PyLong_Check(value) or PyFloat_Check(value):
        describe_number(arg, value, keepalive)
    elif isinstance(value, (bytearray, memoryview)):
        describe_buffer(arg, value, keepalive)
    else:
        raise invalid_type_error(value)
    return 0


cdef bytes pack_args(tuple args):
    """Return one command as a RESP array of bulk strings. The arguments are measured first, to allocate once."""
    cdef fc_resp_arg[ARGS_INLINE] stack_args
    cdef fc_resp_arg *described = stack_args
    cdef Py_ssize_t count = len(args)
    cdef Py_ssize_t i
    cdef list keepalive = []
    cdef bytes packed
    if count > ARGS_INLINE:
        described = <fc_resp_arg *>PyMem_Malloc(count * sizeof(fc_resp_arg))
        if described == NULL:
            raise MemoryError
    try:
        for i in range(count):
            describe(&described[i], args[i], keepalive)
        packed = <bytes>new_bytes(NULL, fc_resp_command_size(described, count))
        fc_resp_command_write(PyBytes_AS_STRING(packed), described, count)
    finally:
        if described != stack_args:
            PyMem_Free(described)
    return packed


def pack(*args):
    """Serialize one command to RESP bytes, for example `pack("SET", key, 1.5)`.

    Arguments can be bytes-like, str (encoded as UTF-8), int or float. Other types, including bool, raise TypeError.
    """
    return pack_args(args)


def pack_command(command, /):
    """Serialize a command given as a tuple or list to RESP bytes, like `hiredis.pack_command`. See `pack`."""
    if not isinstance(command, (tuple, list)):
        raise TypeError("command must be a tuple or list of str, int, float or bytes")
    return pack_args(tuple(command))


def pack_many(commands, /):
    """Serialize an iterable of commands, each a tuple or list, into one bytes object for pipelining."""
    return b"".join([pack_command(command) for command in commands])
