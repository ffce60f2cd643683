# cython: nonecheck=True
"""Verification of JSON Web Tokens in compact form, for the gateway and the real-time server.

The parser is stricter than common libraries, because an attacker can exploit two parsers that interpret one token
differently (RFC 8725, sections 2.5 and 3.2 to 3.11; RFC 7515, sections 4 and 5.2). A valid token runs no interpreted
code. The GIL protects the OpenSSL contexts, so nothing here releases it.
"""

import hashlib
import json

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.math cimport isfinite
from libc.string cimport memcmp

from fastcore._internal.cbase cimport fc_slice, slice_of


cdef extern from "fc/proto/jws.h":
    bint fc_jws_split(fc_slice token, fc_slice *parts)
    size_t fc_base64url_size(size_t n)
    bint fc_base64url_decode(fc_slice text, char *out)
    fc_jws_key *fc_jws_key_new(const char *alg, fc_slice material)
    void fc_jws_key_free(fc_jws_key *key)
    bint fc_jws_verify(fc_jws_key *key, fc_slice input, fc_slice signature)

cdef extern from "fc/proto/json.h":
    bint fc_json_parses_in_javascript(fc_slice text)

cdef extern from "<openssl/evp.h>":
    void *EVP_MD_CTX_new()
    const void *EVP_sha256()
    bint EVP_DigestInit_ex2(void *context, const void *md, const void *params)
    bint EVP_DigestUpdate(void *context, const char *p, size_t n)
    bint EVP_DigestFinal_ex(void *context, unsigned char *out, unsigned *n)


KID_MAX = 256
KEYS_TRIED_MAX = 4  # Maximum number of keys to try for one token. A token without a key ID (`kid`) can match several.


class CredentialError(Exception):
    """A token, API key or certificate was rejected.

    `reason` is a short code from `fastcore._internal.proxy.REASONS`, such as "malformed" or "unknown_key".
    """

    def __init__(self, reason, detail=""):
        Exception.__init__(self, f"{reason}: {detail}" if detail else reason)
        self.reason = reason


# --- Encodings ---

cdef void *_sha256 = EVP_MD_CTX_new()
if _sha256 is NULL or not EVP_DigestInit_ex2(_sha256, EVP_sha256(), NULL):
    raise ImportError("OpenSSL does not provide SHA-256")


cdef int sha256(fc_slice first, fc_slice second, char *digest) except -1:
    """Write the 32-byte SHA-256 digest of two joined slices. It reuses one context, at a third of hashlib's cost."""
    if not (EVP_DigestInit_ex2(_sha256, NULL, NULL) and EVP_DigestUpdate(_sha256, first.p, first.n)
            and EVP_DigestUpdate(_sha256, second.p, second.n)
            and EVP_DigestFinal_ex(_sha256, <unsigned char *>digest, NULL)):
        raise MemoryError
    return 0


cdef bytes _decode(fc_slice text):
    data = PyBytes_FromStringAndSize(NULL, fc_base64url_size(text.n))
    if not fc_base64url_decode(text, PyBytes_AS_STRING(data)):
        raise CredentialError("malformed", "expected canonical base64url without padding")
    return data


def base64url(bytes text not None):
    """Decode canonical base64url (RFC 7515).

    Raises:
        CredentialError: The input has padding, whitespace, characters of another alphabet or non-zero trailing bits.
    """
    return _decode(slice_of(text))


def _unique_members(list pairs):
    members = {name: value for name, value in pairs}
    if len(members) != len(pairs):
        raise ValueError("duplicate member name in a JSON object")
    return members


# CPython's C scanner, without the interpreted wrappers of json.loads. int raises ValueError for NaN and Infinity.
cdef object _scan = json.JSONDecoder(object_pairs_hook=_unique_members, parse_constant=int).scan_once


