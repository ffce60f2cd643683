# Validation of the values in updates and awareness states: lib0's binary encoding, and JSON. Values are never decoded,
# and neither scanner recurses. fc/proto/json.h does not fit, because it rejects some JSON that JavaScript writes.

cdef enum:
    BINARY_TAG = 116, ARRAY_TAG, OBJECT_TAG, STRING_TAG, TRUE_TAG, FALSE_TAG, BIGINT_TAG, FLOAT64_TAG, FLOAT32_TAG
    INTEGER_TAG, NULL_TAG, UNDEFINED_TAG
    INTEGER_BYTES_MAX = 8


cdef int check_depth(size_t depth) except -1:
    if depth > MAX_DEPTH:
        raise MalformedError(f"Yjs values and shared types must not be nested more than {DEPTH_MAX} levels deep")
    return 0


cdef int skip_scalar(Reader reader, int tag) except -1:
    cdef size_t start = reader.at
    if tag == STRING_TAG:
        reader.text()
    elif tag == BINARY_TAG:
        reader.span()
    elif tag == INTEGER_TAG:
        while reader.byte() > 127:
            if reader.at - start == INTEGER_BYTES_MAX:
                raise MalformedError(f"the integer at byte {start} of the Yjs update must not be longer than 8 bytes")
    elif tag in (BIGINT_TAG, FLOAT64_TAG, FLOAT32_TAG):
        reader.take(4 if tag == FLOAT32_TAG else 8)
    elif tag not in (TRUE_TAG, FALSE_TAG, NULL_TAG, UNDEFINED_TAG):
        raise MalformedError(f"unknown value type {tag} at byte {start - 1} of the Yjs update")
    return 0


cdef int skip_value(Reader reader) except -1:
    cdef uint64_t[MAX_DEPTH + 1] remaining
    cdef uint8_t[MAX_DEPTH + 1] in_object
    cdef size_t depth = 0
    remaining[0], in_object[0] = 1, False
    while depth or remaining[0]:
        if not remaining[depth]:
            depth -= 1
            continue
        work(1)
        remaining[depth] -= 1
        is_prototype = in_object[depth] and equals(reader.text(), b"__proto__")
        tag = reader.byte()
        if tag == ARRAY_TAG or tag == OBJECT_TAG:
            depth += 1
            check_depth(depth)
            remaining[depth], in_object[depth] = reader.number(), tag == OBJECT_TAG
        elif tag == BINARY_TAG and is_prototype:
            # With binary data as its prototype, a JavaScript object would look like a Uint8Array.
            raise MalformedError(
                "invalid Yjs update: an object must not have binary data under the key __proto__, because "
                "JavaScript clients could not encode it"
            )
        else:
            skip_scalar(reader, tag)
    return 0


# Clients pass these options directly to the `Y.Doc` constructor.
cdef int skip_subdocument_options(Reader reader) except -1:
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


cdef struct Json:
    fc_slice text
    size_t at


# Consume the next byte if it is one of `choices`.
cdef inline bint accept(Json *json, const char *choices) noexcept:
    while choices[0] and json.at < json.text.n:
        if choices[0] == json.text.p[json.at]:
            json.at += 1
            return True
        choices += 1
    return False


cdef inline bint accept_all(Json *json, const char *choices) except -1:
    cdef size_t start = json.at
    while accept(json, choices):
        work(1)
    return json.at > start


cdef bint accept_word(Json *json, const char *word) noexcept:
    cdef size_t size = min(strlen(word), json.text.n - json.at)
    found = equals(fc_slice(json.text.p + json.at, size), word)
    json.at += size * found
    return found


cdef bint accept_mark(Json *json, const char *mark) except -1:
    accept_all(json, b" \t\r\n")
    return accept(json, mark)


cdef int require(Json *json, bint is_valid) except -1:
    if not is_valid:
        raise MalformedError(f"invalid JSON at byte {json.at} of a value in the Yjs message")
    return 0


# Skip the rest of a string after its opening quote.
cdef int skip_json_string(Json *json) except -1:
    while not accept(json, b'"'):
        if not accept(json, b"\\"):
            require(json, json.at < json.text.n and <uint8_t>json.text.p[json.at] >= 0x20)
            json.at += 1
            work(json.at % 8 == 0)
        elif accept(json, b"u"):
            for _ in range(4):
                require(json, accept(json, b"0123456789abcdefABCDEF"))
            work(1)
        else:
            require(json, accept(json, b'"\\/bfnrt'))
            work(1)
    return 0


cdef int skip_json_scalar(Json *json) except -1:
    cdef const char *digits = b"0123456789"
    if accept_mark(json, b'"'):
        return skip_json_string(json)
    if accept_word(json, b"true") or accept_word(json, b"false") or accept_word(json, b"null"):
        return 0
    accept(json, b"-")
    require(json, accept(json, b"0") or accept_all(json, digits))
    if accept(json, b"."):
        require(json, accept_all(json, digits))
    if accept(json, b"eE"):
        accept(json, b"+-")
        require(json, accept_all(json, digits))
    return 0


cdef int scan_json(fc_slice text) except -1:
    cdef Json json = Json(text, 0)
    cdef uint8_t[MAX_DEPTH + 1] in_object
    cdef size_t depth = 0
    check_utf8(text)
    in_object[0] = False
    while True:
        work(1)
        if in_object[depth]:
            require(&json, accept_mark(&json, b'"'))
            skip_json_string(&json)
            require(&json, accept_mark(&json, b":"))
        is_object = accept_mark(&json, b"{")
        if not is_object and not accept(&json, b"["):
            skip_json_scalar(&json)
        elif not accept_mark(&json, closing(is_object)):
            depth += 1
            check_depth(depth)
            in_object[depth] = is_object
            continue
        while depth and not accept_mark(&json, b","):
            require(&json, accept(&json, closing(in_object[depth])))
            depth -= 1
        if not depth:
            accept_all(&json, b" \t\r\n")
            return require(&json, json.at == text.n)


cdef inline const char *closing(bint is_object) noexcept:
    return <const char *>b"}" if is_object else <const char *>b"]"


def check_json(bytes text not None):
    """Raise MalformedError unless JavaScript's `JSON.parse` accepts `text` and it is at most DEPTH_MAX levels deep."""
    scan_json(slice_of(text))
