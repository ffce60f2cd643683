"""JWT verification. Verified tokens are cached, because after an outage all clients reconnect with the same tokens."""

import time
from collections.abc import Mapping
from typing import Any

from fastcore.cache import LRUCache
from fastcore_services.common.jwt.config import static_keys
from fastcore_services.common.jwt.issuer_http import fetcher
from fastcore_services.common.jwt.jwk import Key, KeySet, parse_set
from fastcore_services.common.jwt.jwks import RemoteKeys
from fastcore_services.common.jwt.parser import CredentialError, Token, numeric_date, parse
from fastcore_services.realtime.config.settings import Tokens
from fastcore_services.realtime.core.claims import check_not_expired

CACHE_SIZE = 16_384


class TokenVerifier:
    """Verifies the JSON Web Tokens of clients.

    The attribute `may_block` is true if verification may have to download signing keys from `jwks_url`.
    """

    def __init__(self, settings: Tokens):
        self._settings = settings
        self._leeway = settings.leeway / 1000
        self._static_keys = KeySet(static_keys(settings))
        self._remote: RemoteKeys | None = None
        self._cache: LRUCache[str, Mapping[str, Any]] = LRUCache(CACHE_SIZE)
        if settings.jwks_url is not None:
            self._remote = RemoteKeys(
                "realtime",
                fetcher(settings.jwks_url, settings.jwks_timeout / 1000, settings.jwks_ca_file),
                lambda data: parse_set(data, settings.algorithms),
                refresh=settings.jwks_refresh / 1000,
                interval=settings.jwks_interval / 1000,
                withdrawn=lambda key: self._cache.clear(),
            )
            self._remote.start()
        self.may_block = self._remote is not None

    def stop(self) -> None:
        if self._remote is not None:
            self._remote.stop()

    def claims(self, text: str) -> Mapping[str, Any]:
        """Verify the JWT `text` and return its claims. `exp`, `nbf` and `iat` may be off by the configured leeway.

        Raises:
            CredentialError: The token is invalid. Its `reason` is `expired` if `exp` has passed.
            CommandError: The `expire_at` claim, which ends the connection or subscription, is in the past.
            ValueError: The `expire_at` claim or the `subs` claim (channels to subscribe to) is malformed.
        """
        claims = self._cache.get(text)
        if claims is None:
            claims = self._verify(text)
            self._cache[text] = claims
        now = time.time()
        expires = numeric_date(claims, "exp")  # type: ignore[arg-type]
        if expires is not None and now >= expires + self._leeway:
            raise CredentialError("expired")
        for name in ("nbf", "iat"):
            if (numeric_date(claims, name) or 0.0) > now + self._leeway:  # type: ignore[arg-type]
                raise CredentialError("early")
        check_not_expired(claims, now)
        return claims

    def _verify(self, text: str) -> Mapping[str, Any]:
        try:
            token = parse(text.encode())
        except UnicodeEncodeError:
            raise CredentialError("malformed") from None
        if not self._is_signed(token):
            raise CredentialError("signature")
        claims = token.claims()
        settings = self._settings
        if settings.issuer and claims.get("iss") not in settings.issuer:
            raise CredentialError("issuer")
        audience = claims.get("aud")
        audiences = audience if isinstance(audience, list) else [audience]
        if settings.audience and not any(name in settings.audience for name in audiences):
            raise CredentialError("audience")
        return claims

    def _is_signed(self, token: Token) -> bool:
        if any(key.verify(token.signed, token.signature) for key in self._candidate_keys(self._static_keys, token)):
            return True
        if self._remote is None:
            return False
        keys = self._candidate_keys(self._remote.current, token)
        if not keys and self._remote.fetch():
            keys = self._candidate_keys(self._remote.current, token)
        return any(key.verify(token.signed, token.signature) for key in keys)

    @staticmethod
    def _candidate_keys(keys: KeySet | None, token: Token) -> list[Key]:
        if keys is None:
            return []
        try:
            return keys.candidates(token.alg, token.kid)
        except CredentialError:
            return []
