"""What the consumer API accepts and shows."""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Annotated, Any

from msgspec import UNSET, Meta, Struct, UnsetType

from fastcore_services.common.control.inputs import matching
from fastcore_services.gateway.store.records import Consumer, Key

KEYS_MAX = 100  # Per consumer.
BATCH_MAX = 1000

NAME_PATTERN = r"[A-Za-z0-9][A-Za-z0-9_.@+:|-]*"
Name = Annotated[
    str, matching(NAME_PATTERN, "a letter or digit, and then ASCII letters, digits or _.@+:|-"), Meta(max_length=128)
]
Word = Annotated[
    str, matching(r"[!#-\[\]-~]+", "ASCII text without spaces, quotes or backslashes"), Meta(max_length=128)
]
Words = Annotated[tuple[Word, ...], Meta(max_length=64)]
Label = Annotated[str, matching(r"[^\x00-\x1f\x7f]*", "text without control characters"), Meta(max_length=128)]
Secret = Annotated[str, matching("[!-~]*", "ASCII text without spaces"), Meta(min_length=8, max_length=512)]
Digest = Annotated[str, matching("[0-9a-fA-F]{64}", "64 hexadecimal digits")]
KeyId = Annotated[str, matching("[0-9a-f]{12}", "12 hexadecimal digits in lower case")]
Time = Annotated[str, Meta(max_length=64, description="A date (00:00 UTC), or a time with its offset (RFC 3339).")]


class KeyChange(Struct, forbid_unknown_fields=True, kw_only=True):
    """Changes of a key. Omitted fields keep their values. With `expires: null`, the key does not expire."""

    label: Label | UnsetType = UNSET
    expires: Time | UnsetType | None = UNSET


class NewKey(KeyChange, kw_only=True):
    """An API key to import, as itself or as its hash. If both are omitted, the gateway generates a key.

    `id` and `created` restore those of an export.
    """

    key: Secret | UnsetType = UNSET
    sha256: Digest | UnsetType = UNSET
    id: KeyId | UnsetType = UNSET
    created: Time | UnsetType = UNSET


class ConsumerChange(Struct, forbid_unknown_fields=True, kw_only=True):
    """Changes of a consumer. Omitted fields keep their values. The requests of a suspended one receive 403."""

    plan: str | UnsetType = UNSET
    groups: Words | UnsetType = UNSET
    scopes: Words | UnsetType = UNSET
    suspended: bool | UnsetType = UNSET


class NewConsumer(ConsumerChange, kw_only=True):
    """A consumer. A new one requires `plan`, and gets one generated key if `keys` is omitted."""

    name: Name
    keys: Annotated[tuple[NewKey, ...], Meta(max_length=KEYS_MAX)] | UnsetType = UNSET
    created: Time | UnsetType = UNSET


def parse_time(text: str) -> float:
    """Return the Unix time of a `Time`. Raises ValueError if it is malformed, or a time without an offset."""
    try:
        parsed = datetime.fromisoformat(text)
    except ValueError:
        parsed = None
    is_date = len(text) == len("2027-02-01")
    if parsed is None or not (is_date or parsed.tzinfo) or not 1970 < parsed.year < 9999:
        raise ValueError(f"the time must have the form 2027-02-01 or 2027-02-01T12:00:00Z, not {text!r}")
    return (parsed.replace(tzinfo=UTC) if is_date else parsed).timestamp()


def format_time(seconds: float | None, timespec: str = "seconds") -> str | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC).isoformat(timespec=timespec)


def describe(consumer: Consumer, last_uses: Mapping[tuple[str, int], float]) -> dict[str, Any]:
    """Return a consumer as the API shows it, with neither keys nor their hashes. See `usage.last_uses`."""
    keys = [describe_key(key, last_uses.get((consumer.name, key.slot))) for key in consumer.keys]
    return _fields(consumer) | {"keys": keys}


def describe_key(key: Key, slot_used: float | None = None) -> dict[str, Any]:
    # An earlier key may have had the same slot.
    last_used = slot_used if slot_used is not None and slot_used >= key.created else None
    return _key_fields(key, "seconds") | {"last_used": format_time(last_used)}


def export(consumer: Consumer) -> dict[str, Any]:
    """Return a consumer as a `NewConsumer` that restores it."""
    # Whether a revocation of the subject covers a key depends on its exact time of creation.
    return _fields(consumer) | {"keys": [_key_fields(key, "auto") | {"sha256": key.sha256} for key in consumer.keys]}


def _fields(consumer: Consumer) -> dict[str, Any]:
    return {
        "name": consumer.name,
        "plan": consumer.plan,
        "groups": consumer.groups,
        "scopes": consumer.scopes,
        "suspended": consumer.is_suspended,
        "created": format_time(consumer.created),
    }


def _key_fields(key: Key, timespec: str) -> dict[str, Any]:
    return {
        "id": key.id,
        "label": key.label,
        "created": format_time(key.created, timespec),
        "expires": format_time(key.expires),
    }
