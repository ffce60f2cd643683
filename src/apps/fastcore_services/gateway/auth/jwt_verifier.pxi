# The gateway's policy for JWTs. The verifier does no I/O or caching.


class KeysNeededError(Exception):
    """The token's signing key is not loaded. Fetch the keys and retry."""


@cython.final
cdef class JwtVerifier:
    """Verifies the signature and claims of JSON Web Tokens (RFC 7519).

    `keys` is a KeySet, or an object such as RemoteKeys whose attribute `current` is a KeySet or None.
    """

    cdef object keys
    cdef tuple issuers, audiences
    cdef str media_type, subject, scopes
    cdef dict required
    cdef double leeway
    cdef bint allow_bound, is_remote

    def __cinit__(self, settings, keys):
        self.keys = keys
        self.is_remote = not isinstance(keys, KeySet)
        self.issuers = settings.issuer
        self.audiences = settings.audience
        self.leeway = settings.leeway / 1000
        self.subject = settings.subject
        self.scopes = settings.scopes
        self.required = settings.required_claims
        self.allow_bound = settings.allow_bound_tokens
        self.media_type = None if settings.type is None else _media_type(settings.type)

    def verify(self, bytes credential, double now):
        """Return the token's identity at Unix time `now`. Raises CredentialError or KeysNeededError."""
        cdef Token token = Token.__new__(Token, credential)
        if self.media_type is not None and _media_type(token.typ or "") != self.media_type:
            raise CredentialError("claim", "typ")
        if self.find_signer(token) is None:
            raise CredentialError("signature")
        cdef dict claims = json_object(token.payload)
        check_token_parties(claims, self.issuers, self.audiences)
        expires = check_expiry(claims, now, self.leeway)
        if expires is None:
            raise CredentialError("claim", "exp")
        not_before = numeric_date(claims, "nbf")
        issued = numeric_date(claims, "iat")
        cdef double valid_from = max(<double>(not_before or 0.0), <double>(issued or 0.0))
        if valid_from > now + self.leeway:
            raise CredentialError("early")
        check_token_claims(claims, self.required, self.allow_bound)
        check_kind(token.typ, claims, self.required, self.media_type is not None)
        subject = get_claim(claims, self.subject)
        jti = claims.get("jti")
        if type(subject) is int:  # Some issuers use numeric user IDs. The exact type excludes booleans.
            subject = str(subject)
        cdef bint has_subject = isinstance(subject, str) and subject
        cdef bint is_jti_valid = jti is None or isinstance(jti, str)
        if not has_subject or not is_jti_valid:
            raise CredentialError("claim", self.subject)
        return Identity.__new__(Identity, subject, get_claim(claims, self.scopes), claims, expires, jti, issued)

    cdef Key find_signer(self, Token token):
        """Return the key that has signed `token`, or None. Raises KeysNeededError if its key may not be fetched yet."""
        cdef Key key
        cdef KeySet keys = self.keys.current if self.is_remote else self.keys
        if keys is None:
            raise KeysNeededError
        try:
            candidates = keys.candidates(token)
        except CredentialError as refused:
            if refused.reason == "unknown_key":
                raise KeysNeededError from None
            raise
        for key in candidates:
            if key.has_signed(token):
                return key
        return None


cdef str _media_type(str value):
    """Normalize a `typ` value, in which the prefix application/ is optional (RFC 7515, section 4.1.9)."""
    return value.lower().removeprefix("application/")
