"""Finds claims by their path, and evaluates the routes' rules on them.

This happens once per credential. The cached result records which rules the credential meets and the values of the
claims that templates and rate limits name, so the proxy engine needs no access to the other claims.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

Accepted = tuple[str | int | bool, ...]


def get_claim(claims: Any, path: str) -> Any:
    """Return the claim at a dotted path, or None. A name may itself contain dots; the longest one that fits is used."""
    if not isinstance(claims, Mapping):
        return None
    if path in claims:
        return claims[path]
    end = len(path)
    while (end := path.rfind(".", 0, end)) > 0:
        if (value := get_claim(claims.get(path[:end]), path[end + 1 :])) is not None:
            return value
    return None


def claim_matches(value: Any, accepted: Accepted) -> bool:
    """Return whether a claim's value is one of `accepted`. For a list, one matching element suffices.

    An empty `accepted` only requires the claim to exist. Types must match too, so `true` does not equal 1.
    """
    if value is None:
        return False
    values = value if isinstance(value, list) else [value]
    return not accepted or any(type(item) is type(wanted) and item == wanted for item in values for wanted in accepted)


@dataclass(frozen=True)
class Demands:
    """What the routes need to know about a credential.

    Attributes:
        scopes: Maps each required scope to its position in a bit mask.
        rules: Maps the repr of each (claim, accepted values) to its position in the same mask, and to that pair. The
            pair itself cannot be the key, because True equals 1.
        claims: The claims whose values are needed.
        plans: The names of the plans, in the order in which the proxy engine numbers them.
    """

    scopes: Mapping[str, int] = field(default_factory=dict)
    rules: Mapping[str, tuple[int, str, Accepted]] = field(default_factory=dict)
    claims: tuple[str, ...] = ()
    plans: tuple[str, ...] = ()

    @cached_property
    def digest(self) -> str:
        """A hash that changes if cached results would be read differently."""
        return hashlib.sha256(repr(self).encode()).hexdigest()

    def required(self, scopes: tuple[str, ...], rules: Mapping[str, Accepted]) -> bytes:
        """Return the bit mask of a route that requires these scopes and rules."""
        return _mask({self.scopes[scope] for scope in scopes} | {self.rules[repr(rule)][0] for rule in rules.items()})

    def granted(self, scopes: frozenset[str], claims: Mapping[str, Any], scope_claim: str) -> bytes:
        """Return the bit mask of a credential. A rule on `scope_claim` tests each of its `scopes`."""
        bits = {self.scopes[scope] for scope in scopes if scope in self.scopes}
        for bit, path, accepted in self.rules.values():
            if claim_matches(list(scopes) or None if path == scope_claim else get_claim(claims, path), accepted):
                bits.add(bit)
        return _mask(bits)


def _mask(bits: set[int]) -> bytes:
    mask = sum(1 << bit for bit in bits)
    return mask.to_bytes((mask.bit_length() + 7) // 8, "little")
