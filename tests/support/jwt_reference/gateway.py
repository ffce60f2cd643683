"""The gateway's policy for JWTs, and the encoding of their identities."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from fastcore_services.gateway.auth.demands import Accepted, Demands
from fastcore_services.gateway.config.auth import Jwt
from tests.support.jwt_reference.keys import Key, KeySet
from tests.support.jwt_reference.parser import CredentialError, Token, numeric_date, parse, reject_other_type

SUBJECT_BYTES_MAX = 256
HEADER_BYTES_MAX = 16_384  # Maximum total size of the claim headers sent to the upstream.

# Bytes of a claim that can appear unescaped in a header. All others are percent-encoded.
_PLAIN = frozenset(range(0x20, 0x7F)) - {ord("%")}


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity that a valid credential proves. `expires` and `issued` are Unix times."""

    subject: str
    scopes: frozenset[str]
    claims: Mapping[str, Any]
    expires: float
    jti: str | None = None
    issued: float | None = None


class JwtVerifier:
    """Verifies the signature and claims of JSON Web Tokens (RFC 7519)."""

    def __init__(self, settings: Jwt, keys: KeySet):
        self._settings = settings
        self._keys = keys
        self._leeway = settings.leeway / 1000

    def verify(self, credential: bytes, now: float) -> Identity:
        token = parse(credential)
        expected = self._settings.type
        if expected is not None and _media_type(token.typ or "") != _media_type(expected):
            raise CredentialError("claim", "typ")
        self._verify_signature(token)
        return self._validate_claims(token, now)

    def _verify_signature(self, token: Token) -> Key:
        candidates = self._keys.candidates(token.alg, token.kid)
        for key in candidates:
            if key.verify(token.signed, token.signature):
                return key
        raise CredentialError("signature")

    def _validate_claims(self, token: Token, now: float) -> Identity:
        settings = self._settings
        claims = token.claims()
        if settings.issuer and claims.get("iss") not in settings.issuer:
            raise CredentialError("issuer")
        if settings.audience and not audience_matches(claims.get("aud"), settings.audience):
            raise CredentialError("audience")
        expires = numeric_date(claims, "exp")
        if expires is None:
            raise CredentialError("claim", "exp")
        if now >= expires + self._leeway:
            raise CredentialError("expired")
        not_before = numeric_date(claims, "nbf")
        issued = numeric_date(claims, "iat")
        if max(not_before or 0.0, issued or 0.0) > now + self._leeway:
            raise CredentialError("early")
        if not settings.allow_bound_tokens:
            reject_bound_token(claims)
        check_required_claims(claims, settings.required_claims)
        reject_other_type(token)
        subject = get_claim(claims, settings.subject)
        jti = claims.get("jti")
        if isinstance(subject, int) and not isinstance(subject, bool):
            subject = str(subject)
        if not isinstance(subject, str) or not subject or not isinstance(jti, str | None):
            raise CredentialError("claim", settings.subject)
        scopes = parse_scopes(get_claim(claims, settings.scopes))
        return Identity(subject, scopes, claims, expires + self._leeway, jti, issued)


def _media_type(value: str) -> str:
    """Normalize a `typ` value, in which the prefix application/ is optional (RFC 7515, section 4.1.9)."""
    return value.lower().removeprefix("application/")


def get_claim(claims: Any, path: str) -> Any:
    """Return the claim at a dotted path, or None. A name may itself contain dots; the longest one that fits is used."""
    if not isinstance(claims, Mapping):
        return None
    if path in claims:
        return claims[path]
    end = len(path)
    while (end := path.rfind(".", 0, end)) > 0:
        if (value := get_claim(claims.get(path[:end]), path[end + 1 :])) is not None:
            return value
    return None


def claim_matches(value: Any, accepted: Accepted) -> bool:
    """Return whether a claim's value is one of `accepted`. For a list, one matching element suffices.

    An empty `accepted` only requires the claim to exist. Types must match too, so `true` does not equal 1.
    """
    if value is None:
        return False
    values = value if isinstance(value, list) else [value]
    return not accepted or any(type(item) is type(wanted) and item == wanted for item in values for wanted in accepted)


def granted(demands: Demands, identity: Identity, scope_claim: str) -> int:
    """Return the bit mask of the scopes and rules that an identity meets."""
    bits = {demands.scopes[scope] for scope in identity.scopes if scope in demands.scopes}
    for bit, path, accepted in demands.rules.values():
        value = list(identity.scopes) or None if path == scope_claim else get_claim(identity.claims, path)
        if claim_matches(value, accepted):
            bits.add(bit)
    return sum(1 << bit for bit in bits)


def header_lines(headers: Mapping[str, str], claims: Mapping[str, Any], form: bytes = b"%b: %b\r\n") -> bytes:
    """Encode token claims as HTTP header lines for the upstream request.

    A claim is skipped unless it is a string, a number, a boolean or a flat list of those.

    Args:
        headers: Maps header names to the paths of claims.
        form: The format of one name and its value.

    Raises:
        CredentialError: The lines exceed HEADER_BYTES_MAX.
    """
    values = ((name, _encode_claim(get_claim(claims, claim))) for name, claim in headers.items())
    joined = b"".join(form % (name.encode(), text) for name, text in values if text is not None)
    if len(joined) > HEADER_BYTES_MAX:
        raise CredentialError("too_large", "the claims are too long for header fields")
    return joined


def subject_bytes(subject: str) -> bytes:
    """Encode a credential's subject (the user's identity) for use in logs and rate limit keys.

    Raises CredentialError if the subject is too long.
    """
    text = _escaped(subject)
    if len(text) > SUBJECT_BYTES_MAX:
        raise CredentialError("too_large", "the subject is too long")
    return text


def audience_matches(audience: Any, accepted: tuple[str, ...]) -> bool:
    """Return whether the `aud` claim, a string or a list of strings, contains an accepted audience."""
    audiences = audience if isinstance(audience, list) else [audience]
    return all(isinstance(name, str) for name in audiences) and any(name in accepted for name in audiences)


def reject_bound_token(claims: Mapping[str, Any]) -> None:
    """Raise CredentialError if the token is valid only with a proof of possession (RFC 7800, 8705 and 9449)."""
    if claims.get("cnf") or str(claims.get("token_type")).lower() == "dpop":
        raise CredentialError("claim", "cnf")


def check_required_claims(claims: Mapping[str, Any], required: Mapping[str, Accepted]) -> None:
    """Raise CredentialError unless each claim in `required` has one of its accepted values."""
    for name, accepted in required.items():
        if not claim_matches(get_claim(claims, name), accepted):
            raise CredentialError("claim", name)


def parse_scopes(value: Any) -> frozenset[str]:
    """Parse a scope claim, which is a space-separated string or a list."""
    if isinstance(value, str):
        return frozenset(value.split(" ")) - {""}
    if isinstance(value, list):
        return frozenset(item for item in value if isinstance(item, str))
    return frozenset()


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
