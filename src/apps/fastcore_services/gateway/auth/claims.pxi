# The identity that a credential proves: finding its claims, testing them and encoding them as headers.

cdef enum:
    SUBJECT_BYTES_MAX = 256
    HEADER_BYTES_MAX = 16_384  # Maximum total size of the claim headers sent to the upstream.

NEVER = float(1 << 40)  # Expiry time for API keys that do not expire.


@cython.final
cdef class Identity:
    """The identity that a valid credential proves. `expires` and `issued` are Unix times.

    `scopes` is a space-separated string, or a list or frozenset of strings. Other values name no scope.

    Attributes:
        plan: The plan of the consumer whose API key this is.
        key_slot: That key's bit in the meter's masks, from 1.
        request_lines: Header lines for the upstream, in addition to those from claims.
    """

    cdef readonly str subject, jti, plan
    cdef object scope_claim
    cdef readonly dict claims
    cdef readonly double expires
    cdef readonly object issued
    cdef readonly bytes request_lines
    cdef readonly int key_slot

    def __cinit__(self, subject, scopes, claims, expires, jti=None, issued=None, plan=None, request_lines=b"",
                  key_slot=0):
        self.subject = subject
        self.scope_claim = scopes
        self.claims = claims
        self.expires = expires
        self.jti = jti
        self.issued = issued
        self.plan = plan
        self.request_lines = request_lines
        self.key_slot = key_slot

    @property
    def scopes(self):
        value = self.scope_claim
        if isinstance(value, str):
            return frozenset([name for name in (<str>value).split(" ") if name])
        if isinstance(value, (list, frozenset)):
            return frozenset([item for item in value if isinstance(item, str)])
        return frozenset()


cpdef check_token_parties(dict claims, tuple issuers, tuple audiences):
    """Check `iss` and `aud` as `check_parties` does, but also refuse a list of audiences with other values than text."""
    check_parties(claims, issuers, audiences, "jwt")
    if not audiences:
        return
    listed = claims.get("aud")
    if isinstance(listed, list):
        for name in listed:
            if not isinstance(name, str):
                raise CredentialError("audience")


cpdef check_token_claims(dict claims, dict required, bint allow_bound):
    """Raise CredentialError unless each claim in `required` has one of its accepted values.

    Without `allow_bound`, also refuse a token that requires a proof of possession (RFC 7800, 8705 and 9449).
    """
    if not allow_bound:
        # A bound token has the confirmation claim `cnf`, or the token type DPoP.
        kind = claims.get("token_type")
        if claims.get("cnf") or (isinstance(kind, str) and kind.lower() == "dpop"):
            raise CredentialError("claim", "cnf")
    check_required_claims(claims, required)


cpdef bytes header_lines(dict headers, dict claims, bytes separator=b": ", bytes end=b"\r\n"):
    """Encode token claims as HTTP header lines for the upstream request.

    `headers` maps header names to the paths of claims. A claim is skipped unless it is a string, a number, a boolean or
    a flat list of those.

    Raises:
        CredentialError: The lines exceed 16 KB.
    """
    if not headers:
        return b""
    cdef list parts = []
    for name, path in headers.items():
        text = _encode_claim(get_claim(claims, path))
        if text is not None:
            parts += ((<str>name).encode(), separator, text, end)
    joined = b"".join(parts)
    if len(joined) > HEADER_BYTES_MAX:
        raise CredentialError("too_large", "the claims are too long for header fields")
    return joined


cpdef bytes subject_bytes(str subject):
    """Encode a credential's subject for use in logs and rate limit keys. Raises CredentialError if it is too long."""
    text = _escape(subject)
    if len(text) > SUBJECT_BYTES_MAX:
        raise CredentialError("too_large", "the subject is too long")
    return text


cdef bytes _encode_claim(value):
    """Return a claim as a header value, or None if it is not a scalar or a flat list of scalars."""
    if isinstance(value, list):
        items = [_encode_claim(item) for item in value]
        is_flat = None not in items and list not in [type(item) for item in value]
        if not is_flat:
            return None
        return b",".join([item.replace(b",", b"%2C") for item in items])
    if isinstance(value, bool):
        return b"true" if value else b"false"
    if isinstance(value, (int, float)):
        return str(value).encode("ascii")
    return _escape(value) if isinstance(value, str) else None


cdef bytes _escape(str text):
    """Percent-encode `%`, bytes outside printable ASCII, and the outer spaces that a header parser would trim."""
    cdef bytes data
    try:
        data = text.encode("utf-8")
    except UnicodeEncodeError:  # JSON can encode a lone surrogate, but UTF-8 cannot.
        raise CredentialError("malformed", "text") from None
    cdef const unsigned char *p = data
    cdef const char *digits = b"0123456789ABCDEF"
    cdef Py_ssize_t i
    cdef Py_ssize_t first = 0
    cdef Py_ssize_t end = len(data)
    cdef Py_ssize_t n = 0
    while first < end and p[first] == c" ":
        first += 1
    while first < end and p[end - 1] == c" ":
        end -= 1
    escaped = PyBytes_FromStringAndSize(NULL, 3 * len(data))
    cdef char *out = PyBytes_AS_STRING(escaped)
    for i in range(len(data)):
        if first <= i < end and 0x20 <= p[i] < 0x7F and p[i] != c"%":
            out[n] = p[i]
            n += 1
        else:
            out[n] = c"%"
            out[n + 1] = digits[p[i] >> 4]
            out[n + 2] = digits[p[i] & 15]
            n += 3
    return data if n == len(data) else out[:n]
