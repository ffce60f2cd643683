# Builds Python objects from the tokens of the RESP parser.
#
# The functions pass objects as raw PyObject pointers that own a reference, which avoids redundant reference counting.
# They never raise. Instead, the first exception is stored in reader.error and the rest of the reply is still consumed,
# so that the next reply is parsed from the correct position.


cdef inline int take_token(Reader reader, fc_resp_token *token) noexcept:
    """Convert one token and add it to the reply being built. Return -1 only if the frame stack cannot grow."""
    cdef PyObject *value = NULL
    cdef uint8_t type = token.type
    if type == FC_RESP_BLOB or type == FC_RESP_SIMPLE or type == FC_RESP_BIG_NUMBER:
        if token.streamed:
            return begin_blob(reader, token)
        value = make_text(reader, token.text.p, token.text.n)
    elif type == FC_RESP_INTEGER:
        value = PyLong_FromLongLong(token.integer)
    elif (type == FC_RESP_ARRAY or type == FC_RESP_MAP or type == FC_RESP_SET or type == FC_RESP_PUSH
          or type == FC_RESP_ATTRIBUTE):
        if open_aggregate(reader, token) < 0:
            return -1
        close_aggregates(reader, token.closes)
        return 0
    elif type == FC_RESP_NULL:
        value = new_ref(Py_None)
    elif type == FC_RESP_DOUBLE:
        value = PyFloat_FromDouble(token.real)
    elif type == FC_RESP_BOOLEAN:
        value = PyBool_FromLong(token.integer)
    elif type == FC_RESP_ERROR or type == FC_RESP_BLOB_ERROR:
        if token.streamed:
            return begin_blob(reader, token)
        value = make_error(reader, token.text.p, token.text.n)
    elif type == FC_RESP_VERBATIM:
        if token.streamed:
            return begin_blob(reader, token)
        value = make_text(reader, token.text.p + 4, token.text.n - 4)  # Skip the format, such as "txt:".
    elif type == FC_RESP_PART:
        if token.text.n:
            add_part(reader, token.text.p, token.text.n)
            return 0
        value = end_blob(reader)  # An empty part ends the string.
    else:  # FC_RESP_END, which terminates a streamed aggregate.
        close_aggregates(reader, token.closes)
        return 0
    put_value(reader, value if value != NULL else store_error(reader))
    if token.closes:
        close_aggregates(reader, token.closes)
    return 0


cdef inline void put_value(Reader reader, PyObject *value) noexcept:
    """Add `value` to the innermost array, set or map being parsed, or make it the whole reply if there is none. Steals
    the reference.
    """
    cdef Frame *frame
    cdef int status = 0
    if reader.depth == 0:
        reader.result = value
        return
    frame = &reader.frames[reader.depth - 1]
    if frame.container == NULL:  # Creating the container failed, so its elements are dropped.
        Py_DECREF_raw(value)
    elif frame.type == FC_RESP_ARRAY:
        status = list_append(frame.container, value)
    elif frame.type == FC_RESP_SET:
        status = PySet_Add(frame.container, value)
        Py_DECREF_raw(value)
    elif frame.key == NULL:  # In a map, keys and values alternate.
        frame.key = value
    else:
        status = PyDict_SetItem(frame.container, frame.key, value)
        Py_CLEAR(frame.key)
        Py_DECREF_raw(value)
    if status < 0:
        Py_DECREF_raw(store_error(reader))


cdef inline size_t take_strings(Reader reader, fc_resp_token *tokens, size_t n) noexcept:
    """Convert a run of bulk string tokens and append them to the current list. Return how many were converted.

    The run starts at `tokens[0]` and has at most `n` tokens. This is a fast path for arrays of strings.
    """
    cdef PyObject *values
    cdef PyObject *value
    cdef size_t i = 0
    if reader.depth == 0 or reader.frames[reader.depth - 1].type != FC_RESP_ARRAY:
        return 0
    values = reader.frames[reader.depth - 1].container
    if values == NULL:
        return 0
    while i < n and tokens[i].type == FC_RESP_BLOB and not tokens[i].streamed and tokens[i].closes == 0:
        value = make_text(reader, tokens[i].text.p, tokens[i].text.n)
        if list_append(values, value if value != NULL else store_error(reader)) < 0:
            Py_DECREF_raw(store_error(reader))
        i += 1
    return i


cdef int open_aggregate(Reader reader, fc_resp_token *token) noexcept:
    """Push a frame with an empty container for the aggregate that `token` begins.

    Return -1 if the frame stack cannot grow. A frame of any kind of list has the type FC_RESP_ARRAY.
    """
    cdef PyObject *container
    cdef Frame *frames
    cdef uint8_t type = token.type
    # Preallocate only as many elements as the received input could contain (each takes at least 3 bytes), because the
    # count that the peer announced cannot be trusted.
    cdef size_t max_buffered = (reader.input.end - reader.input.pos) // 3 + 1
    if type == FC_RESP_MAP or type == FC_RESP_ATTRIBUTE:
        container = PyDict_New()
    elif type == FC_RESP_PUSH:
        type = FC_RESP_ARRAY
        container = push_new(<PyObject *>PushNotification)
    elif type == FC_RESP_SET and not reader.sets_to_lists:
        container = PySet_New(NULL)
    else:
        type = FC_RESP_ARRAY
        container = list_new(min(token.count, max_buffered, <size_t>LIST_PREALLOC_MAX))
    if container == NULL:  # The frame is pushed anyway, so that the rest of the reply is consumed.
        Py_DECREF_raw(store_error(reader))
    if reader.depth == reader.capacity:  # Double the stack, which starts with 8 frames.
        frames = <Frame *>realloc(reader.frames, (reader.capacity * 2 or 8) * sizeof(Frame))
        if frames == NULL:
            Py_CLEAR(container)
            return -1
        reader.frames = frames
        reader.capacity = reader.capacity * 2 or 8
    reader.frames[reader.depth] = Frame(container, NULL, type)
    reader.depth += 1
    return 0


