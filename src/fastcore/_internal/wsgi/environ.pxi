# Builds the WSGI environ from a request head. Included by _wsgi.pyx.

class InvalidRequestError(Exception):
    """The request is rejected with `status` and `reason` before it reaches the application.

    The client sees `reason`, so it has the same wording as in gunicorn's own workers.
    """

    def __init__(self, status, reason):
        super().__init__(reason)
        self.status = status
        self.reason = reason


cdef enum:
    NAME_PLAIN, NAME_CONTENT_TYPE, NAME_CONTENT_LENGTH, NAME_HOST, NAME_COOKIE, NAME_UNDERSCORE, NAME_SCHEME

cdef struct NameEntry:
    uint32_t hash
    uint16_t len
    uint8_t kind
    char *name
    PyObject *key

# Size of the hash table that caches header names; a power of two. Once it is half full, further names are not cached.
cdef uint32_t NAME_SLOTS = 1024


@cython.final
cdef class NameTable:
    """Cache from raw header names to environ keys. It is bounded because clients control the names."""
    cdef NameEntry *slots
    cdef uint32_t used
    cdef set scheme_names

    def __cinit__(self, scheme_names):
        self.slots = <NameEntry *>calloc(NAME_SLOTS, sizeof(NameEntry))
        if self.slots is NULL:
            raise MemoryError
        self.scheme_names = set(scheme_names)

    def __dealloc__(self):
        cdef uint32_t i
        if self.slots is NULL:
            return
        for i in range(NAME_SLOTS):
            free(self.slots[i].name)
            Py_XDECREF(self.slots[i].key)
        free(self.slots)

    cdef object key_of(self, const char *p, uint32_t n, uint8_t *kind):
        """Return the environ key of a header name, and store its kind. The first names that occur are cached."""
        cdef uint32_t name_hash = 2166136261u  # The hash function is FNV-1a.
        cdef uint32_t i
        for i in range(n):
            name_hash = (name_hash ^ <uint8_t>p[i]) * 16777619u
        cdef NameEntry *entry
        i = name_hash
        while True:  # Linear probing ends at a free slot at the latest, because the table is at most half full.
            entry = &self.slots[i & (NAME_SLOTS - 1)]
            if entry.key is NULL:
                break
            if entry.hash == name_hash and entry.len == n and memcmp(entry.name, p, n) == 0:
                kind[0] = entry.kind
                return <object>entry.key
            i += 1
        upper = p[:n].decode("latin-1").upper()
        key, kind[0] = self.translate(upper)
        if self.used < NAME_SLOTS // 2 and n <= 128:  # Long names are not cached, which bounds the memory.
            entry.name = <char *>malloc(n)
            if entry.name is not NULL:
                memcpy(entry.name, p, n)
                entry.hash = name_hash
                entry.len = n
                entry.kind = kind[0]
                Py_INCREF(key)
                entry.key = <PyObject *>key
                self.used += 1
        return key

    cdef tuple translate(self, str upper):
        """Return the environ key and the kind of the upper-case header name `upper`."""
        if upper in self.scheme_names:
            kind = NAME_SCHEME
        elif upper == "CONTENT-TYPE":
            return "CONTENT_TYPE", NAME_CONTENT_TYPE
        elif upper == "CONTENT-LENGTH":
            return "CONTENT_LENGTH", NAME_CONTENT_LENGTH
        elif upper == "HOST":
            kind = NAME_HOST
        elif upper == "COOKIE":
            kind = NAME_COOKIE
        else:
            kind = NAME_UNDERSCORE if "_" in upper else NAME_PLAIN
        return sys.intern("HTTP_" + upper.replace("-", "_")), kind


cdef inline str latin1(const char *base, fc_span s):
    return PyUnicode_DecodeLatin1(base + s.off, s.len, NULL)


cdef extern from "fc/base/slice.h" nogil:
    int fc_hex_value(char c)


