"""Verifiers for JWTs and API keys, and the encoding of claims as headers.

These verifiers do no I/O or caching. If a signing key is missing, JwtVerifier raises KeysNeededError, and the caller
retries after fetching the keys.
"""

import hashlib
import hmac
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from fastcore_services.common.jwt.jwk import Key, KeySet
from fastcore_services.common.jwt.jws import CredentialError, Token, numeric_date, parse
from fastcore_services.gateway.config.auth import ApiKey, ApiKeys, Jwt

SUBJECT_BYTES_MAX = 256
HEADER_BYTES_MAX = 2048  # Maximum total size of the claim headers sent to the upstream.
NEVER = float(1 << 40)  # Expiry time for API keys, which do not expire.

# Bytes of a claim that can appear unescaped in a header. All others are percent-encoded.
_PLAIN = frozenset(range(0x20, 0x7F)) - {ord("%")}


class KeysNeededError(Exception):
    """The token's signing key is not loaded. Fetch the keys and retry."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity that a valid credential proves. `expires` and `issued` are Unix times."""

    subject: str
    scopes: frozenset[str]
    claims: Mapping[str, Any]
    expires: float
    jti: str | None = None
    issued: float | None = None
    key: str = ""
    """Thumbprint of the signing key. Withdrawing that key invalidates the cached result."""


class Verifier(Protocol):
    """Verifies the credentials of one auth provider."""

    def verify(self, credential: bytes, now: float) -> Identity:
        """Verify `credential` at Unix time `now`, and return its identity.

        Raises:
            CredentialError: The credential is invalid.
            KeysNeededError: The signing keys must be fetched first.
        """
        ...


class Keys(Protocol):
    """A source of signing keys. `current` is None until the keys have been loaded."""

    @property
    def current(self) -> KeySet | None: ...


@dataclass(frozen=True, slots=True)
class StaticKeys:
    """Signing keys that come from the configuration and never change."""

    current: KeySet | None


class JwtVerifier:
    """Verifies the signature and claims of JSON Web Tokens (RFC 7519)."""

    def __init__(self, settings: Jwt, keys: Keys):
        self._settings = settings
        self._keys = keys
        self._leeway = settings.leeway / 1000

    def verify(self, credential: bytes, now: float) -> Identity:
        token = parse(credential)
        expected = self._settings.type
        if expected is not None and _media_type(token.typ or "") != _media_type(expected):
            raise CredentialError("claim", "typ")
        key = self._verify_signature(token)
        return self._validate_claims(token.claims(), key, now)

    def _verify_signature(self, token: Token) -> Key:
        key_set = self._keys.current
        if key_set is None:
            raise KeysNeededError
        try:
            candidates = key_set.candidates(token.alg, token.kid)
        except CredentialError as refused:
            if refused.reason == "unknown_key":
                raise KeysNeededError from None
            raise
        for key in candidates:
            if key.verify(token.signed, token.signature):
                return key
        raise CredentialError("signature")

    def _validate_claims(self, claims: dict[str, Any], key: Key, now: float) -> Identity:
        settings = self._settings
        issuer = claims.get("iss")
        if not isinstance(issuer, str) or issuer not in settings.issuer:
            raise CredentialError("issuer")
        if settings.audience and not audience_matches(claims.get("aud"), settings.audience):
            raise CredentialError("audience")
        expires = numeric_date(claims, "exp")
        if expires is None:
            raise CredentialError("claim", "exp")
        if now >= expires + self._leeway:
            raise CredentialError("expired")
        not_before, issued = numeric_date(claims, "nbf"), numeric_date(claims, "iat")
        if max(not_before or 0.0, issued or 0.0) > now + self._leeway:
            raise CredentialError("early")
        for name, accepted in settings.required_claims.items():
            if not _claim_matches(claims, name, accepted):
                raise CredentialError("claim", name)
        subject, jti = claims.get(settings.subject), claims.get("jti")
        if isinstance(subject, int) and not isinstance(subject, bool):
            subject = str(subject)
        if not isinstance(subject, str) or not subject or not isinstance(jti, str | None):
            raise CredentialError("claim", settings.subject)
        scopes = parse_scopes(claims.get(settings.scopes))
        return Identity(subject, scopes, claims, expires + self._leeway, jti, issued, key.thumbprint)


