# A JSON reader that accepts what json.loads accepts, except for duplicate members, NaN and Infinity.
#
# It reads containers, plain strings and small integers itself, in a third of the time of json.loads with a hook for
# duplicates. CPython's C scanner converts all other scalars. The input ends with a NUL byte, as all bytes objects do.
# No JSON text contains one, so every loop stops there.

cdef object _scan = json.JSONDecoder(parse_constant=int).scan_once  # int("NaN") raises ValueError.
cdef list _names = [""] * 256  # Recent ASCII member names. Reusing one saves an allocation and a hash.


cpdef dict json_object(bytes data):
    """Parse a UTF-8 JSON object. Raises CredentialError for invalid JSON, duplicate members, NaN or Infinity."""
    cdef const char *p = data
    cdef const char *end = p + len(data)
    try:
        value = _read_value(&p, False)
    except (ValueError, RecursionError, StopIteration):
        raise CredentialError("malformed", "JSON") from None
    if not isinstance(value, dict) or _peek(&p) or p != end:
        raise CredentialError("malformed", "expected one JSON object")
    return value


cdef inline char _peek(const char **at) noexcept:
    """Skip whitespace, and return the next character."""
    while at[0][0] in b" \t\n\r":
        at[0] += 1
    return at[0][0]


cdef object _read_value(const char **at, bint is_name):
    cdef char first = _peek(at)
    cdef const char *start = at[0]
    cdef const char *p = start
    cdef unsigned long long number = 0
    cdef bint is_plain = True
    if first == c'"':
        p += 1
        while p[0] != c'"':
            if p[0] == c"\\":
                is_plain = False
                p += 1
            if <unsigned char>p[0] < 0x20:
                raise ValueError
            p += 1
        at[0] = p + 1
        if is_plain:
            return _name(start + 1, p - start - 1) if is_name else start[1:p - start].decode("utf-8")
    elif is_name:
        raise ValueError
    elif first in b"{[":
        Py_EnterRecursiveCall("")
        try:
            return _read_container(at, first == c"{")
        finally:
            Py_LeaveRecursiveCall()
    else:
        while p[0] > c" " and p[0] not in b",]}":
            is_plain &= c"0" <= p[0] <= c"9"
            number = 10 * number + (p[0] - c"0")
            p += 1
        at[0] = p
        if is_plain and 0 < p - start < 19 and first != c"0":
            return number
    text = start[:at[0] - start].decode("utf-8")
    value, end = _scan(text, 0)
    if end != len(text):
        raise ValueError
    return value


cdef str _name(const char *p, Py_ssize_t n):
    cdef unsigned char slot = n + 7 * p[0] + 31 * p[n // 2] + 67 * p[n - 1]
    cdef str name = _names[slot]
    if len(name) != n or memcmp(PyUnicode_DATA(name), p, n):
        name = p[:n].decode("utf-8")
        if len(name) == n < 64:
            _names[slot] = name
    return name


cdef object _read_container(const char **at, bint is_object):
    cdef char closing = c"}" if is_object else c"]"
    cdef Py_ssize_t count = 0
    container = {} if is_object else []
    at[0] += 1
    while _peek(at) != closing:
        if count:
            _expect(at, c",")
        count += 1
        if is_object:
            name = _read_value(at, True)
            _expect(at, c":")
            (<dict>container)[name] = _read_value(at, False)
        else:
            (<list>container).append(_read_value(at, False))
    at[0] += 1
    if len(container) != count:  # A member's name is repeated.
        raise ValueError
    return container


cdef inline int _expect(const char **at, char wanted) except -1:
    if _peek(at) != wanted:
        raise ValueError
    at[0] += 1
    return 0