cdef str percent_decode(const char *p, uint32_t n):
    """Percent-decode bytes into a latin-1 string, as PEP 3333 requires."""
    if memchr(p, c'%', n) is NULL:
        return PyUnicode_DecodeLatin1(p, n, NULL)
    cdef char *out = <char *>malloc(n)
    if out is NULL:
        raise MemoryError
    cdef uint32_t i = 0
    cdef uint32_t out_length = 0
    cdef int high, low
    while i < n:
        if p[i] == c'%' and i + 2 < n:
            high = fc_hex_value(p[i + 1])
            low = fc_hex_value(p[i + 2])
            if high >= 0 and low >= 0:
                out[out_length] = <char>(high * 16 + low)
                out_length += 1
                i += 3
                continue
        out[out_length] = p[i]
        out_length += 1
        i += 1
    try:
        return PyUnicode_DecodeLatin1(out, out_length, NULL)
    finally:
        free(out)


cdef str ip_text(const fc_addr *address):
    cdef char text[64]
    return text[:fc_addr_text(address, text)].decode("ascii")


cdef object peer_address(const fc_addr *peer):
    """Return the address as `socket.accept` does."""
    return (ip_text(peer), peer.port) if peer.is_ip else ""


cdef int set_peer_keys(WSGIServer server, dict env, fc_addr *peer) except -1:
    """Set REMOTE_ADDR and REMOTE_PORT, and update `server.last_peer_trusted` for this peer."""
    if not peer.is_ip:
        env["REMOTE_ADDR"] = ""
        server.last_peer_text = None
        # Treat a Unix socket client as a trusted proxy, because file permissions already control who can connect.
        server.last_peer_trusted = True
        return 0
    # The text and the trust of the last address are cached, because requests often come from the same one.
    if server.last_peer_text is None or memcmp(server.last_peer.ip, peer.ip, 16) != 0:
        server.last_peer_text = ip_text(peer)
        server.last_peer = peer[0]
        server.last_peer_trusted = server.trusted is not None and server.trusted(server.last_peer_text)
    env["REMOTE_ADDR"] = server.last_peer_text
    env["REMOTE_PORT"] = f"{<int>peer.port}"
    return 0


cdef int merge_repeated_header(dict env, key, str value, int kind) except -1:
    """Append the value of a repeated header, separated by a semicolon for Cookie and a comma otherwise."""
    if kind == NAME_CONTENT_TYPE or kind == NAME_HOST:  # These two must not be repeated.
        name = "CONTENT-TYPE" if kind == NAME_CONTENT_TYPE else "HOST"
        raise InvalidRequestError(400, f"Invalid HTTP Header: {name!r}")
    separator = "; " if kind == NAME_COOKIE else ","
    env[key] = f"{env[key]}{separator}{value}"
    return 0


cdef bint accepts_underscore(WSGIServer server, str upper) except -1:
    """Return whether to accept the upper-case header name `upper`, which contains an underscore.

    X_FOO and X-FOO map to the same environ key, so a client could use such a name to spoof a header that a proxy sets.
    """
    if server.last_peer_trusted and (upper in server.forwarder_headers or "*" in server.forwarder_headers):
        return True
    if server.header_map == "dangerous":
        return True
    if server.header_map == "drop":
        return False
    raise InvalidRequestError(400, f"Invalid HTTP header name: {upper!r}")


cdef int set_server_keys(dict env) except -1:
    """Set SERVER_NAME and SERVER_PORT from the Host header, if present. Used for Unix sockets."""
    host = env.get("HTTP_HOST")
    if not host:
        return 0
    parts = host.split(":")
    env["SERVER_NAME"] = parts[0]
    if len(parts) > 1:
        env["SERVER_PORT"] = parts[1]
    else:
        env["SERVER_PORT"] = "443" if env["wsgi.url_scheme"] == "https" else "80"
    return 0


