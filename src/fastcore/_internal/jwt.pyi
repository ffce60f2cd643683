"""Verification of JSON Web Tokens in compact form, for the gateway and the real-time server.

The parser is stricter than common libraries, because an attacker can exploit two parsers that interpret one token
differently (RFC 8725, sections 2.5 and 3.2 to 3.11; RFC 7515, sections 4 and 5.2). A valid token runs no interpreted
code. The GIL protects the OpenSSL contexts, so nothing here releases it.
"""

from collections.abc import Iterable
from typing import Any, final

KID_MAX: int
KEYS_TRIED_MAX: int

class CredentialError(Exception):
    """A token, API key or certificate was rejected.

    `reason` is a short code from `fastcore._internal.proxy.REASONS`, such as "malformed" or "unknown_key".
    """

    reason: str
    def __init__(self, reason: str, detail: str = "") -> None: ...

def base64url(text: bytes) -> bytes:
    """Decode canonical base64url (RFC 7515).

    Raises:
        CredentialError: The input has padding, whitespace, characters of another alphabet or non-zero trailing bits.
    """

def json_object(data: bytes) -> dict[str, Any]:
    """Parse a UTF-8 JSON object. Raises CredentialError for invalid JSON, duplicate members, NaN or Infinity."""

@final
class Token:
    """A JWT of the form `header.payload.signature`. Its signature has not been verified, so it is untrusted.

    Attributes:
        payload: The claims as JSON. Parse them with `json_object` after verifying the signature.

    Raises:
        CredentialError: The token is invalid (reason "malformed"), requires a JWS extension ("critical") or is
            unsigned ("algorithm").
    """
    def __new__(cls, text: bytes) -> Token: ...
    @property
    def alg(self) -> str: ...
    @property
    def kid(self) -> str | None: ...
    @property
    def typ(self) -> str | None: ...
    @property
    def signature(self) -> bytes: ...
    @property
    def payload(self) -> bytes: ...

@final
class Key:
    """A key that verifies signatures of one algorithm, which a token cannot override (RFC 8725, section 3.1).

    `material` is an HMAC secret, or a SubjectPublicKeyInfo in DER whose size and curve the caller has checked.

    Attributes:
        thumbprint: A hash of the algorithm and the key material. It identifies the key regardless of its `kid`.

    Raises:
        ValueError: OpenSSL cannot use the key with `alg`.
    """
    def __new__(cls, alg: str, kid: str | None, material: bytes) -> Key: ...
    @property
    def alg(self) -> str: ...
    @property
    def kid(self) -> str | None: ...
    @property
    def thumbprint(self) -> str: ...
    def has_signed(self, token: Token) -> bool:
        """Return whether `token` names this key's algorithm and has a valid signature."""

@final
class KeySet:
    """A collection of verification keys."""
    def __new__(cls, keys: Iterable[Key]) -> KeySet: ...
    @property
    def keys(self) -> tuple[Key, ...]: ...
    def candidates(self, token: Token) -> list[Key]:
        """Return the keys that may have signed `token`, according to its `alg` and `kid` headers.

        Raises:
            CredentialError: The reason is "unknown_key", or "algorithm" if the key exists but has another algorithm.
        """

def numeric_date(claims: dict[str, Any], name: str) -> float | None:
    """Return a time claim in seconds since the Unix epoch, or None if it is absent.

    Raises:
        CredentialError: The claim is not a finite number.
    """

def check_parties(claims: dict[str, Any], issuers: tuple[str, ...], audiences: tuple[str, ...], section: str) -> None:
    """Raise CredentialError unless `iss` is one of `issuers`, and `aud` is or lists one of `audiences`.

    An empty tuple accepts anything. `section` names the settings in the error's text.
    """

def check_expiry(claims: dict[str, Any], now: float, leeway: float) -> float | None:
    """Return the Unix time `exp` plus `leeway`, or None without `exp`. Raises CredentialError if it is not after `now`."""

def get_claim(claims: Any, path: str) -> Any:
    """Return the claim at a dotted path, or None. A name may itself contain dots; the longest one that fits is used."""

def check_required_claims(claims: dict[str, Any], required: dict[str, tuple[str | int | bool, ...]]) -> None:
    """Raise CredentialError unless each claim in `required` has one of its accepted values, or any value if none."""

def check_kind(
    typ: str | None,
    claims: dict[str, Any],
    required: dict[str, tuple[str | int | bool, ...]],
    is_typ_required: bool = False,
) -> None:
    """Raise CredentialError if the issuer marks a token as something else than an access token.

    The operator accepts another kind by requiring one of its marks, as with `{typ: ID}`.

    Args:
        typ: The token's `typ` header, or None.
        required: As for `check_required_claims`, which the claims must have passed.
        is_typ_required: Whether the settings demand exactly this `typ` header.
    """
