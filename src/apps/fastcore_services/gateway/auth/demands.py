"""What the routes need to know about credentials.

A credential is examined once. The cached result records which rules the credential meets and the values of the
claims that templates and rate limits name, so the proxy engine needs no access to the other claims.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property

Accepted = tuple[str | int | bool, ...]


@dataclass(frozen=True)
class Demands:
    """What the routes need to know about a credential.

    Attributes:
        scopes: Maps each required scope to its position in a bit mask.
        rules: Maps the repr of each (claim, accepted values) to its position in the same mask, and to that pair. The
            pair itself cannot be the key, because True equals 1.
        claims: The claims whose values are needed.
        plans: The names of the plans, in the order in which the proxy engine numbers them.
        user_ids: Whether a route caches responses per user.
        of_consumers: The providers whose subjects count as the consumers with the same names.
    """

    scopes: Mapping[str, int] = field(default_factory=dict)
    rules: Mapping[str, tuple[int, str, Accepted]] = field(default_factory=dict)
    claims: tuple[str, ...] = ()
    plans: tuple[str, ...] = ()
    user_ids: bool = False
    of_consumers: tuple[str, ...] = ()

    @cached_property
    def digest(self) -> str:
        """A hash that changes if cached results would be read differently."""
        return hashlib.sha256(repr(self).encode()).hexdigest()

    def required(self, scopes: tuple[str, ...], rules: Mapping[str, Accepted]) -> bytes:
        """Return the bit mask of a route that requires these scopes and rules."""
        bits = {self.scopes[scope] for scope in scopes}
        for rule in rules.items():
            bit, *_ = self.rules[repr(rule)]
            bits.add(bit)
        # Each scope and each rule of the configuration has its own bit number.
        mask = sum(1 << bit for bit in bits)
        return mask.to_bytes((mask.bit_length() + 7) // 8, "little")