cdef dict build_environ(Listener listener, Request request, fc_http_req *req):
    """Return the WSGI environ of a request (PEP 3333). Raises InvalidRequestError where gunicorn would refuse it."""
    cdef WSGIServer server = listener.server
    cdef fc_http1_head *head = &req.head
    cdef const char *base = req.base
    cdef dict env = PyDict_Copy(listener.template)
    cdef fc_http1_field *field
    cdef uint8_t kind
    cdef uint32_t i, field_bytes
    cdef Py_ssize_t size
    cdef str value, uri
    cdef str script_name = server.script_name
    cdef str scheme = None
    cdef size_t line_bytes = head.method.len + head.target.len + 10  # Plus two spaces and "HTTP/1.1".
    if server.limit_line and line_bytes > server.limit_line:
        raise InvalidRequestError(414, f"Request Line is too large ({line_bytes} > {server.limit_line})")
    if head.method_id != FC_METHOD_OTHER:
        env["REQUEST_METHOD"] = METHODS[head.method_id]
    else:
        method = latin1(base, head.method)
        env["REQUEST_METHOD"] = method
        # gunicorn refuses the same unconventional methods.
        if not server.any_method and (not 3 <= len(method) <= 20 or method != method.upper() or "#" in method):
            raise InvalidRequestError(400, f"Invalid Method 'Invalid HTTP method: {method!r}'")
    set_peer_keys(server, env, &req.conn.peer)
    if listener.parse_proxy_header is not None:
        request.proxy_header = state_of(server, req.conn).proxy_header
        if request.proxy_header is not None:
            env.update(request.proxy_header.environ)
    if server.observer is not None:
        request.request_headers = []
        request.peer = peer_address(&req.conn.peer)
    for i in range(head.fields_len):
        field = &head.fields[i]
        field_bytes = field.value.off + field.value.len + 2 - field.name.off  # The whole line, including its CRLF.
        if server.limit_field and field_bytes > server.limit_field:
            raise InvalidRequestError(431, "Error parsing headers: 'limit request headers fields size'")
        key = server.names.key_of(base + field.name.off, field.name.len, &kind)
        value = latin1(base, field.value)
        if kind == NAME_UNDERSCORE or kind == NAME_SCHEME:
            upper = latin1(base, field.name).upper()
            if kind == NAME_SCHEME and server.last_peer_trusted:
                header_scheme = "https" if value == server.secure_scheme_headers[upper] else "http"
                if scheme is not None and scheme != header_scheme:
                    raise InvalidRequestError(400, "Contradictory scheme headers")
                scheme = header_scheme
            if "_" in upper and not accepts_underscore(server, upper):
                continue
            if upper == "SCRIPT_NAME":
                script_name = value
        if request.request_headers is not None:
            request.request_headers.append((latin1(base, field.name).upper(), value))
        # If the dict does not grow, the header is repeated. This needs only one lookup.
        size = len(env)
        PyDict_SetDefault(env, key, value)
        if len(env) == size:
            merge_repeated_header(env, key, value, kind)
    if scheme is not None:
        env["wsgi.url_scheme"] = scheme
    if listener.by_host:
        set_server_keys(env)
    uri = latin1(base, head.target)
    env["RAW_URI"] = uri
    env["QUERY_STRING"] = latin1(base, head.query)
    env["SERVER_PROTOCOL"] = "HTTP/1.1" if head.minor else "HTTP/1.0"
    if script_name:
        path = latin1(base, head.path)
        if not path.startswith(script_name):
            raise InvalidRequestError(500, f"Request path {path!r} does not start with SCRIPT_NAME {script_name!r}")
        quoted = path[len(script_name):].encode("latin-1")
        env["PATH_INFO"] = percent_decode(PyBytes_AS_STRING(quoted), PyBytes_GET_SIZE(quoted))
        env["SCRIPT_NAME"] = script_name
    elif head.path.len == head.target.len and memchr(base + head.path.off, c'%', head.path.len) is NULL:
        env["PATH_INFO"] = uri  # The target is only a path without escapes, so its string can be shared.
    else:
        env["PATH_INFO"] = percent_decode(base + head.path.off, head.path.len)
    if head.framing == FC_BODY_NONE:
        env["wsgi.input"] = server.empty_input
    else:
        request.input = input_for(request, req)
        env["wsgi.input"] = request.input
    env["wsgi.early_hints"] = request.early_hints
    env["gunicorn.socket"] = client_socket_for(request)
    return env
