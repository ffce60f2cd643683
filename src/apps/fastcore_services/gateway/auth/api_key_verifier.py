"""API keys, from the configuration or of consumers."""

import hashlib
from collections.abc import Callable

from fastcore._internal.jwt import CredentialError
from fastcore_services.gateway.auth.verification import NEVER, Identity
from fastcore_services.gateway.config.auth import ApiKeys
from fastcore_services.gateway.fleet.replica import KeyAccess


class ApiKeyVerifier:
    """Verifies API keys by their SHA-256 hashes. `find_key` finds a consumer's key if the hash is not configured."""

    def __init__(self, settings: ApiKeys, find_key: Callable[[bytes], KeyAccess | None] = lambda digest: None):
        self._by_digest = {bytes.fromhex(key.sha256): key for key in settings.keys}
        self._find_key = find_key

    def verify(self, credential: bytes, now: float) -> Identity:
        """Return the identity of a configured key or of a consumer's key. Raises CredentialError for any other."""
        # An attacker cannot choose the hash, so the timing of the lookups reveals nothing about valid keys.
        digest = hashlib.sha256(credential).digest()
        if configured := self._by_digest.get(digest):
            claims = {"sub": configured.subject, "scope": " ".join(configured.scopes)}
            return Identity(configured.subject, frozenset(configured.scopes), claims, NEVER)
        key = self._find_key(digest)
        if key is None:
            raise CredentialError("unknown")
        if key.expires is not None and key.expires <= now:
            raise CredentialError("expired")
        owner = key.consumer
        if owner.is_suspended:
            raise CredentialError("suspended")
        return Identity(
            owner.name,
            owner.scopes,
            {"sub": owner.name, "scope": owner.scopes, "plan": owner.plan, "groups": owner.groups.split()},
            NEVER if key.expires is None else key.expires,
            issued=key.created,
            plan=owner.plan,
            key_slot=key.slot + 1,
        )
