"""Sans-I/O functions for the WebSocket opening handshake (RFC 6455 section 4), re-exported by `fastcore.websocket`.

Input headers are (name, value) pairs of bytes or str, such as `fastcore.http.Headers`. Output headers are pairs of
bytes. The caller is responsible for checking Origin and Host.
"""

import os

from functools import partial

cimport cython
from libc.stdlib cimport free, malloc

from fastcore._internal.pickling import reduce_exception

__all__ = [
    "Deflate",
    "Handshake",
    "HandshakeError",
    "accept_key",
    "client_handshake",
    "client_headers",
    "client_key",
    "server_handshake",
]


@cython.final
cdef class Deflate:
    """Immutable permessage-deflate parameters (RFC 7692 7.1). Window bits must be from 8 to 15.

    Pass an instance to `server_handshake` as the server's limits, or to `client_headers` as the client's offer.
    `Handshake.deflate` holds the negotiated parameters, which FrameParser and Encoder need.
    """

    def __cinit__(self, *, bint server_no_context_takeover=False, bint client_no_context_takeover=False,
                  server_max_window_bits=15, client_max_window_bits=15):
        for name, bits in (("server", server_max_window_bits), ("client", client_max_window_bits)):
            if not 8 <= bits <= 15:
                raise ValueError(f"{name}_max_window_bits must be from 8 to 15, not {bits!r}")
        self.params.server_no_context_takeover = server_no_context_takeover
        self.params.client_no_context_takeover = client_no_context_takeover
        self.params.server_max_window_bits = server_max_window_bits
        self.params.client_max_window_bits = client_max_window_bits

    @property
    def server_no_context_takeover(self):
        """Whether the server compresses each message independently of earlier ones."""
        return self.params.server_no_context_takeover

    @property
    def client_no_context_takeover(self):
        """Whether the client compresses each message independently of earlier ones."""
        return self.params.client_no_context_takeover

    @property
    def server_max_window_bits(self):
        """The base-2 logarithm of the server's compression window size in bytes."""
        return self.params.server_max_window_bits

    @property
    def client_max_window_bits(self):
        """The base-2 logarithm of the client's compression window size in bytes."""
        return self.params.client_max_window_bits

    def _values(self):
        return (self.params.server_no_context_takeover, self.params.client_no_context_takeover,
                self.params.server_max_window_bits, self.params.client_max_window_bits)

    def __eq__(self, other):
        return self._values() == (<Deflate>other)._values() if isinstance(other, Deflate) else NotImplemented

    def __hash__(self):
        return hash(self._values())

    def __reduce__(self):
        names = ("server_no_context_takeover", "client_no_context_takeover", "server_max_window_bits",
                 "client_max_window_bits")
        return partial(Deflate, **dict(zip(names, self._values()))), ()

    def __repr__(self):
        return ("Deflate(server_no_context_takeover={}, client_no_context_takeover={}, server_max_window_bits={}, "
                "client_max_window_bits={})".format(*self._values()))


cdef Deflate negotiated_deflate(const fc_ws_handshake *h):
    if not h.has_deflate:
        return None
    cdef Deflate deflate = Deflate.__new__(Deflate)
    deflate.params = h.deflate
    return deflate


@cython.final
cdef class Handshake:
    """The result of a successful opening handshake.

    Attributes:
        protocol: The selected subprotocol, or None.
        deflate: The negotiated compression parameters, or None.
        headers: The headers for the server's 101 response. Empty on the client side.
    """

    cdef readonly list headers
    cdef readonly str protocol
    cdef readonly Deflate deflate

    def __init__(self):
        raise TypeError("Handshake cannot be instantiated directly; use server_handshake or client_handshake")

    def __reduce__(self):
        return _restore_handshake, (self.headers, self.protocol, self.deflate)

    def __repr__(self):
        return f"<Handshake protocol={self.protocol!r} deflate={self.deflate!r}>"


def _restore_handshake(headers, protocol, deflate):
    cdef Handshake handshake = Handshake.__new__(Handshake)
    handshake.headers, handshake.protocol, handshake.deflate = headers, protocol, deflate
    return handshake