cpdef dict json_object(bytes data):
    """Parse a UTF-8 JSON object. Raises CredentialError for invalid JSON, duplicate members, NaN or Infinity."""
    # The depth at which Python's parser gives up depends on its version. This check allows 1,000 levels.
    # Each level takes two bytes, so shorter input cannot exceed that.
    if len(data) > 2000 and not fc_json_parses_in_javascript(slice_of(data)):
        raise CredentialError("malformed", "JSON")
    try:
        text = data.decode("utf-8").strip(" \t\n\r")
        value, end = _scan(text, 0)
    except (ValueError, RecursionError, StopIteration):
        raise CredentialError("malformed", "JSON") from None
    if not isinstance(value, dict) or end != len(text):
        raise CredentialError("malformed", "expected one JSON object")
    return value


# --- Tokens and keys ---

# The latest valid header, encoded and parsed. An issuer gives the same one to all tokens of a key.
cdef bytes _header_text = b"."
cdef tuple _header


cdef tuple _read_header(fc_slice text):
    """Return the `alg`, `kid` and `typ` in an encoded header. Raises as Token does."""
    global _header_text, _header
    # The tokens of one issuer usually have the same header, so the last one is cached.
    if <size_t>len(_header_text) == text.n and not memcmp(<const char *>_header_text, text.p, text.n):
        return _header
    header = json_object(_decode(text))
    if "crit" in header or "b64" in header:
        # The `crit` header lists JWS extensions that a verifier must understand, and `b64` is one of them.
        raise CredentialError("critical", "the crit and b64 headers are not supported")
    if "enc" in header or "zip" in header:
        raise CredentialError("malformed", "encrypted or compressed tokens are not supported")
    alg = header.get("alg")
    kid = header.get("kid")
    typ = header.get("typ")
    if not isinstance(alg, str):
        raise CredentialError("malformed", "the alg header must be a string")
    if not isinstance(kid, (str, type(None))) or not isinstance(typ, (str, type(None))) or len(kid or "") > KID_MAX:
        raise CredentialError("malformed", "invalid kid or typ header")
    if alg.lower() == "none":
        raise CredentialError("algorithm", "the token is not signed (alg is none)")
    _header_text = text.p[:text.n]
    _header = (alg, kid, typ)
    return _header


@cython.final
cdef class Token:
    """A JWT of the form `header.payload.signature`. Its signature has not been verified, so it is untrusted.

    Attributes:
        payload: The claims as JSON. Parse them with `json_object` after verifying the signature.

    Raises:
        CredentialError: The token is invalid (reason "malformed"), requires a JWS extension ("critical") or is
            unsigned ("algorithm").
    """

    def __cinit__(self, bytes text not None):
        cdef fc_slice[3] parts
        if not fc_jws_split(slice_of(text), parts):  # Encrypted tokens (JWE), which have five parts, are not supported.
            raise CredentialError("malformed", f"expected 3 parts, not {text.count(b'.') + 1}")
        self.text = text
        cdef fc_slice header = parts[0]
        cdef fc_slice payload = parts[1]
        cdef fc_slice signature = parts[2]
        self.signing_input = fc_slice(header.p, header.n + 1 + payload.n)  # The two parts and the dot between them.
        self.payload = _decode(payload)
        self.signature = _decode(signature)
        self.alg, self.kid, self.typ = _read_header(header)
        if not self.signature:
            raise CredentialError("algorithm", "the token is not signed")


@cython.final
cdef class Key:
    """A key that verifies signatures of one algorithm, which a token cannot override (RFC 8725, section 3.1).

    `material` is an HMAC secret, or a SubjectPublicKeyInfo in DER whose size and curve the caller has checked.

    Attributes:
        thumbprint: A hash of the algorithm and the key material. It identifies the key regardless of its `kid`.

    Raises:
        ValueError: OpenSSL cannot use the key with `alg`.
    """

    def __cinit__(self, str alg not None, str kid, bytes material not None):
        self.key = fc_jws_key_new(alg.encode(), slice_of(material))
        if self.key is NULL:
            raise ValueError(f"OpenSSL cannot use this key with {alg}")
        self.alg = alg
        self.kid = kid
        self.thumbprint = hashlib.sha256(alg.encode() + b"\0" + material).hexdigest()

    def __dealloc__(self):
        fc_jws_key_free(self.key)

    cpdef bint has_signed(self, Token token) except -1:
        """Return whether `token` names this key's algorithm and has a valid signature."""
        return token.alg == self.alg and fc_jws_verify(self.key, token.signing_input, slice_of(token.signature))


