"""Verifies the signature and the claims of a JWT.

The verifier does no I/O or caching. If a signing key is missing, it raises KeysNeededError, and the caller retries
after fetching the keys.
"""

from dataclasses import dataclass
from typing import Any, Protocol

from fastcore_services.common.jwt.jwk import Key, KeySet
from fastcore_services.common.jwt.parser import CredentialError, Token, numeric_date, parse
from fastcore_services.gateway.auth.claims import get_claim
from fastcore_services.gateway.auth.verifiers import (
    Identity,
    KeysNeededError,
    audience_matches,
    check_required_claims,
    parse_scopes,
    reject_bound_token,
)
from fastcore_services.gateway.config.auth import Jwt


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
        if settings.issuer and claims.get("iss") not in settings.issuer:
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
        if not settings.allow_bound_tokens:
            reject_bound_token(claims)
        check_required_claims(claims, settings.required_claims)
        subject, jti = get_claim(claims, settings.subject), claims.get("jti")
        if isinstance(subject, int) and not isinstance(subject, bool):
            subject = str(subject)
        if not isinstance(subject, str) or not subject or not isinstance(jti, str | None):
            raise CredentialError("claim", settings.subject)
        scopes = parse_scopes(get_claim(claims, settings.scopes))
        return Identity(subject, scopes, claims, expires + self._leeway, jti, issued, key.thumbprint)


def _media_type(value: str) -> str:
    """Normalize a `typ` value, in which the prefix application/ is optional (RFC 7515, section 4.1.9)."""
    return value.lower().removeprefix("application/")