class HandshakeError(Exception):
    """The opening handshake failed.

    Attributes:
        name: A short identifier, such as "bad_key".
        status, headers: The HTTP status and headers that a server should respond with.
    """

    def __init__(self, message, *, name, status, headers):
        super().__init__(message)
        self.name = name
        self.status = status
        self.headers = headers

    __reduce__ = reduce_exception


cdef object handshake_error(fc_ws_handshake_error code):
    headers = []
    if code == FC_WS_NOT_GET:
        headers.append((b"Allow", b"GET"))
    elif code == FC_WS_NO_UPGRADE or code == FC_WS_BAD_VERSION:
        # These errors are answered with status 426, which requires an Upgrade header (RFC 9110 15.5.22).
        headers += [(b"Upgrade", b"websocket"), (b"Connection", b"Upgrade"), (b"Sec-WebSocket-Version", b"13")]
    return HandshakeError(fc_ws_handshake_error_text(code).decode(), name=fc_ws_handshake_error_name(code).decode(),
                          status=fc_ws_handshake_error_status(code), headers=headers)


cdef bytes header_bytes(object text):
    """Convert a header name or value to bytes. Only Latin-1 is allowed (RFC 9110 5.5)."""
    if isinstance(text, str):
        return (<str>text).encode("latin-1")
    if isinstance(text, bytes):
        return text
    raise TypeError(f"header names and values must be bytes or str, not {type(text).__name__}")


@cython.final
cdef class ProtocolNames:
    """Validated subprotocol names as a C array of fc_slice."""

    cdef list names
    cdef fc_slice *items
    cdef size_t length

    def __cinit__(self, names):
        if isinstance(names, (str, bytes)):
            raise TypeError("protocols must be a sequence of names, not a single string")
        self.names = [header_bytes(name) for name in names]
        for name in self.names:
            if not fc_ws_token(<bytes>name, len(name)):
                raise ValueError(f"subprotocol name must be an HTTP token, not {name.decode('latin-1')!r}")
        self.length = len(self.names)
        self.items = <fc_slice *>malloc((self.length or 1) * sizeof(fc_slice))
        if self.items == NULL:
            raise MemoryError
        for i in range(self.length):
            self.items[i].p = <bytes>self.names[i]
            self.items[i].n = len(self.names[i])

    def __dealloc__(self):
        free(self.items)


cdef list parse_headers(fc_ws_handshake *h, const fc_ws_handshake_options *options, object headers):
    """Initialize the handshake state `h` from `headers`.

    `h` points into the bytes objects in the returned list, so the caller must keep that list for as long as it uses
    `h`.
    """
    cdef bytes name, value
    keepalive = []
    fc_ws_handshake_init(h, options)
    for pair in headers:
        name, value = header_bytes(pair[0]), header_bytes(pair[1])
        keepalive.append((name, value))
        fc_ws_handshake_field(h, name, len(name), value, len(value))
    return keepalive


cdef Handshake new_handshake(const fc_ws_handshake *h, list headers):
    cdef Handshake handshake = Handshake.__new__(Handshake)
    handshake.headers = headers
    handshake.protocol = h.protocol.p[:h.protocol.n].decode("ascii") if h.protocol.p != NULL else None
    handshake.deflate = negotiated_deflate(h)
    return handshake


def accept_key(key):
    """Return the Sec-WebSocket-Accept value for the client's Sec-WebSocket-Key.

    Raises ValueError unless `key` is the base64 encoding of 16 bytes.
    """
    cdef bytes text = checked_key(key)
    cdef char[FC_WS_ACCEPT_SIZE] out
    fc_ws_accept(text, out)
    return out[:FC_WS_ACCEPT_SIZE]


