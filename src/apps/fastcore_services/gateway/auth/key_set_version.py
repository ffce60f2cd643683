"""Ties a provider's cached results to the JWK Set that verified them.

The version of the set is part of each cache key, so a worker finds only the results of the set that it has now. That
holds whichever worker cached them, and whether or not any worker saw the key disappear.
"""

import contextlib
import hashlib
import os

from fastcore._internal.jwt import KeySet
from fastcore.sharedcache import SharedCache

BYTES = 16


class KeySetVersion:
    """The version of one provider's JWK Set in this worker.

    Args:
        shared: The cache in which the workers keep the version of the latest set, under a hash of `source`.
        source: A text that differs between providers, and between their settings.

    Attributes:
        value: The bytes for `Credential.key_set`, which are changed in place. Until the first fetch has ended, they are
            random, so that a new worker trusts no cached result before it has asked the issuer.
    """

    def __init__(self, shared: SharedCache, source: str):
        self.value = bytearray(os.urandom(BYTES))
        self._shared = shared
        self._shared_key = b"key set " + hashlib.sha256(source.encode()).digest()

    def update(self, keys: KeySet | None) -> None:
        """Follow the result of a fetch. `keys` is None if no fetch has succeeded in this worker."""
        if keys is None:
            # While the issuer is down, a new worker accepts the tokens that were valid for the last known set.
            # It adopts that set's version, which is part of the keys of their cached results.
            self.value[:] = self._shared.get(self._shared_key) or self.value
            return
        key_ids = sorted((key.thumbprint, key.kid or "") for key in keys.keys)
        version = hashlib.sha256(repr(key_ids).encode()).digest()[:BYTES]
        if version != self.value:
            self.value[:] = version
            with contextlib.suppress(TimeoutError):
                self._shared.set(self._shared_key, version)

    def rekey(self, key: bytes, fingerprint: bytes) -> bytes:
        """Return the cache key for the current set, as fc_auth_rekey does, given the one for an earlier set."""
        suffix = bytes(left ^ right for left, right in zip(fingerprint, self.value, strict=True))
        return key[:-BYTES] + suffix
