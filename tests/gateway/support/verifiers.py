"""Helpers for testing JWT verification."""

from typing import Any

from fastcore._internal.jwt import CredentialError, Key, KeySet
from fastcore_services.common.jwt import jwk as keys
from fastcore_services.gateway.auth.verification import Identity, JwtVerifier, KeysNeededError
from fastcore_services.gateway.config.auth import Jwt
from tests.support.tokens import AUDIENCE, ISSUER, NOW, SECRET


def jwt_verifier(*known: Key, **settings: Any) -> JwtVerifier:
    known = known or (keys.from_secret(SECRET, "HS256"),)
    return JwtVerifier(Jwt(issuer=ISSUER, **{"audience": AUDIENCE, **settings}), KeySet(known))


def reason(credential: bytes, by: JwtVerifier | None = None, now: float = NOW) -> str:
    """Return "ok", "keys needed" or the reason why the token is rejected."""
    try:
        (by or jwt_verifier()).verify(credential, now)
    except CredentialError as refused:
        return refused.reason
    except KeysNeededError:
        return "keys needed"
    return "ok"


def accepted(credential: bytes, by: JwtVerifier | None = None) -> Identity:
    return (by or jwt_verifier()).verify(credential, NOW)