def server_handshake(str method not None, headers, *, str http_version not None="1.1", protocols=(),
                     Deflate deflate=None):
    """Validate a client's upgrade request and return a Handshake.

    To accept the request, respond with status 101 and `Handshake.headers`.

    Args:
        headers: The request headers, as (name, value) pairs of bytes or str.
        protocols: Supported subprotocols. The client's first supported choice is selected; no match is not an error.
        deflate: The server's compression limits, or None to disable compression.

    Raises:
        HandshakeError: The request is invalid. The exception holds the status and headers to respond with.
    """
    cdef ProtocolNames names = ProtocolNames(protocols)
    cdef fc_ws_handshake_options options
    cdef fc_ws_handshake h
    cdef char[FC_WS_ACCEPT_SIZE] accept
    cdef char[FC_WS_DEFLATE_TEXT_MAX] text
    options.protocols, options.protocols_len = names.items, names.length
    options.deflate = &deflate.params if deflate is not None else NULL
    options.accept = NULL
    options.any_client_bits = False
    keepalive = parse_headers(&h, &options, headers)
    if http_version not in ("1.0", "1.1"):
        raise ValueError(f"http_version must be '1.0' or '1.1', not {http_version!r}")
    cdef fc_ws_handshake_error code = fc_ws_validate_request(&h, method == "GET", http_version == "1.1")
    if code != FC_WS_HANDSHAKE_OK:
        raise handshake_error(code)
    fc_ws_accept(h.key.p, accept)
    response = [(b"Upgrade", b"websocket"), (b"Connection", b"Upgrade"),
              (b"Sec-WebSocket-Accept", accept[:FC_WS_ACCEPT_SIZE])]
    if h.protocol.p != NULL:
        response.append((b"Sec-WebSocket-Protocol", h.protocol.p[:h.protocol.n]))
    if h.has_deflate:
        response.append((b"Sec-WebSocket-Extensions", text[:fc_ws_deflate_response(&h, text)]))
    return new_handshake(&h, response)


def client_key():
    """Return a new Sec-WebSocket-Key: 16 random bytes in base64."""
    cdef bytes nonce = os.urandom(16)
    cdef char[FC_WS_KEY_SIZE] out
    fc_ws_key_write(<const uint8_t *><const char *>nonce, out)
    return out[:FC_WS_KEY_SIZE]


cdef bytes checked_key(object key):
    cdef bytes text = header_bytes(key)
    if not fc_ws_key_valid(text, len(text)):
        raise ValueError("Sec-WebSocket-Key must be 16 bytes in base64")
    return text


def client_headers(key, *, protocols=(), Deflate deflate=None):
    """Return the headers of a client's upgrade request, except Host, as pairs of bytes.

    Args:
        key: A key from `client_key`.
        protocols: Subprotocols to offer, in order of preference.
        deflate: Compression parameters to offer, or None. The offer always lets the server limit the client's window.
    """
    cdef ProtocolNames names = ProtocolNames(protocols)
    cdef fc_ws_handshake_options options
    cdef char[FC_WS_DEFLATE_TEXT_MAX] text
    fields = [(b"Upgrade", b"websocket"), (b"Connection", b"Upgrade"), (b"Sec-WebSocket-Key", checked_key(key)),
              (b"Sec-WebSocket-Version", b"13")]
    if names.names:
        fields.append((b"Sec-WebSocket-Protocol", b", ".join(names.names)))
    if deflate is not None:
        options.deflate, options.any_client_bits = &deflate.params, True
        fields.append((b"Sec-WebSocket-Extensions", text[:fc_ws_deflate_offer(&options, text)]))
    return fields


def client_handshake(key, int status, headers, *, protocols=(), Deflate deflate=None):
    """Validate the server's response to an upgrade request and return a Handshake.

    `key`, `protocols` and `deflate` must be the values that were passed to `client_headers`.

    Raises:
        HandshakeError: The status is not 101, the accept key is wrong, or the server selected an option not offered.
    """
    cdef ProtocolNames names = ProtocolNames(protocols)
    cdef fc_ws_handshake_options options
    cdef fc_ws_handshake h
    cdef bytes accept = accept_key(key)
    options.protocols, options.protocols_len = names.items, names.length
    options.deflate = &deflate.params if deflate is not None else NULL
    options.accept = accept
    options.any_client_bits = True
    keepalive = parse_headers(&h, &options, headers)
    cdef fc_ws_handshake_error code = fc_ws_validate_response(&h, status if 0 <= status <= 999 else 0)
    if code != FC_WS_HANDSHAKE_OK:
        error = handshake_error(code)
        error.headers = []
        raise error
    return new_handshake(&h, [])
