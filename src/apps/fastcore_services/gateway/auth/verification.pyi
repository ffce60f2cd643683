"""Turns a credential into the proxy engine's auth result.

The engine calls this module directly for a JWT that is not cached, so a valid token must run no interpreted code here.
"""

from collections.abc import Iterable
from typing import Any, final

from typing_extensions import disjoint_base

from fastcore._internal.jwt import KeySet
from fastcore.metrics import Counter
from fastcore.sharedcache import SharedCache
from fastcore_services.common.jwt.jwks import RemoteKeys
from fastcore_services.gateway.auth.authenticator import Verifier
from fastcore_services.gateway.auth.demands import Accepted, Demands
from fastcore_services.gateway.auth.revocation_file import RevocationRecord
from fastcore_services.gateway.auth.revocations import Revocations
from fastcore_services.gateway.config.auth import Jwt, Provider

NEVER: float
ALL_PROVIDERS: str

@final
class Identity:
    """The identity that a valid credential proves. `expires` and `issued` are Unix times.

    `scopes` is a space-separated string, or a list or frozenset of strings. Other values name no scope.

    Attributes:
        plan: The plan of a consumer.
        request_lines: Header lines for the upstream, in addition to those from claims.
    """
    def __new__(
        cls,
        subject: str,
        scopes: object,
        claims: dict[str, Any],
        expires: float,
        jti: str | None = None,
        issued: float | None = None,
        plan: str | None = None,
        request_lines: bytes = b"",
    ) -> Identity: ...
    @property
    def subject(self) -> str: ...
    @property
    def scopes(self) -> frozenset[str]: ...
    @property
    def claims(self) -> dict[str, Any]: ...
    @property
    def expires(self) -> float: ...
    @property
    def jti(self) -> str | None: ...
    @property
    def issued(self) -> float | None: ...
    @property
    def plan(self) -> str | None: ...
    @property
    def request_lines(self) -> bytes: ...

def check_token_parties(claims: dict[str, Any], issuers: tuple[str, ...], audiences: tuple[str, ...]) -> None:
    """Check `iss` and `aud` as `check_parties` does, but also refuse a list of audiences with other values than text."""

def check_token_claims(claims: dict[str, Any], required: dict[str, Accepted], allow_bound: bool) -> None:
    """Raise CredentialError unless each claim in `required` has one of its accepted values.

    Without `allow_bound`, also refuse a token that requires a proof of possession (RFC 7800, 8705 and 9449).
    """

def header_lines(
    headers: dict[str, str], claims: dict[str, Any], separator: bytes = b": ", end: bytes = b"\r\n"
) -> bytes:
    """Encode token claims as HTTP header lines for the upstream request.

    `headers` maps header names to the paths of claims. A claim is skipped unless it is a string, a number, a boolean or
    a flat list of those.

    Raises:
        CredentialError: The lines exceed 16 KB.
    """

def subject_bytes(subject: str) -> bytes:
    """Encode a credential's subject for use in logs and rate limit keys. Raises CredentialError if it is too long."""

class KeysNeededError(Exception):
    """The token's signing key is not loaded. Fetch the keys and retry."""

@final
class JwtVerifier:
    """Verifies the signature and claims of JSON Web Tokens (RFC 7519).

    `keys` is a KeySet, or an object such as RemoteKeys whose attribute `current` is a KeySet or None.
    """
    def __new__(cls, settings: Jwt, keys: KeySet | RemoteKeys) -> JwtVerifier: ...
    def verify(self, credential: bytes, now: float) -> Identity:
        """Return the token's identity at Unix time `now`. Raises CredentialError or KeysNeededError."""

def tag(kind: str, provider: str, value: str | bytes) -> bytes:
    """Return the hash that identifies a token, token ID or subject for revocation.

    Cached auth results are tagged with these hashes, so that revoking an item can purge the results that depend on it.

    `kind` says what `value` is: "token" for a token, "jti" for a token ID, or "sub" for a subject.
    """

def token_tag(credential: bytes) -> bytes:
    """Return the hash under which a token or API key is revoked. It is the same for all auth providers.

    A JWT is hashed without its signature. Anyone can derive a second valid ECDSA signature from the first, and could
    otherwise use it to bypass the revocation.
    """

@disjoint_base
class RevocationCheck:
    """Looks up revocations by their hash. `table` has the Unix time of each revocation, as a double.

    Attributes:
        problem: Why this worker could not load the saved revocations. While it is set, the table may be incomplete.
    """

    _saved: dict[bytes, RevocationRecord]
    problem: str | None
    def __init__(self, table: SharedCache) -> None: ...
    def covers(self, marks: Iterable[bytes], subjects: Iterable[bytes], issued: float | None) -> bool:
        """Return whether a token is revoked, either directly or because its subject was revoked after it was issued.

        Args:
            marks: The hashes of the token and of its ID, as returned by `tag`.
            subjects: The hashes of the token's subject.
            issued: The token's issue time in Unix seconds, or None if it is unknown.
        """

@final
class CachingVerifier:
    """Verifies the credentials of one provider, and caches successes and rejections in separate tables.

    Args:
        name: The provider's name.
        remote: The RemoteKeys that `verifier` uses, or None.
        counter: Counts the accepted credentials.
    """

    verified: SharedCache
    refused: SharedCache
    verifier: Verifier
    remote: RemoteKeys | None
    def __new__(
        cls,
        name: str,
        provider: Provider,
        demands: Demands,
        verifier: Verifier,
        *,
        remote: RemoteKeys | None,
        verified: SharedCache,
        refused: SharedCache,
        revocations: Revocations,
        counter: Counter,
    ) -> CachingVerifier: ...
    def verify(self, key: bytes, presented: bytes, may_fetch: bool = True) -> bytes | None:
        """Verify the credential `presented`, cache the result under `key`, and return it in the engine's format.

        With `may_fetch`, return None if the signing key is missing and `remote` can fetch the keys now.
        """