cdef inline void close_aggregates(Reader reader, uint32_t levels) noexcept:
    """Pop `levels` complete aggregates, and add each one to its parent.

    Attributes are not part of the value. Those of the whole reply go to `reader.attributes`, and others are dropped.
    """
    cdef PyObject *container
    while levels:
        levels -= 1
        reader.depth -= 1
        container = reader.frames[reader.depth].container
        if reader.frames[reader.depth].type != FC_RESP_ATTRIBUTE:
            # None replaces a container that could not be created.
            put_value(reader, container if container != NULL else new_ref(Py_None))
        elif container != NULL:
            if reader.depth == 0:
                reader.attributes = <dict>container
            Py_DECREF_raw(container)


cdef inline PyObject *make_text(Reader reader, const char *p, size_t n) noexcept:
    if not reader.decode:
        return PyBytes_FromStringAndSize(p, n)
    if reader.codec == UTF8:
        return PyUnicode_DecodeUTF8(p, n, reader.errors_text)
    return PyUnicode_Decode(p, n, PyBytes_AS_STRING(reader.encoding), reader.errors_text)


cdef PyObject *make_error(Reader reader, const char *p, size_t n) noexcept:
    """Return a new reference to the `replyError` object for an error reply, or NULL after an exception."""
    cdef PyObject *message = PyUnicode_DecodeUTF8(p, n, "replace")
    cdef PyObject *error
    if message == NULL:
        return NULL
    error = PyObject_CallOneArg(<PyObject *>reader.reply_error, message)
    Py_DECREF_raw(message)
    return error

# Each part of a large string is copied directly into the final bytes object, so every byte is copied only once.

cdef int begin_blob(Reader reader, fc_resp_token *token) noexcept:
    """Allocate the string that `add_part` fills from the following tokens."""
    reader.blob_type = token.type
    reader.blob_used = 0
    # `count` is the announced size, which includes the "txt:" prefix in `text` if the string is verbatim. It is 0 if no
    # size was announced. The string then starts with 64 bytes, and `add_part` grows it.
    cdef size_t size = token.count - token.text.n if token.count else 64
    reader.blob = PyBytes_FromStringAndSize(NULL, size)
    if reader.blob == NULL:
        Py_DECREF_raw(store_error(reader))
    return 0


cdef void add_part(Reader reader, const char *p, size_t n) noexcept:
    """Append `n` bytes to the string being collected, unless allocating it has failed."""
    cdef size_t size
    if reader.blob == NULL:
        return
    size = PyBytes_GET_SIZE(<object>reader.blob)
    if size - reader.blob_used < n:
        if _PyBytes_Resize(&reader.blob, max(2 * size, reader.blob_used + n)) < 0:
            Py_DECREF_raw(store_error(reader))
            return
    memcpy(PyBytes_AS_STRING(<object>reader.blob) + reader.blob_used, p, n)
    reader.blob_used += n


cdef PyObject *end_blob(Reader reader) noexcept:
    """Return a new reference to the string whose parts `add_part` has collected, or NULL after an error."""
    cdef PyObject *blob = reader.blob
    cdef PyObject *value
    reader.blob = NULL
    if blob == NULL:
        # Allocating the string failed earlier, and `reader.error` holds the exception. Return None as a placeholder.
        return new_ref(Py_None)
    if reader.blob_type == FC_RESP_BLOB_ERROR:
        value = make_error(reader, PyBytes_AS_STRING(<object>blob), reader.blob_used)
    elif reader.decode:
        value = make_text(reader, PyBytes_AS_STRING(<object>blob), reader.blob_used)
    else:
        if reader.blob_used < <size_t>PyBytes_GET_SIZE(<object>blob):
            _PyBytes_Resize(&blob, reader.blob_used)
        return blob
    Py_DECREF_raw(blob)
    return value


cdef PyObject *store_error(Reader reader) noexcept:
    """Clear the pending Python exception, and save it in `reader.error` unless this reply already has one.

    Returns a new reference to None, which replaces the value that could not be built.
    """
    cdef object error = take_exception()
    if reader.error is None:
        reader.error = error
    return new_ref(Py_None)


cdef void drop_reply(Reader reader) noexcept:
    """Discard the partially built reply."""
    while reader.depth:
        reader.depth -= 1
        Py_CLEAR(reader.frames[reader.depth].key)
        Py_CLEAR(reader.frames[reader.depth].container)
    Py_CLEAR(reader.result)
    Py_CLEAR(reader.blob)
    reader.error = None
