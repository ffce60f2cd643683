"""The real-time server's policy for JWTs."""

import logging
import time
from collections.abc import Mapping
from typing import Any

from fastcore._internal.jwt import (
    CredentialError,
    Key,
    KeySet,
    Token,
    check_expiry,
    check_kind,
    check_parties,
    check_required_claims,
    json_object,
    numeric_date,
)
from fastcore.cache import LRUCache
from fastcore_services.common.jwt.config import static_keys
from fastcore_services.common.jwt.issuer_http import fetcher
from fastcore_services.common.jwt.jwk import PUBLIC, parse_set
from fastcore_services.common.jwt.jwks import RemoteKeys
from fastcore_services.realtime.config.settings import Tokens
from fastcore_services.realtime.core.claims import check_not_expired
from fastcore_services.realtime.core.codes import INTERNAL, CommandError
from fastcore_services.realtime.core.lenient_json import lowercase_names

log = logging.getLogger("fastcore.realtime")

UNKNOWN_TOKENS_MAX = 16_384
# A token that becomes valid within this time is attributed to clock skew, and its client retries. A later time is a
# fault in the token, such as a timestamp in milliseconds.
CLOCK_SKEW_SECONDS_MAX = 86_400


class TokenVerifier:
    """Verifies the JSON Web Tokens of clients. `name` is the setting that `settings` comes from.

    The attribute `may_block` is true if verification may have to download signing keys from `jwks_url`.
    """

    def __init__(self, settings: Tokens, name: str):
        self._settings = settings
        self._name = name
        self._leeway = settings.leeway / 1000
        self._static_keys = KeySet(static_keys(settings))
        if settings.allow_short_secrets:
            log.warning("%s.allow_short_secrets is set; a short secret can be guessed, so replace it soon", name)
        self._remote: RemoteKeys | None = None
        self._first_seen: LRUCache[int, int] = LRUCache(UNKNOWN_TOKENS_MAX)
        """For each token with an unknown key, by hash: the number of JWK Set fetches that began before it arrived."""
        if settings.jwks_url is not None:
            self._remote = RemoteKeys(
                "realtime",
                fetcher(settings.jwks_url, settings.jwks_timeout / 1000, settings.jwks_ca_file),
                lambda data: parse_set(data, settings.algorithms),
                refresh=settings.jwks_refresh / 1000,
                interval=settings.jwks_interval / 1000,
            )
            self._remote.start()
        self.may_block = self._remote is not None

    def stop(self) -> None:
        if self._remote is not None:
            self._remote.stop()

    @property
    def has_keys(self) -> bool:
        """Whether any token can be verified."""
        if self._remote is None or self._static_keys.keys:
            return True
        return self._remote.current is not None and bool(self._remote.current.keys)

    @property
    def problem(self) -> str:
        """Why the JWK Set is missing or may be out of date, or an empty string."""
        remote = self._remote
        if remote is None or (remote.current is not None and not remote.error):
            return ""
        cause = remote.error or "the first request is in progress"
        return f"{self._name}.jwks_url cannot be fetched: {cause}"

    def claims(self, text: str) -> Mapping[str, Any]:
        """Verify the JWT `text` and return its claims. `exp` and `nbf` may be off by the configured leeway.

        Raises:
            CredentialError: The token is invalid. Its `reason` is `expired` if `exp` has passed.
            CommandError: The `expire_at` claim, which ends the connection or subscription, is in the past. If the error
                is temporary, the token's key is not available or the token is not valid yet.
            ValueError: The `expire_at` claim or the `subs` claim (channels to subscribe to) is malformed.
        """
        claims = self._verified_claims(text)
        now = time.time()
        check_expiry(claims, now, self._leeway)
        early = (numeric_date(claims, "nbf") or 0.0) - now
        if early > CLOCK_SKEW_SECONDS_MAX:
            raise CredentialError("early", f"nbf is {early:.0f} s in the future; it must be in seconds")
        if early > self._leeway:
            detail = f"the token's nbf is {early:.0f} s in the future, beyond {self._name}.leeway"
            raise CommandError(INTERNAL, f"{detail}; synchronize the clocks")
        check_not_expired(claims, now)
        return claims

    def _verified_claims(self, text: str) -> dict[str, Any]:
        """Return the claims of a token whose signature, parties and kind are valid. Raises as `claims` does."""
        try:
            token = Token(text.encode())
        except UnicodeEncodeError:
            raise CredentialError("malformed", "the token is not valid Unicode") from None
        self._check_signature(token)
        payload = json_object(token.payload)
        claims = lowercase_names(payload)
        check_parties(claims, self._settings.issuer, self._settings.audience, self._name)
        check_required_claims(payload, self._settings.required_claims)
        check_kind(token.typ, payload, self._settings.required_claims)
        if claims.get("cnf"):
            raise CredentialError("claim", "a token with cnf requires a proof of possession, which is not supported")
        return claims

    def _check_signature(self, token: Token) -> None:
        """Raise CredentialError unless a configured key, or else a key from `jwks_url`, has signed `token`."""
        keys = _candidate_keys(self._static_keys, token)
        for key in keys:
            if key.has_signed(token):
                return
        remote_keys = self._remote_keys(token)
        if any(key.has_signed(token) for key in remote_keys):
            return
        if keys or remote_keys:
            raise CredentialError("signature", f"the signature does not match the {token.alg} key in {self._name}")
        raise CredentialError("unknown_key", f"{self._name} has no key for {_describe_key(token)}")

    def _remote_keys(self, token: Token) -> list[Key]:
        """Return the keys of the issuer's JWK Set that may have signed `token`, and fetch the set if it has none.

        The issuer may have rotated its keys since the last fetch, and fetches are rate-limited. So the key counts as
        unknown only after a successful fetch that began after the token first arrived. Until then, this raises a
        temporary CommandError.
        """
        remote = self._remote
        if remote is None or token.alg not in PUBLIC:
            return []
        if keys := _candidate_keys(remote.current, token):
            return keys
        digest = hash(token.signature)
        # `_first_seen` holds the number of fetches at the time when each token first arrived.
        earlier_fetches = self._first_seen.get(digest, remote.fetches)
        self._first_seen[digest] = earlier_fetches
        remote.fetch()
        keys = _candidate_keys(remote.current, token)
        if keys or (remote.fetches > earlier_fetches and not remote.error):
            return keys
        cause = self.problem or "the JWK Set was fetched too recently to fetch it again"
        raise CommandError(INTERNAL, f"there is no key for {_describe_key(token)} yet: {cause}")


def _candidate_keys(keys: KeySet | None, token: Token) -> list[Key]:
    if keys is None:
        return []
    try:
        return keys.candidates(token)
    except CredentialError:
        return []


def _describe_key(token: Token) -> str:
    return f"alg {token.alg[:20]!r}" + ("" if token.kid is None else f" and kid {token.kid[:80]!r}")
