"""Sans-I/O functions for the WebSocket opening handshake (RFC 6455 section 4), re-exported by `fastcore.websocket`.

Input headers are (name, value) pairs of bytes or str, such as `fastcore.http.Headers`. Output headers are pairs of
bytes. The caller is responsible for checking Origin and Host.
"""

import os
import re
from binascii import b2a_base64
from functools import partial
from hashlib import sha1

cimport cython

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

# The constant that is hashed with the key to compute Sec-WebSocket-Accept (RFC 6455 1.3).
cdef bytes GUID = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
cdef bytes DEFLATE = b"permessage-deflate"

cdef enum:
    # These limit the time that a stranger's headers can take. Real offers are several times shorter.
    PROTOCOLS_MAX = 64
    EXTENSIONS_BYTES_MAX = 1024

# The grammar of RFC 6455 4.1 and 9.1. It is unambiguous, so matching takes linear time.
cdef bytes TCHAR = rb"[-!#$%&'*+.^_`|~0-9A-Za-z]"
cdef bytes TOKEN = TCHAR + rb"++[ \t]*+"
cdef bytes PARAMETER = rb';[ \t]*%s(?:=[ \t]*(?:%s|"(?:\\?%s)+"[ \t]*))?' % (TOKEN, TOKEN, TCHAR)
cdef bytes LIST = rb"[ \t,]*+(?:%s(?:,[ \t,]*+|\Z))*"
cdef object is_token = re.compile(TCHAR + b"+").fullmatch
cdef object is_key = re.compile(rb"[A-Za-z0-9+/]{22}==").fullmatch
cdef object is_protocol_list = re.compile(LIST % TOKEN).fullmatch
cdef object is_extension_list = re.compile(LIST % (b"%s(?:%s)*" % (TOKEN, PARAMETER))).fullmatch

# The valid values of each permessage-deflate parameter (RFC 7692 7.1). b"" stands for no value.
cdef set WINDOW_BITS = {b"%d" % bits for bits in range(8, 16)}
cdef dict PARAMETER_VALUES = {
    b"server_no_context_takeover": {b""},
    b"client_no_context_takeover": {b""},
    b"server_max_window_bits": WINDOW_BITS,
    b"client_max_window_bits": WINDOW_BITS | {b""},
}

# The HTTP status and the message of each HandshakeError. The status is 502 for errors that only a response can have.
cdef dict ERRORS = {
    "not_get": (405, "the handshake method must be GET"),
    "old_http": (400, "the handshake requires HTTP/1.1"),
    "no_upgrade": (426, "the handshake requires Upgrade: websocket and Connection: upgrade"),
    "bad_version": (426, "Sec-WebSocket-Version must be 13"),
    "bad_key": (400, "Sec-WebSocket-Key must appear once and contain 16 bytes in base64"),
    "bad_protocols": (400, "Sec-WebSocket-Protocol is malformed, too long or does not match the offer"),
    "bad_extensions": (400, "Sec-WebSocket-Extensions is malformed, too long or does not match the offer"),
    "bad_status": (502, "the handshake response status must be 101"),
    "bad_accept": (502, "Sec-WebSocket-Accept does not match Sec-WebSocket-Key"),
}
cdef list UPGRADE = [(b"Upgrade", b"websocket"), (b"Connection", b"Upgrade")]
cdef tuple VERSION = (b"Sec-WebSocket-Version", b"13")


@cython.final
cdef class Deflate:
    """Deflate(*, server_no_context_takeover=False, client_no_context_takeover=False, server_max_window_bits=15,
        client_max_window_bits=15)\n--\n
    Immutable permessage-deflate parameters (RFC 7692 7.1). Window bits must be from 8 to 15.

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


@cython.final
cdef class Handshake:
    """Handshake()\n--\n
    The result of a successful opening handshake.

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
        return _new_handshake, (self.headers, self.protocol, self.deflate)

    def __repr__(self):
        return f"<Handshake protocol={self.protocol!r} deflate={self.deflate!r}>"


def _new_handshake(headers, protocol, deflate):
    cdef Handshake handshake = Handshake.__new__(Handshake)
    handshake.headers = headers
    handshake.protocol = protocol
    handshake.deflate = deflate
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


cdef object handshake_error(str name, bint has_response=True):
    status, message = ERRORS[name]
    # Status 405 requires an Allow header, and 426 an Upgrade header (RFC 9110 15.5.6 and 15.5.22).
    headers = {405: [(b"Allow", b"GET")], 426: [*UPGRADE, VERSION]}.get(status, []) if has_response else []
    return HandshakeError(message, name=name, status=status, headers=headers)


# --- Headers ---

cdef bytes header_bytes(object text):
    """Convert a header name or value to bytes. Only Latin-1 is allowed (RFC 9110 5.5)."""
    if isinstance(text, str):
        return (<str>text).encode("latin-1")
    if isinstance(text, bytes):
        return text
    raise TypeError(f"header names and values must be bytes or str, not {type(text).__name__}")