@cython.final
cdef class KeySet:
    """A collection of verification keys."""

    def __cinit__(self, keys):
        self.keys = tuple(keys)

    cpdef list candidates(self, Token token):
        """Return the keys that may have signed `token`, according to its `alg` and `kid` headers.

        Raises:
            CredentialError: The reason is "unknown_key", or "algorithm" if the key exists but has another algorithm.
        """
        cdef Key key
        cdef list matching = []
        cdef bint kid_matches
        cdef bint any_kid_matches = False
        for key in self.keys:
            kid_matches = token.kid is None or key.kid == token.kid
            any_kid_matches |= kid_matches
            # A key without an ID is a candidate for every token of its algorithm.
            if key.alg == token.alg and (kid_matches or key.kid is None):
                matching.append(key)
        if not matching:
            raise CredentialError("algorithm" if any_kid_matches else "unknown_key")
        if len(matching) > KEYS_TRIED_MAX:
            raise CredentialError("unknown_key", "too many keys match a token without a kid")
        return matching


# --- Registered claims (RFC 7519, section 4.1) ---

cpdef object numeric_date(dict claims, str name):
    """Return a time claim in seconds since the Unix epoch, or None if it is absent.

    Raises:
        CredentialError: The claim is not a finite number.
    """
    value = claims.get(name, claims)  # The dict itself stands for an absent claim, because None is an invalid one.
    if value is claims:
        return None
    try:
        if type(value) is int or type(value) is float:
            seconds = float(value)
            if isfinite(seconds):
                return seconds
    except OverflowError:
        pass
    raise CredentialError("malformed", f"the claim {name} must be a Unix time in seconds")


cpdef check_parties(dict claims, tuple issuers, tuple audiences, str section):
    """Raise CredentialError unless `iss` is one of `issuers`, and `aud` is or lists one of `audiences`.

    An empty tuple accepts anything. `section` names the settings in the error's text.
    """
    if issuers and claims.get("iss") not in issuers:
        raise CredentialError("issuer", f"iss {str(claims.get('iss'))[:200]!r} is not in {section}.issuer")
    if audiences:
        audience = claims.get("aud")
        listed = audience if isinstance(audience, list) else (audience,)
        for name in listed:
            if name in audiences:
                return
        raise CredentialError("audience", f"aud {str(audience)[:200]!r} is not in {section}.audience")


cpdef check_expiry(dict claims, double now, double leeway):
    """Return the Unix time `exp` plus `leeway`, or None without `exp`. Raises CredentialError if it is not after `now`."""
    if (expires := numeric_date(claims, "exp")) is None:
        return None
    if now >= <double>expires + leeway:
        subject = str(claims.get("sub", ""))[:200]
        raise CredentialError("expired", f"exp passed {now - expires:.0f} s ago; sub is {subject!r}")
    return <double>expires + leeway


# --- Other claims ---

cpdef object get_claim(claims, str path):
    """Return the claim at a dotted path, or None. A name may itself contain dots; the longest one that fits is used."""
    if not isinstance(claims, dict):
        return None
    value = (<dict>claims).get(path, claims)  # The dict itself stands for an absent claim.
    if value is not claims:
        return value
    cdef Py_ssize_t dot = path.rfind(".")
    while dot > 0:
        value = get_claim((<dict>claims).get(path[:dot]), path[dot + 1:])
        if value is not None:
            return value
        dot = path.rfind(".", 0, dot)
    return None


