"""Changes consumers in one transaction. It reads what it needs at once, and writes the result at once."""

import hashlib
import secrets
import time
from collections.abc import Callable, Iterable
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from fastcore_services.gateway.consumers import documents
from fastcore_services.gateway.consumers.documents import KEYS_MAX, ConsumerChange, KeyChange, NewConsumer, NewKey
from fastcore_services.gateway.store import changes, consumers
from fastcore_services.gateway.store.changes import RefusedError
from fastcore_services.gateway.store.consumers import KeyOwner
from fastcore_services.gateway.store.database import Session
from fastcore_services.gateway.store.records import KEY_SLOTS, Consumer, Key


def generate_key() -> str:
    """Return a new API key. Its 256 random bits cannot be guessed, so plain SHA-256 protects it when it is stored."""
    return f"fc_{secrets.token_urlsafe(32)}"


class ConsumerEditor:
    """Edits the consumers in `names`, who may get the `keys`. Nothing is written until `save`.

    The editing methods raise RefusedError. Their argument `at` is the position of the input in the request.

    Args:
        check_plan: Returns why no consumer may be given a plan, or "".
    """

    def __init__(
        self, session: Session, names: Iterable[str], keys: Iterable[NewKey], check_plan: Callable[[str], str]
    ):
        changes.lock(session)
        self.session = session
        self._check_plan = check_plan
        self._stored = consumers.find(session, names)
        self._consumers = dict(self._stored)
        self._stored_owners = consumers.find_owners(session, filter(None, map(_given_digest, keys)))
        self._owners = dict(self._stored_owners)

    def save(self) -> None:
        """Write and publish what has changed."""
        consumers.save(
            self.session,
            [consumer for name, consumer in self._consumers.items() if consumer != self._stored.get(name)],
            self._stored.keys() - self._consumers.keys(),
            {digest: owner for digest, owner in self._owners.items() if owner != self._stored_owners.get(digest)},
        )

    # --- Consumers ---

    def find(self, name: str) -> Consumer:
        if name not in self._consumers:
            raise RefusedError(404, f"there is no consumer {name!r}")
        return self._consumers[name]

    def put(self, given: NewConsumer, at: str = "$", *, merge: bool) -> dict[str, Any]:
        """Create a consumer, and return it with the given keys. With `merge`, change an existing one instead."""
        exists = given.name in self._consumers
        if exists and not merge:
            raise RefusedError(409, f"the consumer {given.name!r} already exists - at `{at}.name`")
        if not exists:
            if given.plan is UNSET:
                raise RefusedError(400, f"a new consumer requires a plan - at `{at}.plan`")
            created = time.time() if given.created is UNSET else _parse_time(given.created, f"{at}.created")
            self._verify_plan(given.plan, at)
            self._consumers[given.name] = Consumer(given.name, given.plan, created)
        consumer = self.change(given.name, given, at)
        keys = given.keys
        if keys is UNSET:  # By default, a new consumer gets one generated key.
            keys = () if exists else (NewKey(),)
        added = [self.add_key(given.name, key, f"{at}.keys[{index}]", merge=merge) for index, key in enumerate(keys)]
        return documents.describe(consumer, {}) | {"keys": added}

    def change(self, name: str, given: ConsumerChange, at: str = "$") -> Consumer:
        old = self.find(name)
        fields = {"plan": given.plan, "groups": given.groups, "scopes": given.scopes, "is_suspended": given.suspended}
        new = replace(old, **{field: value for field, value in fields.items() if value is not UNSET})
        if new.plan != old.plan:
            self._verify_plan(new.plan, at)
        self._consumers[name] = new
        return new

    def delete(self, name: str) -> None:
        """Delete a consumer and revoke its keys. Its usage stays."""
        for key in self.find(name).keys:
            self._owners[key.sha256] = KeyOwner(name, is_revoked=True)
        del self._consumers[name]

    def _verify_plan(self, plan: str, at: str) -> None:
        if reason := self._check_plan(plan):
            raise RefusedError(400, f"{reason} - at `{at}.plan`")

    # --- Keys ---

    def add_key(self, name: str, given: NewKey, at: str = "$", *, merge: bool = False) -> dict[str, Any]:
        """Add a key, and return its description, which includes a generated key. With `merge`, it may exist already."""
        consumer = self.find(name)
        if given.key and given.sha256:
            raise RefusedError(400, f"key and sha256 are mutually exclusive - at `{at}`")
        secret = generate_key()
        digest = _given_digest(given) or _digest(secret)
        key_at = f"{at}.sha256" if given.sha256 else f"{at}.key"
        owner = self._owners.get(digest)
        if owner and merge and owner.is_revoked:  # Loading an old file again must not undo a revocation or a deletion.
            raise RefusedError(409, f"this key of {owner.consumer!r} has been revoked - at `{key_at}`")
        if owner and merge and owner.consumer == name:
            [existing] = [key for key in consumer.keys if key.sha256 == digest]
            return self.change_key(name, existing.id, given, at)
        if owner and not owner.is_revoked:
            raise RefusedError(409, f"the key already belongs to {owner.consumer!r} - at `{key_at}`")
        if len(consumer.keys) >= KEYS_MAX:
            raise RefusedError(409, f"a consumer must have at most {KEYS_MAX} keys - at `{key_at}`")
        if any(key.id == given.id for key in consumer.keys):
            raise RefusedError(409, f"another key of {name!r} has this ID - at `{at}.id`")
        now = time.time()
        # A later time would exempt the key from future revocations of its subject.
        created = now if given.created is UNSET else min(_parse_time(given.created, f"{at}.created"), now)
        key = Key(given.id or secrets.token_hex(6), digest, created, _free_slot(consumer))
        self._consumers[name] = replace(consumer, keys=(*consumer.keys, key), keys_issued=consumer.keys_issued + 1)
        self._owners[digest] = KeyOwner(name, is_revoked=False)
        description = self.change_key(name, key.id, given, at)
        return description if _given_digest(given) else description | {"key": secret}

    def change_key(self, name: str, key_id: str, given: KeyChange, at: str = "$") -> dict[str, Any]:
        """Change the label or expiry of a key, and return its description."""
        key = self._find_key(name, key_id)
        if given.label is not UNSET:
            key = replace(key, label=given.label)
        if given.expires is not UNSET:
            key = replace(key, expires=None if given.expires is None else _parse_time(given.expires, f"{at}.expires"))
        consumer = self.find(name)
        keys = tuple(key if each.id == key_id else each for each in consumer.keys)
        self._consumers[name] = replace(consumer, keys=keys)
        return documents.describe_key(key)

    def revoke_key(self, name: str, key_id: str) -> None:
        self._owners[self._find_key(name, key_id).sha256] = KeyOwner(name, is_revoked=True)
        consumer = self.find(name)
        self._consumers[name] = replace(consumer, keys=tuple(key for key in consumer.keys if key.id != key_id))

    def _find_key(self, name: str, key_id: str) -> Key:
        for key in self.find(name).keys:
            if key.id == key_id:
                return key
        raise RefusedError(404, f"the consumer {name!r} has no key with this ID")


def _free_slot(consumer: Consumer) -> int:
    """Return the slot for a new key: one that no key has, if possible, and that has been free for long."""
    slots = [(consumer.keys_issued + step) % KEY_SLOTS for step in range(KEY_SLOTS)]
    taken = {key.slot for key in consumer.keys}
    return next((slot for slot in slots if slot not in taken), slots[0])


def _digest(secret: str) -> str:
    return hashlib.sha256(secret.encode()).hexdigest()


def _given_digest(key: NewKey) -> str:
    """Return the hash of a key that is imported, or "" for one that is to be generated."""
    if key.sha256:
        return key.sha256.lower()
    return _digest(key.key) if key.key else ""


def _parse_time(text: str, at: str) -> float:
    try:
        return documents.parse_time(text)
    except ValueError as error:
        raise RefusedError(400, f"{error} - at `{at}`") from None
