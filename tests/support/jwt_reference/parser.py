"""A strict parser for JSON Web Tokens in compact form. It does not verify signatures, so its output is untrusted.

This package is an independent verifier in plain Python, on the json module and PyJWT. The compiled one must agree.

It is stricter than common libraries, because an attacker can exploit two parsers that interpret one token differently
(RFC 8725, sections 2.5 and 3.2 to 3.11; RFC 7515, sections 4 and 5.2).
"""

import base64
import binascii
import json
import math
from dataclasses import dataclass
from typing import Any, NoReturn

DEPTH_MAX = 1000
KID_MAX = 256


class CredentialError(Exception):
    """A token, API key or certificate was rejected.

    `reason` is a short code from `fastcore._internal.proxy.REASONS`, such as "malformed" or "unknown_key".
    """

    def __init__(self, reason: str, detail: str = ""):
        super().__init__(f"{reason}: {detail}" if detail else reason)
        self.reason = reason


@dataclass(frozen=True, slots=True)
class Token:
    """A parsed token whose signature has not been verified."""

    alg: str
    kid: str | None
    typ: str | None
    signed: bytes
    """The signing input: the encoded header and payload."""
    signature: bytes
    payload: bytes

    def claims(self) -> dict[str, Any]:
        """Parse and return the token's claims. Raises CredentialError if they are malformed.

        The caller must verify the token's signature before calling this.
        """
        return json_object(self.payload)


def parse(text: bytes) -> Token:
    """Parse a JWT of the form `header.payload.signature`, without verifying the signature.

    Raises CredentialError if the token is invalid (reason "malformed"), requires a JWS extension ("critical") or is
    unsigned ("algorithm").
    """
    parts = text.split(b".")
    if len(parts) != 3:  # Encrypted tokens (JWE), which have five parts, are not supported.
        raise CredentialError("malformed", f"expected 3 parts, not {len(parts)}")
    head, payload, signature = (base64url(part) for part in parts)
    header = json_object(head)
    if "crit" in header or "b64" in header:
        # The `crit` header lists JWS extensions that a verifier must understand, and `b64` is one of them. None is
        # supported, so reject the token.
        raise CredentialError("critical", "the crit and b64 headers are not supported")
    if "enc" in header or "zip" in header:
        raise CredentialError("malformed", "encrypted or compressed tokens are not supported")
    alg = header.get("alg")
    kid = header.get("kid")
    typ = header.get("typ")
    if not isinstance(alg, str):
        raise CredentialError("malformed", "the alg header must be a string")
    if not isinstance(kid, str | None) or not isinstance(typ, str | None) or len(kid or "") > KID_MAX:
        raise CredentialError("malformed", "invalid kid or typ header")
    if alg.lower() == "none":
        raise CredentialError("algorithm", "the token is not signed (alg is none)")
    if not signature:
        raise CredentialError("algorithm", "the token is not signed")
    return Token(alg, kid, typ, parts[0] + b"." + parts[1], signature, payload)


def base64url(part: bytes) -> bytes:
    """Decode canonical base64url (RFC 7515).

    Raises:
        CredentialError: The input has padding, whitespace, characters of another alphabet or non-zero trailing bits.
    """
    try:
        data = base64.b64decode(part.replace(b"-", b"+").replace(b"_", b"/") + b"=" * (-len(part) % 4))
    except (binascii.Error, ValueError):
        raise CredentialError("malformed", "base64url") from None
    if base64.urlsafe_b64encode(data).rstrip(b"=") != part:
        raise CredentialError("malformed", "non-canonical base64url")
    return data


def json_object(data: bytes) -> dict[str, Any]:
    """Parse a UTF-8 JSON object. Raises CredentialError for invalid JSON, duplicate members, NaN or Infinity."""
    try:
        # Given bytes, json.loads would also accept UTF-16 and UTF-32, which RFC 7515 does not allow.
        value = json.loads(data.decode("utf-8"), object_pairs_hook=_unique_members, parse_constant=_reject_constant)
    except (ValueError, RecursionError):
        raise CredentialError("malformed", "JSON") from None
    level = [value]
    for _ in range(DEPTH_MAX):  # The parser of Python 3.11 gives up at about this depth, but later ones go on.
        containers = [one.values() if isinstance(one, dict) else one for one in level if isinstance(one, dict | list)]
        if not (level := [child for container in containers for child in container]):
            break
    if any(isinstance(one, dict | list) for one in level):
        raise CredentialError("malformed", "JSON")
    if not isinstance(value, dict):
        raise CredentialError("malformed", "expected a JSON object")
    return value


def _unique_members(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members = dict(pairs)
    if len(members) != len(pairs):
        raise ValueError("duplicate member name in a JSON object")
    return members


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"the constant {name} is not valid JSON; numbers must be finite")


def numeric_date(claims: dict[str, Any], name: str) -> float | None:
    """Return a time claim in seconds since the Unix epoch, or None if it is absent.

    Raises:
        CredentialError: The claim is not a finite number.
    """
    value = claims.get(name)
    if value is None and name not in claims:
        return None
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise CredentialError("malformed", name)
    try:
        seconds = float(value)
    except OverflowError:
        raise CredentialError("malformed", name) from None
    if not math.isfinite(seconds):
        raise CredentialError("malformed", name)
    return seconds


def reject_other_type(token: Token) -> None:
    """Refuse an explicit `typ` other than that of an access token. test_token_kinds.py covers the marks in claims."""
    name = (token.typ or "").lower().removeprefix("application/")
    if name.endswith("+jwt") and name != "at+jwt" and not name.endswith("-at+jwt"):
        raise CredentialError("kind")