cdef dict read_fields(object headers):
    """Return the values by lower-case name. Those of a repeated header are joined with commas (RFC 9110 5.3)."""
    fields = {}
    for pair in headers:
        name = header_bytes(pair[0]).lower()
        value = header_bytes(pair[1])
        fields[name] = fields[name] + b"," + value if name in fields else value
    return fields


cdef bint has_upgrade(dict fields) except -1:
    """Return whether the Upgrade header lists "websocket" and the Connection header lists "upgrade"."""
    for name, token in ((b"upgrade", b"websocket"), (b"connection", b"upgrade")):
        value = fields.get(name, b"").lower()
        # The commas around the value let one pattern find the token anywhere in the list.
        if value != token and not re.search(rb",[ \t]*%s[ \t]*," % token, b",%s," % value):
            return False
    return True


cdef list split_list(bytes value):
    """Return the items of a valid list, without whitespace and quoting. Only tokens can be quoted."""
    return [item for item in value.translate(None, b' \t"\\').split(b",") if item]


cdef list read_protocols(dict fields):
    """Return the items of Sec-WebSocket-Protocol, or None if it is invalid.

    An empty value is accepted, although it is invalid, because centrifuge-python before 0.7 sends one.
    """
    value = fields.get(b"sec-websocket-protocol")
    if not value:
        return []
    if value.count(b",") >= PROTOCOLS_MAX or not is_protocol_list(value):
        return None
    return split_list(value)


cdef list read_extensions(dict fields):
    """Return the items of Sec-WebSocket-Extensions, or None if it is invalid."""
    value = fields.get(b"sec-websocket-extensions")
    if value is None:
        return []
    if len(value) > EXTENSIONS_BYTES_MAX or not is_extension_list(value):
        return None
    return split_list(value) or None  # A header without any item is invalid.


cdef list checked_protocols(object protocols):
    if isinstance(protocols, (str, bytes)):
        raise TypeError("protocols must be a sequence of names, not a single string")
    names = [header_bytes(name) for name in protocols]
    for name in names:
        if not is_token(name):
            raise ValueError(f"subprotocol name must be an HTTP token, not {name.decode('latin-1')!r}")
    return names


cdef bytes checked_key(object key):
    cdef bytes text = header_bytes(key)
    if not is_key(text):
        raise ValueError("Sec-WebSocket-Key must be 16 bytes in base64")
    return text


cdef bytes accept_value(bytes key):
    digest = sha1(key + GUID, usedforsecurity=False).digest()
    return b2a_base64(digest, newline=False)


# --- permessage-deflate ---

cdef dict read_parameters(bytes extension):
    """Return the window bits or 0 for each parameter, or None unless `extension` is a valid permessage-deflate item."""
    extension_name, *items = extension.split(b";")
    parameters = {}
    for item in items:
        name, _, value = item.partition(b"=")
        if name in parameters or value not in PARAMETER_VALUES.get(name, ()):
            return None
        parameters[name] = int(value) if value else 0
    return parameters if extension_name == DEFLATE else None


cdef bytes write_parameters(fc_deflate_params params, bint needs_server_bits):
    """Return the permessage-deflate element of a Sec-WebSocket-Extensions header (RFC 7692, section 7.1)."""
    text = DEFLATE
    if params.server_no_context_takeover:
        text += b"; server_no_context_takeover"
    if params.client_no_context_takeover:
        text += b"; client_no_context_takeover"
    # 15 bits is the largest window, and applies if the parameter is absent (RFC 7692 7.1.2).
    if needs_server_bits or params.server_max_window_bits < 15:
        text += b"; server_max_window_bits=%d" % params.server_max_window_bits
    if params.client_max_window_bits < 15:
        text += b"; client_max_window_bits=%d" % params.client_max_window_bits
    return text


cdef Deflate combine(fc_deflate_params own, dict peer):
    """Return the stricter of each of this side's and the peer's parameters."""
    cdef Deflate agreed = Deflate.__new__(Deflate)
    # 15 bits is the largest window, and applies if the parameter is absent (RFC 7692 7.1.2).
    agreed.params = fc_deflate_params(
        own.server_no_context_takeover or b"server_no_context_takeover" in peer,
        own.client_no_context_takeover or b"client_no_context_takeover" in peer,
        min(own.server_max_window_bits, peer.get(b"server_max_window_bits", 15)),
        min(own.client_max_window_bits, peer.get(b"client_max_window_bits") or 15),  # It may have no value.
    )
    return agreed


cdef bint satisfies(dict response, fc_deflate_params offer) except -1:
    """Return whether a server's parameters are at least as strict as the offer, and give a value for each window."""
    if offer.server_no_context_takeover and b"server_no_context_takeover" not in response:
        return False
    # 15 bits is the largest window, and applies if the parameter is absent (RFC 7692 7.1.2).
    if response.get(b"server_max_window_bits", 15) > offer.server_max_window_bits:
        return False
    client_bits = response.get(b"client_max_window_bits", offer.client_max_window_bits)
    return 0 < client_bits <= offer.client_max_window_bits  # 0 means that the parameter has no value.


# --- The handshake ---

