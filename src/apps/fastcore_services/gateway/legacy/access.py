"""Copies old consumers, keys and revocations into the store.

The store remembers the last imported version of each record. Only a newer one has an effect, so neither a repeat nor
another machine's outdated replica undoes a change. If both sides have changed a consumer, a deletion or revocation
wins, and otherwise the store does.
"""

import itertools
import json
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from msgspec.structs import replace

from fastcore_services.gateway.auth.verification import ALL_PROVIDERS, tag
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.consumers.plan_check import PlanCheck
from fastcore_services.gateway.legacy import progress
from fastcore_services.gateway.legacy.state import KEY_PREFIX, CannotImportError, OldState, Record, decode_record
from fastcore_services.gateway.store import changes, consumers, revocations, versions
from fastcore_services.gateway.store.consumers import KeyOwner
from fastcore_services.gateway.store.database import Database, Session, chunks
from fastcore_services.gateway.store.records import KEY_SLOTS, Consumer, Key, Revocation

BATCH = 1000  # Consumers or revocations per transaction.

Newest = dict[str, tuple[str, Record]]
"""The newest version of each record by ID, as text and decoded."""


@dataclass
class Outcome:
    counts: Counter[str] = field(default_factory=Counter)
    """The numbers of changes, under labels such as "consumers copied"."""
    skipped: list[str] = field(default_factory=list)
    """What has not been copied, and why."""


def newest_records(texts: Iterable[str]) -> Newest:
    newest = {}
    for text in sorted(texts):
        record = decode_record(text)
        newest[record.id] = text, record
    return newest


def copy_access(database: Database, state: OldState, newest: Newest, settings: Gateway) -> Outcome:
    """Import the revocations of `state`, and then its `newest` records. Raises CannotImportError.

    The plans in `settings` apply unless the store has a configuration.
    """
    outcome = Outcome(skipped=list(state.skipped))
    providers = {*settings.auth.providers, *_stored_providers(database)}
    _copy_revocations(database, _cover_later_keys(state.revocations, newest, providers), outcome)
    by_owner = defaultdict(list)
    for text, record in newest.values():
        # A replica can have a key before it has the key's consumer.
        if record.owner in newest or not record.is_live:
            by_owner[record.owner].append((text, record))
    for names in chunks(by_owner, BATCH):
        with database.writing() as session:
            changes.lock(session)
            entries = [entry for name in names for entry in by_owner[name]]
            _Merge(session, entries, settings.plans, outcome).run()
    return outcome


def _stored_providers(database: Database) -> Iterable[str]:
    """Return the names of the auth providers in the store's current configuration."""
    document = versions.latest(database).document
    auth = json.loads(document or "{}").get("auth", {})
    return auth.get("providers") or ()


def _cover_later_keys(found: list[Revocation], newest: Newest, providers: Iterable[str]) -> list[Revocation]:
    """Date each revocation of a consumer's name to its newest old key, if that is later.

    Version 0.1 refused all keys of a revoked subject. Now a revocation covers only those that are not newer than it.
    """
    covering_times = {each.mark: 0.0 for each in found}
    keys = (record for _, record in newest.values() if record.is_key and record.is_live)
    for key, provider in itertools.product(keys, (ALL_PROVIDERS, *providers)):
        mark = tag("sub", provider, key.owner).hex()
        if mark in covering_times:
            covering_times[mark] = max(covering_times[mark], key.created)
    return [replace(each, revoked=max(each.revoked, covering_times[each.mark])) for each in found]


def _copy_revocations(database: Database, found: Iterable[Revocation], outcome: Outcome) -> None:
    now = time.time()
    by_mark: dict[str, Revocation] = {}
    for each in found:
        if each.expires > now:
            other = by_mark.get(each.mark, each)
            by_mark[each.mark] = Revocation(
                each.mark, max(each.revoked, other.revoked), max(each.expires, other.expires)
            )
    for batch in chunks(by_mark.values(), BATCH):
        by_source = {f"revocation {each.mark} {each.revoked} {each.expires}": each for each in batch}
        with database.writing() as session:
            changes.lock(session)
            new_sources = by_source.keys() - progress.find(session, by_source).keys()
            if new_sources:
                revocations.add(session, [by_source[source] for source in new_sources])
                progress.save(session, dict.fromkeys(new_sources, ""))
        outcome.counts["revocations copied"] += len(new_sources)


def _source(record_id: str) -> str:
    return f"record {record_id}"


def _shared_fields(consumer: Consumer | Record) -> tuple[object, ...]:
    return consumer.created, consumer.plan, consumer.groups, consumer.scopes


