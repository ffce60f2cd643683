"""The interface of credential verifiers, the API key verifier, and the encoding of claims as headers."""

import hashlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from fastcore_services.common.jwt.parser import CredentialError
from fastcore_services.gateway.auth.claims import Accepted, claim_matches, get_claim
from fastcore_services.gateway.config.auth import ApiKeys
from fastcore_services.gateway.consumers.database import Record

SUBJECT_BYTES_MAX = 256
HEADER_BYTES_MAX = 16_384  # Maximum total size of the claim headers sent to the upstream.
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
    """Thumbprint of the key that signed the token. If the issuer removes that key, the token must be verified again."""
    plan: str | None = None
    """The plan of a consumer."""
    request_lines: bytes = b""
    """Header lines for the upstream, in addition to those from claims."""


class Verifier(Protocol):
    """Verifies the credentials of one auth provider."""

    def verify(self, credential: bytes, now: float) -> Identity:
        """Verify `credential` at Unix time `now`, and return its identity.

        Raises:
            CredentialError: The credential is invalid.
            KeysNeededError: The signing keys must be fetched first.
        """
        ...


class ApiKeyVerifier:
    """Verifies API keys by their SHA-256 hashes. `owner_of` finds the consumer of a hash that is not configured."""

    def __init__(self, settings: ApiKeys, owner_of: Callable[[str], Record | None] = lambda digest: None):
        self._by_digest, self._owner_of = {key.sha256: key for key in settings.keys}, owner_of

    def verify(self, credential: bytes, now: float) -> Identity:
        # An attacker cannot choose the hash, so the timing of the lookups reveals nothing about valid keys.
        digest = hashlib.sha256(credential).hexdigest()
        if key := self._by_digest.get(digest):
            return Identity(
                key.subject, frozenset(key.scopes), {"sub": key.subject, "scope": " ".join(key.scopes)}, NEVER
            )
        if (owner := self._owner_of(digest)) is None:
            raise CredentialError("unknown")
        claims = {"sub": owner.id, "scope": " ".join(owner.scopes), "plan": owner.plan, "groups": list(owner.groups)}
        return Identity(owner.id, frozenset(owner.scopes), claims, NEVER, plan=owner.plan)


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