class ApiKeyVerifier:
    """Verifies API keys against their configured SHA-256 hashes."""

    def __init__(self, settings: ApiKeys):
        self._by_digest: dict[bytes, ApiKey] = {bytes.fromhex(key.sha256): key for key in settings.keys}

    def verify(self, credential: bytes, now: float) -> Identity:
        # An attacker cannot choose the hash, so the timing of the dict lookup reveals nothing about valid keys.
        digest = hashlib.sha256(credential).digest()
        key = self._by_digest.get(digest)
        if key is None or not hmac.compare_digest(bytes.fromhex(key.sha256), digest):
            raise CredentialError("unknown")
        claims = {"sub": key.subject, "scope": " ".join(key.scopes)}
        return Identity(key.subject, frozenset(key.scopes), claims, NEVER)


def header_lines(headers: Mapping[str, str], claims: Mapping[str, Any]) -> bytes:
    """Encode claims as header lines, skipping those that are missing or have no text form.

    Args:
        headers: Maps header names to claim names.

    Raises:
        CredentialError: The lines exceed HEADER_BYTES_MAX.
    """
    lines = []
    for name, claim in headers.items():
        text = _encode_claim(_get_claim(claims, claim))
        if text is not None:
            lines.append(name.encode("ascii") + b": " + text + b"\r\n")
    joined = b"".join(lines)
    if len(joined) > HEADER_BYTES_MAX:
        raise CredentialError("claim", "the claims are too long for header fields")
    return joined


def subject_bytes(subject: str) -> bytes:
    """Encode a subject for logs and rate limit keys. Raises CredentialError if it is too long."""
    text = _escaped(subject)
    if len(text) > SUBJECT_BYTES_MAX:
        raise CredentialError("claim", "the subject is too long")
    return text


def _media_type(value: str) -> str:
    """Normalize a `typ` value, in which the prefix application/ is optional (RFC 7515, section 4.1.9)."""
    return value.lower().removeprefix("application/")


def audience_matches(audience: Any, accepted: tuple[str, ...]) -> bool:
    """Return whether the `aud` claim, a string or a list of strings, contains an accepted audience."""
    audiences = audience if isinstance(audience, list) else [audience]
    return all(isinstance(name, str) for name in audiences) and any(name in accepted for name in audiences)


def _claim_matches(claims: Mapping[str, Any], name: str, accepted: tuple[str | int | bool, ...]) -> bool:
    """Return whether the claim, or an element of it, has an accepted value. Types must match, so true is not 1."""
    value = _get_claim(claims, name)
    if value is None:
        return False
    values = value if isinstance(value, list) else [value]
    same: Callable[[Any, Any], bool] = lambda one, other: type(one) is type(other) and one == other  # noqa: E731
    return not accepted or any(same(item, expected) for item in values for expected in accepted)


def parse_scopes(value: Any) -> frozenset[str]:
    """Parse a scope claim, which is a space-separated string or a list."""
    if isinstance(value, str):
        return frozenset(value.split(" ")) - {""}
    if isinstance(value, list):
        return frozenset(item for item in value if isinstance(item, str))
    return frozenset()


def _get_claim(claims: Mapping[str, Any], name: str) -> Any:
    """Look up a claim by its exact name, or else as a dotted path. Return None if it is missing."""
    if name in claims:
        return claims[name]
    value: Any = claims
    for step in name.split("."):
        value = value.get(step) if isinstance(value, Mapping) else None
    return value


def _encode_claim(value: Any) -> bytes | None:
    if isinstance(value, list):
        items = [_encode_claim(item) for item in value]
        if any(item is None or isinstance(inner, list) for item, inner in zip(items, value, strict=True)):
            return None
        return b",".join(item.replace(b",", b"%2C") for item in items if item is not None)
    if isinstance(value, bool):
        return b"true" if value else b"false"
    if isinstance(value, int | float):
        return str(value).encode("ascii")
    return _escaped(value) if isinstance(value, str) else None


def _escaped(text: str) -> bytes:
    try:
        data = text.encode("utf-8")
    except UnicodeEncodeError:  # JSON can encode a lone surrogate, but UTF-8 cannot.
        raise CredentialError("malformed", "text") from None
    escaped = b"".join(bytes((byte,)) if byte in _PLAIN else b"%%%02X" % byte for byte in data)
    # Header parsers trim spaces, so escape leading and trailing ones to keep " a" distinct from "a".
    inner = escaped.lstrip(b" ")
    escaped = b"%20" * (len(escaped) - len(inner)) + inner
    inner = escaped.rstrip(b" ")
    return inner + b"%20" * (len(escaped) - len(inner))


def create_verifier(jwt: Jwt | None, api_keys: ApiKeys | None, keys: Keys | None) -> Verifier:
    """Return a JWT verifier if `jwt` is set, and otherwise an API key verifier."""
    if jwt is not None:
        assert keys is not None
        return JwtVerifier(jwt, keys)
    assert api_keys is not None
    return ApiKeyVerifier(api_keys)