class _Merge:
    """Imports the records of some consumers and of their keys in one transaction, which holds `changes.lock`.

    A name can be used again, so a consumer in the store is an old one only if it has the same time of creation.
    """

    def __init__(
        self, session: Session, entries: list[tuple[str, Record]], file_plans: Collection[str], outcome: Outcome
    ):
        self._session = session
        self._outcome = outcome
        stored_plans = versions.latest_plans(session)
        self._plans = file_plans if stored_plans is None else stored_plans
        self._plan_check = PlanCheck(session, "", self._plans)

        texts = progress.find(session, (_source(record.id) for _, record in entries))
        self._new = [(text, record) for text, record in entries if text > texts.get(_source(record.id), "")]
        # The version of each record that has been imported last.
        self._imported = {record.id: record for record in map(decode_record, texts.values())}

        digests = [record.id.removeprefix(KEY_PREFIX) for _, record in self._new if record.is_key]
        self._stored_owners = consumers.find_owners(session, digests)
        self._owners = dict(self._stored_owners)
        names = {record.owner for _, record in self._new} | {owner.consumer for owner in self._owners.values()}
        self._stored = consumers.find(session, names)
        self._consumers = dict(self._stored)

    def run(self) -> None:
        # Consumers come before their keys, and keys in the order of their creation.
        for _, record in sorted(self._new, key=lambda entry: (entry[1].is_key, entry[0])):
            if record.is_key:
                self._merge_key(record)
            else:
                self._merge_consumer(record)
            self._imported[record.id] = record
        consumers.save(
            self._session,
            [consumer for name, consumer in self._consumers.items() if consumer != self._stored.get(name)],
            self._stored.keys() - self._consumers.keys(),
            {digest: owner for digest, owner in self._owners.items() if owner != self._stored_owners.get(digest)},
        )
        progress.save(self._session, {_source(record.id): text for text, record in self._new})

    def _merge_consumer(self, record: Record) -> None:
        name = record.id
        previous = self._imported.get(name)
        current = self._consumers.get(name)
        if not record.is_live:
            if current and previous and current.created == previous.created:
                for key in current.keys:
                    self._owners[key.sha256] = KeyOwner(name, is_revoked=True)
                del self._consumers[name]
                self._outcome.counts["consumers deleted"] += 1
        elif current is None and previous and previous.is_live:
            self._outcome.skipped.append(f"the change of the consumer {name!r}, which the store has deleted")
        elif current is None:
            self._verify_plan(record)
            self._consumers[name] = Consumer(name, record.plan, record.created, record.groups, record.scopes)
            self._outcome.counts["consumers copied"] += 1
        elif _shared_fields(current) == _shared_fields(record):
            pass
        elif previous and _shared_fields(current) == _shared_fields(previous):
            self._verify_plan(record)
            self._consumers[name] = replace(
                current, created=record.created, plan=record.plan, groups=record.groups, scopes=record.scopes
            )
            self._outcome.counts["consumers changed"] += 1
        else:
            self._outcome.skipped.append(f"the consumer {name!r}, which has been created or changed in the store")

    def _verify_plan(self, record: Record) -> None:
        """Refuse a consumer whose plan a gateway lacks, because that gateway would no longer be ready."""
        reason = self._plan_check.find_problem(record.plan) if self._plans else ""
        if reason:
            raise CannotImportError(f"cannot import the consumer {record.id!r}: {reason}; add that plan")

    def _merge_key(self, record: Record) -> None:
        digest = record.id.removeprefix(KEY_PREFIX)
        previous = self._imported.get(record.id)
        owner = self._owners.get(digest)
        if owner and owner.is_revoked:
            if record.is_live:
                self._skip_key(record, "it has been revoked")
        elif not record.is_live:
            self._revoke_key(digest, owner.consumer if owner else record.owner)
        elif owner is None:
            self._add_key(digest, record)
        elif owner.consumer == record.owner:
            pass
        elif previous and previous.owner == owner.consumer:  # An old gateway has given the key to another consumer.
            self._revoke_key(digest, owner.consumer)
            self._add_key(digest, record)
        else:
            self._skip_key(record, f"it belongs to {owner.consumer!r}")

    def _add_key(self, digest: str, record: Record) -> None:
        consumer = self._consumers.get(record.owner)
        old_consumer = self._imported[record.owner]
        if consumer is None or not old_consumer.is_live or consumer.created != old_consumer.created:
            self._skip_key(record, "the store does not have that consumer, or has another with the same name")
            return
        key = Key(record.key_id, digest, record.created, consumer.keys_issued % KEY_SLOTS)
        self._consumers[consumer.name] = replace(
            consumer, keys=(*consumer.keys, key), keys_issued=consumer.keys_issued + 1
        )
        self._owners[digest] = KeyOwner(consumer.name, is_revoked=False)
        self._outcome.counts["keys copied"] += 1

    def _revoke_key(self, digest: str, name: str) -> None:
        self._owners[digest] = KeyOwner(name, is_revoked=True)
        if consumer := self._consumers.get(name):
            self._consumers[name] = replace(consumer, keys=tuple(key for key in consumer.keys if key.sha256 != digest))
        self._outcome.counts["revoked keys copied"] += 1

    def _skip_key(self, record: Record, reason: str) -> None:
        self._outcome.skipped.append(f"the key {record.key_id} of {record.owner!r}: {reason}")
