"""The cache of authentication results, shared by all workers.

Each entry is tagged with hashes of its token, token ID and subject. Invalidating a tag invalidates its entries.

A token can be revoked while it is being verified, so the order of steps matters. Verification records the current
versions of the tags, checks the revocation table, and then stores the entry with those versions. Revocation updates the
table and then invalidates the tag. Either the check sees the revocation, or the entry has an outdated tag version.

A consumer is read before its tags are known. A change of consumers therefore clears the table of rejections before it
invalidates tags, and a consumer's result is cached only if that table was not cleared during the verification.
"""

import functools
import hashlib
import json
import logging
import time
from collections.abc import Callable
from dataclasses import dataclass

from fastcore._internal import proxy as engine
from fastcore.sharedcache import SharedCache
from fastcore_services.common.jwt.parser import CredentialError
from fastcore_services.gateway.auth.claims import Demands
from fastcore_services.gateway.auth.revocations import ALL_PROVIDERS, Revocations, tag, token_tag
from fastcore_services.gateway.auth.verifiers import (
    Identity,
    KeysNeededError,
    Verifier,
    header_lines,
    subject_bytes,
)
from fastcore_services.gateway.config.auth import Provider

log = logging.getLogger("fastcore.gateway")

VERIFIED_SECONDS = 3600.0  # How long a successful verification is cached, unless its token expires earlier.
REFUSED_SECONDS = 5.0  # How long a rejection is cached before the credential is verified again.


@dataclass(frozen=True, slots=True)
class AuthResult:
    """The outcome of verifying one credential."""

    packed: bytes
    """The result in the proxy engine's binary format."""
    accepted: bool
    error: Exception | None = None
    """An internal error that prevented verification."""
    cache_error: Exception | None = None
    """The error that prevented caching. Waiting requests still receive the result."""


class AuthResultCache:
    """Verifies credentials, and caches successes and rejections in separate tables. Thread-safe."""

    def __init__(self, verified: SharedCache, refused: SharedCache, revocations: Revocations):
        self.verified, self.refused, self.revocations = verified, refused, revocations

    def verify(
        self, name: str, provider: Provider, demands: Demands, verifier: Verifier, key: bytes, presented: bytes
    ) -> AuthResult:
        """Verify the credential `presented`, and cache the result under `key`.

        Args:
            name: The provider's name.

        Raises:
            KeysNeededError: The signing keys must be fetched first. Nothing was cached.
        """
        now, refusals = time.time(), self.refused.stamp()
        try:
            return self._accept(name, provider, demands, key, presented, verifier.verify(presented, now), now, refusals)
        except CredentialError as refused:
            return self.refuse(key, refused.reason, REFUSED_SECONDS, stamp=refusals)
        except KeysNeededError:
            raise
        except Exception as error:
            # Untrusted input must not crash the worker. The caller logs the error, but never the credential.
            return self.refuse(key, "unavailable", 0.0, error)

    def refuse(
        self, key: bytes, reason: str, seconds: float, error: Exception | None = None, stamp: bytes | None = None
    ) -> AuthResult:
        """Return an AuthResult that rejects a credential for `reason`, and cache it under `key` for `seconds`.

        "unavailable" and "busy" mean that the credential could not be checked, so these results are not cached.
        """
        packed = engine.pack_auth_result(reason, expires=int(time.time() + seconds) + 1)
        cache_error = None
        # Cache the rejection unless it was caused by a server-side failure, which may be transient.
        if reason not in ("unavailable", "busy"):
            cache_error = _try_store(lambda: self.refused.set(key, packed, ttl=seconds, stamp=stamp))
        return AuthResult(packed, False, error, cache_error)

    def _accept(
        self,
        name: str,
        provider: Provider,
        demands: Demands,
        key: bytes,
        presented: bytes,
        identity: Identity,
        now: float,
        refusals: bytes,
    ) -> AuthResult:
        subject = subject_bytes(identity.subject)
        fields = header_lines(provider.headers, identity.claims) + identity.request_lines
        claims = header_lines({path: path for path in demands.claims}, identity.claims, b"%b\t%b\n")
        marks = [token_tag(presented)]
        if identity.jti is not None:
            marks += [tag("jti", each, identity.jti) for each in (name, ALL_PROVIDERS)]
        subject_marks = [tag("sub", each, identity.subject) for each in (name, ALL_PROVIDERS)]
        stamp = self.verified.stamp(
            [*marks, *subject_marks, *([tag("key", name, identity.key)] if identity.key else [])]
        )
        if self.revocations.problem:
            raise CredentialError("unavailable")
        if any(self.revocations.covers(marks, each, identity.issued) for each in subject_marks):
            raise CredentialError("revoked")
        if identity.plan is not None and identity.plan not in demands.plans:
            _report_missing_plan(identity.plan, now // 60)
            raise CredentialError("plan")
        tested = identity.claims
        if provider.forward_auth:  # An auth service can only send a list as a header with commas.
            tested = {
                key: value if key == "sub" else [*map(str.strip, value.split(","))] for key, value in tested.items()
            }
        packed = engine.pack_auth_result(
            "ok",
            expires=int(identity.expires),
            grants=demands.granted(identity.scopes, tested, provider.jwt.scopes if provider.jwt else "scope"),
            claims=claims,
            plan=0 if identity.plan is None else demands.plans.index(identity.plan) + 1,
            subject=subject,
            fields=fields,
            user_id=user_id(name, identity, claims + fields, presented if provider.forward else b""),
        )
        seconds = min(int(identity.expires) - now, VERIFIED_SECONDS)
        cache_error = None
        if seconds > 0 and (identity.plan is None or refusals == self.refused.stamp()):
            cache_error = _try_store(lambda: self.verified.set(key, packed, ttl=seconds, stamp=stamp))
        return AuthResult(packed, True, cache_error=cache_error)


def user_id(provider: str, identity: Identity, fields: bytes, forwarded_credential: bytes) -> bytes:
    """Return the digest that separates users in the response cache, or b"" if the identity has no subject.

    It covers everything that the upstream can learn about the user, and nothing that is specific to this node.
    """
    if not identity.subject:
        return b""
    issuer = identity.claims.get("iss", identity.claims.get("issuer"))  # Certificates use the second name.
    parts = [provider, issuer, identity.subject, sorted(identity.scopes), fields.hex(), forwarded_credential.hex()]
    return hashlib.blake2b(json.dumps(parts).encode(), digest_size=16).digest()


@functools.lru_cache  # This logs each plan once per `minute`.
def _report_missing_plan(plan: str, minute: float) -> None:
    log.warning("consumers with the plan %r receive 403, because `plans` does not list it", plan)


def _try_store(store: Callable[[], object]) -> Exception | None:
    try:
        store()
    except (TimeoutError, ValueError) as error:
        return error
    return None
