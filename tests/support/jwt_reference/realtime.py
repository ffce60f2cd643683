"""The real-time server's policy for JWTs."""

from typing import Any

from fastcore_services.realtime.config.settings import Tokens
from fastcore_services.realtime.core.claims import check_not_expired
from fastcore_services.realtime.core.codes import INTERNAL, CommandError
from tests.support.jwt_reference.keys import KeySet
from tests.support.jwt_reference.parser import CredentialError, numeric_date, parse, reject_other_type

CLOCK_SKEW_SECONDS_MAX = 86_400


def verify(settings: Tokens, keys: KeySet, text: bytes, now: float) -> dict[str, Any]:
    """Return the claims of a token. Raises as TokenVerifier.claims does."""
    token = parse(text)
    try:
        candidates = keys.candidates(token.alg, token.kid)
    except CredentialError:
        raise CredentialError("unknown_key") from None
    if not any(key.verify(token.signed, token.signature) for key in candidates):
        raise CredentialError("signature")
    exact = token.claims()
    claims = {name.lower(): exact.get(name.lower(), value) for name, value in exact.items()}
    if settings.issuer and claims.get("iss") not in settings.issuer:
        raise CredentialError("issuer")
    audience = claims.get("aud")
    audiences = audience if isinstance(audience, list) else [audience]
    if settings.audience and not any(name in settings.audience for name in audiences):
        raise CredentialError("audience")
    reject_other_type(token)
    if claims.get("cnf"):
        raise CredentialError("claim")
    leeway = settings.leeway / 1000
    expires = numeric_date(claims, "exp")
    if expires is not None and now >= expires + leeway:
        raise CredentialError("expired")
    early = (numeric_date(claims, "nbf") or 0.0) - now
    if early > CLOCK_SKEW_SECONDS_MAX:
        raise CredentialError("early")
    if early > leeway:
        raise CommandError(INTERNAL, "the clocks differ")
    check_not_expired(claims, now)
    return claims