cdef bint claim_matches(value, tuple accepted) except -1:
    """Return whether a claim's value is one of `accepted`. For a list, one matching element suffices.

    An empty `accepted` only requires the claim to exist. Types must match too, so `true` does not equal 1.
    """
    if value is None:
        return False
    for item in value if isinstance(value, list) else (value,):
        for wanted in accepted:
            if type(item) is type(wanted) and item == wanted:
                return True
    return not accepted


cpdef check_required_claims(dict claims, dict required):
    """Raise CredentialError unless each claim in `required` has one of its accepted values, or any value if none."""
    for name, accepted in required.items():
        if not claim_matches(get_claim(claims, name), accepted):
            raise CredentialError("claim", name)


# --- Kinds of tokens (RFC 8725, sections 3.11 and 3.12) ---

cdef str ACCESS = "access"

# The claims in which issuers name a token's kind, such as Keycloak's `typ` and Amazon Cognito's `token_use`.
cdef tuple KIND_CLAIMS = ("typ", "type", "token_type", "token_use", "token_usage", "tokenName")

# Only known values count in those claims, because applications use the same names for other purposes.
cdef dict KINDS = {
    "access": ACCESS, "access_token": ACCESS, "bearer": ACCESS, "at+jwt": ACCESS,
    "id": "ID", "id_token": "ID", "id+jwt": "ID", "id_token+jwt": "ID", "serialized-id": "ID",
    "refresh": "refresh", "refresh_token": "refresh", "offline": "refresh",
    "logout": "event", "logout_token": "event", "logout+jwt": "event", "secevent+jwt": "event",
}


cdef str _kind_of(value):
    return KINDS.get((<str>value).lower()) if isinstance(value, str) else None


cdef str _kind_of_header(str typ):
    """Return the kind that a `typ` header states, or None for a general one such as JWT."""
    if typ is None or typ == "JWT":
        return None
    name = typ.lower().removeprefix("application/")
    if name.endswith("-at+jwt"):  # A vendor's access token, such as Okta's okta-internal-at+jwt.
        return ACCESS
    # An unknown explicit type, such as dpop+jwt, is a kind of its own.
    return KINDS.get(name, name if name.endswith("+jwt") else None)


cdef bint _has_events(dict claims) except -1:
    """Return whether the claims are those of a security event, such as a logout. Events are named by URIs (RFC 8417)."""
    events = claims.get("events")
    if isinstance(events, dict):
        for name in events:
            if ":" in name:
                return True
    return False


cpdef check_kind(str typ, dict claims, dict required, bint is_typ_required=False):
    """Raise CredentialError if the issuer marks a token as something else than an access token.

    The operator accepts another kind by requiring one of its marks, as with `{typ: ID}`.

    Args:
        typ: The token's `typ` header, or None.
        required: As for `check_required_claims`, which the claims must have passed.
        is_typ_required: Whether the settings demand exactly this `typ` header.
    """
    # Each mark is a kind, the name of the header or claim that states it, and whether the operator requires it.
    cdef list marks = []
    kind = _kind_of_header(typ)
    if kind is not None:
        marks.append((kind, "the typ header", is_typ_required))
    for name in KIND_CLAIMS:
        kind = _kind_of(claims.get(name))
        if kind is not None:
            marks.append((kind, name, bool(required.get(name))))
    if _has_events(claims):
        marks.append(("event", "events", "events" in required))
    # `at_hash` and `c_hash` normally occur only in ID tokens. Some issuers copy all claims into their access tokens,
    # so these two are ignored if another mark says that this is an access token.
    for name in ("at_hash", "c_hash"):
        if name in claims and ACCESS not in [marked_kind for marked_kind, _, _ in marks]:
            marks.append(("ID", name, name in required))
    accepted = [marked_kind for marked_kind, _, is_required in marks if is_required]
    for kind, name, _ in marks:
        if kind != ACCESS and kind not in accepted:
            raise CredentialError("kind", f"according to {name}, this is not an access token but of the kind {kind[:80]!r}")
