"""Turns a request to revoke a credential into the record that the store keeps."""

from collections.abc import Mapping

from fastcore._internal.jwt import CredentialError, Token, json_object, numeric_date
from fastcore_services.gateway.auth.verification import ALL_PROVIDERS, tag, token_tag
from fastcore_services.gateway.config.auth import Provider
from fastcore_services.gateway.store.records import Revocation

DEFAULT_SECONDS = 86_400.0  # Default lifetime of a revocation by `jti` or `sub`.
SECONDS_MAX = 366 * 86_400.0


def revocation_of(
    providers: Mapping[str, Provider],
    now: float,
    seconds: float | None,
    *,
    token: str = "",
    jti: str = "",
    sub: str = "",
    provider: str = "",
) -> Revocation:
    """Return the revocation of exactly one of `token` (the token itself), `jti` (a token ID) and `sub` (a subject).

    Raises KeyError if `provider` is not one of the `providers`.
    """
    if provider and provider not in providers:
        raise KeyError(provider)
    if token:
        mark = token_tag(token.encode())
        seconds = seconds or _time_left(token.encode(), providers, now)
    elif jti:
        mark = tag("jti", provider or ALL_PROVIDERS, jti)
    else:
        mark = tag("sub", provider or ALL_PROVIDERS, sub)
    return Revocation(mark.hex(), now, now + min(seconds or DEFAULT_SECONDS, SECONDS_MAX))


def _time_left(token: bytes, providers: Mapping[str, Provider], now: float) -> float:
    """Return the seconds until no provider accepts `token` any more, or the maximum if that is unknown.

    The `exp` claim is read without checking the signature. That is safe, because it is not used to grant access.
    """
    leeway = max((provider.jwt.leeway / 1000 for provider in providers.values() if provider.jwt), default=0.0)
    try:
        expires = numeric_date(json_object(Token(token).payload), "exp")
    except CredentialError:
        expires = None
    if expires is None:
        return SECONDS_MAX
    return max(1.0, expires + leeway - now)
