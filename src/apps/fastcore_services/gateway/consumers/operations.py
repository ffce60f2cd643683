"""The documents of the consumer API, and the operations on them. Call those that write within a transaction."""

import hashlib
import secrets
import time
from collections.abc import Collection
from datetime import UTC, datetime
from typing import Annotated, Any

from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import replace

from fastcore_services.gateway.consumers.database import KEY_PREFIX, Database, Record

KEYS_MAX = 100  # Per consumer.
BATCH_MAX = 1000

# In Python, "$" also matches before a final line feed.
Name = Annotated[str, Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9_.@+:|-]*$(?!\n)", max_length=128)]
Labels = Annotated[
    tuple[Annotated[str, Meta(pattern=r"^[!#-\[\]-~]+$(?!\n)", max_length=128)], ...], Meta(max_length=64)
]


class NewKey(Struct, forbid_unknown_fields=True):
    """An API key to import, as itself or as its hash. If both are omitted, the gateway generates a key."""

    key: Annotated[str, Meta(pattern=r"^[!-~]*$(?!\n)", min_length=8, max_length=512)] | UnsetType = UNSET
    sha256: Annotated[str, Meta(pattern=r"^[0-9a-fA-F]{64}$(?!\n)")] | UnsetType = UNSET


class ConsumerChange(Struct, forbid_unknown_fields=True, kw_only=True):
    """Changes of a consumer. Omitted fields keep their values."""

    plan: str | UnsetType = UNSET
    groups: Labels | UnsetType = UNSET
    scopes: Labels | UnsetType = UNSET


class NewConsumer(ConsumerChange, kw_only=True):
    """A consumer. A new one requires `plan`, and gets one generated key if `keys` is omitted."""

    name: Name
    keys: Annotated[tuple[NewKey, ...], Meta(max_length=KEYS_MAX)] | UnsetType = UNSET


class RefusedError(Exception):
    """An operation is not possible. The arguments are the HTTP status and the reason."""


def generate_key() -> str:
    """Return a new API key. Its 256 random bits cannot be guessed, so plain SHA-256 protects it when it is stored."""
    return f"fc_{secrets.token_urlsafe(32)}"


def find(database: Database, name: str) -> Record:
    """Return the consumer `name`."""
    consumer = database.get(name)
    # A record whose owner has another name is a key.
    if consumer is None or not consumer.live or consumer.owner != name:
        raise RefusedError(404, f"there is no consumer {name!r}")
    return consumer


def describe(database: Database, consumer: Record) -> dict[str, Any]:
    """Return a consumer as the API shows it. It contains neither keys nor their hashes."""
    return {
        "name": consumer.id,
        "plan": consumer.plan,
        "groups": consumer.groups,
        "scopes": consumer.scopes,
        "created": _date(consumer),
        "keys": [_describe_key(key) for key in database.keys_of(consumer.id)],
    }


def save(database: Database, given: NewConsumer, plans: Collection[str], at: str, *, merge: bool) -> dict[str, Any]:
    """Create a consumer, and return it with the given keys. With `merge`, change an existing one and add the keys.

    `at` is the position of `given` in the request, for error messages.
    """
    old = database.get(given.name)
    exists = old is not None and old.live  # A deleted consumer leaves a record that is not live.
    if exists and not merge:
        raise RefusedError(409, f"the consumer {given.name!r} already exists - at `{at}.name`")
    if not exists:
        _revoke_keys(database, given.name)  # Another gateway may have added one while the name was being deleted.
    current = old if old and exists else Record(given.name, given.name, created=int(time.time()))
    consumer = change(database, current, given, plans, at)
    keys = given.keys
    if keys is UNSET:  # By default, a new consumer gets one generated key.
        keys = () if exists else (NewKey(),)
    added_keys = [
        add_key(database, given.name, key, f"{at}.keys[{index}]", merge=exists) for index, key in enumerate(keys)
    ]
    return describe(database, consumer) | {"keys": added_keys}


def change(database: Database, old: Record, given: ConsumerChange, plans: Collection[str], at: str = "$") -> Record:
    """Apply `given` to the consumer `old`, and return the result."""
    fields = {}
    for name in ConsumerChange.__struct_fields__:
        value = getattr(given, name)
        if value is not UNSET:
            fields[name] = value
    new = replace(old, **fields)
    if new.plan not in plans:
        raise RefusedError(400, f"the plan must be one of {', '.join(plans)}, not {new.plan!r} - at `{at}.plan`")
    if new != database.get(new.id):
        database.put(new)
    return new


def delete(database: Database, name: str) -> dict[str, Any]:
    """Delete a consumer and revoke its keys."""
    database.put(replace(find(database, name), live=False))
    _revoke_keys(database, name)
    return {"deleted": name}


def add_key(database: Database, name: str, given: NewKey, at: str = "$", *, merge: bool = False) -> dict[str, Any]:
    """Add a key, and return its description, which includes a generated key. With `merge`, it may exist already."""
    if given.key and given.sha256:
        raise RefusedError(400, f"key and sha256 are mutually exclusive - at `{at}`")
    secret = given.key or generate_key()
    digest = given.sha256 or hashlib.sha256(secret.encode()).hexdigest()
    record_id = KEY_PREFIX + digest.lower()
    at = f"{at}.sha256" if given.sha256 else f"{at}.key"
    existing = database.get(record_id)
    if existing and merge and existing.owner == name:
        if not existing.live:  # Loading an old file again must not undo a revocation.
            raise RefusedError(409, f"this key of {name!r} has been revoked - at `{at}`")
        return _describe_key(existing)
    if existing and existing.live:
        raise RefusedError(409, f"the key already belongs to {existing.owner!r} - at `{at}`")
    if len(database.keys_of(name)) >= KEYS_MAX:
        raise RefusedError(409, f"a consumer must have at most {KEYS_MAX} keys - at `{at}`")
    key = Record(record_id, name, created=int(time.time()), key_id=secrets.token_hex(6))
    database.put(key)
    description = _describe_key(key)
    if not given.key and not given.sha256:
        description["key"] = secret
    return description


def revoke_key(database: Database, name: str, key_id: str) -> dict[str, Any]:
    """Revoke the key with the public ID `key_id`."""
    for key in database.keys_of(find(database, name).id):
        if key.key_id == key_id:
            database.put(replace(key, live=False))
            return {"revoked": key_id}
    raise RefusedError(404, f"the consumer {name!r} has no key with this ID")


def _revoke_keys(database: Database, name: str) -> None:
    for key in database.keys_of(name):
        database.put(replace(key, live=False))


def _describe_key(key: Record) -> dict[str, Any]:
    return {"id": key.key_id, "created": _date(key)}


def _date(record: Record) -> str:
    return datetime.fromtimestamp(record.created, UTC).isoformat()