def accept_key(key):
    """Return the Sec-WebSocket-Accept value for the client's Sec-WebSocket-Key.

    Raises ValueError unless `key` is the base64 encoding of 16 bytes.
    """
    return accept_value(checked_key(key))


def server_handshake(str method not None, headers, *, str http_version not None="1.1", protocols=(),
                     Deflate deflate=None):
    """Validate a client's upgrade request and return a Handshake.

    To accept the request, respond with status 101 and `Handshake.headers`.

    Args:
        headers: The request headers, as (name, value) pairs of bytes or str.
        protocols: Supported subprotocols. The client's first supported choice is selected; no match is not an error.
        deflate: The server's compression limits, or None to disable compression. The client's first valid offer is
            accepted, and other extensions are ignored.

    Raises:
        HandshakeError: The request is invalid. The exception holds the status and headers to respond with.
    """
    cdef Deflate agreed = None
    supported = checked_protocols(protocols)
    fields = read_fields(headers)
    if http_version not in ("1.0", "1.1"):
        raise ValueError(f"http_version must be '1.0' or '1.1', not {http_version!r}")
    if method != "GET":
        raise handshake_error("not_get")
    if http_version != "1.1":
        raise handshake_error("old_http")
    if not has_upgrade(fields):
        raise handshake_error("no_upgrade")
    if fields.get(b"sec-websocket-version") != b"13":
        raise handshake_error("bad_version")
    key = fields.get(b"sec-websocket-key", b"")
    if not is_key(key):
        raise handshake_error("bad_key")
    offered = read_protocols(fields)
    if offered is None:
        raise handshake_error("bad_protocols")
    extensions = read_extensions(fields)
    if extensions is None:
        raise handshake_error("bad_extensions")
    response = [*UPGRADE, (b"Sec-WebSocket-Accept", accept_value(key))]
    common = [name for name in offered if name in supported]
    if common:
        response.append((b"Sec-WebSocket-Protocol", common[0]))
    if deflate is None:
        extensions = []
    for extension in extensions:
        offer = read_parameters(extension)
        if offer is not None:
            agreed = combine(deflate.params, offer)
            # The server may limit the client's window only if the offer allows it (RFC 7692 7.1.2.2).
            if b"client_max_window_bits" not in offer:
                agreed.params.client_max_window_bits = 15  # This is the largest window.
            text = write_parameters(agreed.params, needs_server_bits=b"server_max_window_bits" in offer)
            response.append((b"Sec-WebSocket-Extensions", text))
            break
    return _new_handshake(response, common[0].decode() if common else None, agreed)


def client_key():
    """Return a new Sec-WebSocket-Key: 16 random bytes in base64."""
    return b2a_base64(os.urandom(16), newline=False)


def client_headers(key, *, protocols=(), Deflate deflate=None):
    """Return the headers of a client's upgrade request, except Host, as pairs of bytes.

    Args:
        key: A key from `client_key`.
        protocols: Subprotocols to offer, in order of preference.
        deflate: Compression parameters to offer, or None. The offer always lets the server limit the client's window.
    """
    fields = [*UPGRADE, (b"Sec-WebSocket-Key", checked_key(key)), VERSION]
    if names := checked_protocols(protocols):
        fields.append((b"Sec-WebSocket-Protocol", b", ".join(names)))
    if deflate is not None:
        # `write_parameters` omits the default of 15 bits. The parameter is then sent without a value, because the
        # server may limit the window only if the offer has it.
        any_window = b"; client_max_window_bits" if deflate.params.client_max_window_bits == 15 else b""
        offer = write_parameters(deflate.params, needs_server_bits=False) + any_window
        fields.append((b"Sec-WebSocket-Extensions", offer))
    return fields


def client_handshake(key, int status, headers, *, protocols=(), Deflate deflate=None):
    """Validate the server's response to an upgrade request and return a Handshake.

    `key`, `protocols` and `deflate` must be the values that were passed to `client_headers`.

    Raises:
        HandshakeError: The status is not 101, the accept key is wrong, or the server selected an option not offered.
    """
    offered = checked_protocols(protocols)
    accept = accept_key(key)
    fields = read_fields(headers)
    if status != 101:
        raise handshake_error("bad_status", has_response=False)
    if not has_upgrade(fields):
        raise handshake_error("no_upgrade", has_response=False)
    if fields.get(b"sec-websocket-accept") != accept:
        raise handshake_error("bad_accept", has_response=False)
    protocol = fields.get(b"sec-websocket-protocol")
    if protocol is not None:
        protocol = protocol.strip(b" \t")
        if protocol not in offered:
            raise handshake_error("bad_protocols", has_response=False)
    agreed = None
    extensions = read_extensions(fields)
    if extensions is None or len(extensions) > 1:
        raise handshake_error("bad_extensions", has_response=False)
    if extensions:
        response = read_parameters(extensions[0])
        if response is None or deflate is None or not satisfies(response, deflate.params):
            raise handshake_error("bad_extensions", has_response=False)
        agreed = combine(deflate.params, response)
    return _new_handshake([], protocol and protocol.decode(), agreed)
