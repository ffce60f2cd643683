"""Verification keys whose signatures PyJWT checks."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from jwt import algorithms

from tests.support.jwt_reference.parser import CredentialError

KEYS_TRIED_MAX = 4
ALGORITHMS = algorithms.get_default_algorithms()


@dataclass(frozen=True)
class Key:
    alg: str
    kid: str | None
    material: Any
    """An HMAC secret, or a public key of `cryptography`."""

    def verify(self, signed: bytes, signature: bytes) -> bool:
        return bool(ALGORITHMS[self.alg].verify(signed, self.material, signature))


class KeySet:
    """A collection of verification keys, indexed by key ID."""

    def __init__(self, keys: Iterable[Key]):
        self.keys = tuple(keys)
        self._by_kid: dict[str | None, list[Key]] = {}
        for key in self.keys:
            self._by_kid.setdefault(key.kid, []).append(key)

    def candidates(self, alg: str, kid: str | None) -> list[Key]:
        """Return the keys that may have signed a token with these `alg` and `kid` headers.

        Raises:
            CredentialError: The reason is "unknown_key", or "algorithm" if the key exists but has another algorithm.
        """
        named = list(self.keys) if kid is None else self._by_kid.get(kid, []) + self._by_kid.get(None, [])
        if not named:
            raise CredentialError("unknown_key")
        matching = [key for key in named if key.alg == alg]
        if not matching:
            # No key fits the token. The reason is "unknown_key" if its key ID (`kid`) is unknown, and otherwise an
            # algorithm mismatch.
            raise CredentialError("algorithm" if kid is None or kid in self._by_kid else "unknown_key")
        if len(matching) > KEYS_TRIED_MAX:
            raise CredentialError("unknown_key", "too many keys match a token without a kid")
        return matching
