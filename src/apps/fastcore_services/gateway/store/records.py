"""The documents in the store and in its journal of changes. Times are Unix times.

Running gateways of an earlier release ignore fields that they do not know, so new fields must have defaults.
"""

from msgspec import Struct

KEY_SLOTS = 64  # The bits of a mask of keys in the meter.


class Key(Struct, frozen=True, omit_defaults=True):
    """An API key of a consumer."""

    id: str
    """The key's public name. It is random, because part of the hash would help to guess a weak key."""
    sha256: str
    created: float
    slot: int
    """The key's bit in the meter's masks. Keys that share a slot share their time of last use."""
    label: str = ""
    expires: float | None = None


class Consumer(Struct, frozen=True, omit_defaults=True):
    name: str
    plan: str
    created: float
    groups: tuple[str, ...] = ()
    scopes: tuple[str, ...] = ()
    is_suspended: bool = False
    keys: tuple[Key, ...] = ()
    keys_issued: int = 0
    """The number of keys that the consumer has ever had. It selects the slot of the next."""


class Revocation(Struct, frozen=True):
    """A revoked token, token ID or subject. `mark` is its `verification.tag` in hex, so it reveals no credential."""

    mark: str
    revoked: float
    expires: float


class Version(Struct, frozen=True):
    """A stored configuration. Version 0 is the state before the first."""

    number: int = 0
    document: str | None = None
    """A result of `config.stored.to_stored`, or None if each gateway uses its own config file."""


class Change(Struct, frozen=True, omit_defaults=True):
    """An entry in the journal of changes. Applying it twice is harmless."""

    consumers: tuple[Consumer, ...] = ()
    deleted: tuple[str, ...] = ()
    """The names of deleted consumers."""
    revocations: tuple[Revocation, ...] = ()
    version: Version | None = None
