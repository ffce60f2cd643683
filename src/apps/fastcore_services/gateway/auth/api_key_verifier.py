"""API keys, from the configuration or of consumers."""

import hashlib
from collections.abc import Callable

from fastcore._internal.jwt import CredentialError
from fastcore_services.gateway.auth.verification import NEVER, Identity
from fastcore_services.gateway.config.auth import ApiKeys
from fastcore_services.gateway.consumers.database import Record


class ApiKeyVerifier:
    """Verifies API keys by their SHA-256 hashes. `owner_of` finds the consumer of a hash that is not configured."""

    def __init__(self, settings: ApiKeys, owner_of: Callable[[str], Record | None] = lambda digest: None):
        self._by_digest = {key.sha256: key for key in settings.keys}
        self._owner_of = owner_of

    def verify(self, credential: bytes, now: float) -> Identity:
        """Return the identity of a configured key or of a consumer's key. Raises CredentialError for any other."""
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
