# Validation of the values in updates and awareness states: lib0's binary encoding, and JSON. Values are never decoded,
# and neither scanner recurses.

cdef enum:
    BINARY_TAG = 116, ARRAY_TAG, OBJECT_TAG, STRING_TAG, TRUE_TAG, FALSE_TAG, BIGINT_TAG, FLOAT64_TAG, FLOAT32_TAG
    INTEGER_TAG, NULL_TAG, UNDEFINED_TAG
    INTEGER_BYTES_MAX = 8


cdef int check_depth(size_t depth) except -1:
    if depth > MAX_DEPTH:
        raise MalformedError(f"Yjs values and shared types must not be nested more than {DEPTH_MAX} levels deep")
    return 0


cdef int skip_scalar(Reader reader, int tag) except -1:
    """Validate and skip a value that is neither an array nor an object. Its `tag` has already been read."""
    cdef size_t start = reader.at
    if tag == STRING_TAG:
        reader.text()
    elif tag == BINARY_TAG:
        reader.span()
    elif tag == INTEGER_TAG:
        while reader.byte() > 127:  # The high bit means that another byte follows.
            if reader.at - start == INTEGER_BYTES_MAX:
                raise MalformedError(f"the integer at byte {start} of the Yjs update must not be longer than 8 bytes")
    elif tag in (BIGINT_TAG, FLOAT64_TAG, FLOAT32_TAG):
        reader.take(4 if tag == FLOAT32_TAG else 8)
    elif tag not in (TRUE_TAG, FALSE_TAG, NULL_TAG, UNDEFINED_TAG):
        raise MalformedError(f"unknown value type {tag} at byte {start - 1} of the Yjs update")
    return 0


cdef int skip_value(Reader reader) except -1:
    """Validate and skip one value in lib0's `any` encoding. Arrays track the nesting, to avoid recursion."""
    # For each open array or object, these hold the number of values left to read, and whether it is an object.
    cdef uint64_t[MAX_DEPTH + 1] remaining
    cdef uint8_t[MAX_DEPTH + 1] in_object
    cdef size_t depth = 0
    remaining[0] = 1
    in_object[0] = False
    while depth or remaining[0]:
        if not remaining[depth]:
            depth -= 1
            continue
        work(1)
        remaining[depth] -= 1
        # In an object, each value is preceded by its key, which this line consumes.
        is_prototype = in_object[depth] and equals(reader.text(), b"__proto__")
        tag = reader.byte()
        if tag == ARRAY_TAG or tag == OBJECT_TAG:
            depth += 1
            check_depth(depth)
            remaining[depth] = reader.number()
            in_object[depth] = tag == OBJECT_TAG
        elif tag == BINARY_TAG and is_prototype:
            # With binary data as its prototype, a JavaScript object would look like a Uint8Array.
            raise MalformedError(
                "invalid Yjs update: an object must not have binary data under the key __proto__, because "
                "JavaScript clients could not encode it"
            )
        else:
            skip_scalar(reader, tag)
    return 0


cdef int skip_subdocument_options(Reader reader) except -1:
    """Validate and skip a subdocument's options, which clients pass directly to the `Y.Doc` constructor."""
    cdef int64_t _
    if reader.byte() != OBJECT_TAG:
        raise MalformedError("invalid Yjs update: the options of a subdocument must be an object")
    for _ in range(reader.number()):
        key = reader.text()
        if equals(key, b"guid") or equals(key, b"gcFilter") or equals(key, b"__proto__"):
            raise MalformedError(
                f"invalid Yjs update: the options of a subdocument must not contain {key.p[:key.n].decode()}, which is "
                "a reserved key"
            )
        skip_value(reader)
    return 0


cdef int scan_json(fc_slice text) except -1:
    check_utf8(text)
    if not fc_json_parses_in_javascript(text):
        excerpt = text.p[:min(text.n, <size_t>20)]
        raise MalformedError(f"the Yjs value {excerpt!r}... must be valid JSON, at most {DEPTH_MAX} levels deep")
    return work(text.n // 4)


def check_json(bytes text not None):
    """Raise MalformedError unless JavaScript's `JSON.parse` accepts `text` and it is at most DEPTH_MAX levels deep."""
    scan_json(slice_of(text))
