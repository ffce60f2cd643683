"""Reads and writes the consumers and their keys."""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

import msgspec

from fastcore_services.gateway.store import changes
from fastcore_services.gateway.store.database import Session, run_for_rows
from fastcore_services.gateway.store.records import Change, Consumer

_decoder = msgspec.json.Decoder(Consumer)


class KeyOwner(NamedTuple):
    consumer: str
    is_revoked: bool


def find(session: Session, names: Iterable[str]) -> dict[str, Consumer]:
    """Return those of the named consumers that exist."""
    wanted = session.rows_of(name="text")
    statement = f"SELECT document FROM fastcore.gateway_consumers WHERE name IN (SELECT name FROM {wanted} AS wanted)"
    found = (_decoder.decode(document) for (document,) in run_for_rows(session, statement, zip(names)))
    return {consumer.name: consumer for consumer in found}


def find_owners(session: Session, digests: Iterable[str]) -> dict[str, KeyOwner]:
    """Return who has, or last had, the keys with these SHA-256 hashes."""
    wanted = session.rows_of(sha256="text")
    statement = (
        "SELECT sha256, consumer, is_revoked FROM fastcore.gateway_keys"
        f" WHERE sha256 IN (SELECT sha256 FROM {wanted} AS wanted)"
    )
    rows = run_for_rows(session, statement, zip(digests))
    return {digest: KeyOwner(consumer, bool(is_revoked)) for digest, consumer, is_revoked in rows}


def search(session: Session, text: str, after: str, limit: int) -> list[Consumer]:
    """Return the consumers after the name `after` whose name contains `text`, or that have it as plan or group."""
    escaped = text.replace("!", "!!").replace("%", "!%").replace("_", "!_")
    rows = session.run(
        "SELECT document FROM fastcore.gateway_consumers WHERE name > %s"
        " AND (lower(name) LIKE %s ESCAPE '!' OR plan = %s OR replace(groups, %s, '') <> groups)"
        " ORDER BY name LIMIT %s",
        after,
        f"%{escaped.lower()}%",
        text,
        f" {text} ",
        limit,
    )
    return [_decoder.decode(document) for (document,) in rows]


def count_by_plan(session: Session) -> dict[str, int]:
    return dict(session.run("SELECT plan, count(*) FROM fastcore.gateway_consumers GROUP BY plan"))


def save(
    session: Session, consumers: Collection[Consumer], deleted: Collection[str], owners: Mapping[str, KeyOwner]
) -> None:
    """Store `consumers` and the `owners` of keys, delete the consumers named in `deleted`, and publish that.

    The caller must have held `changes.lock` since it read the state that these replace.
    """
    new = session.rows_of(name="text", plan="text", groups="text", document="text")
    run_for_rows(
        session,
        f"INSERT INTO fastcore.gateway_consumers SELECT * FROM {new} AS new WHERE true ON CONFLICT (name)"
        " DO UPDATE SET plan = excluded.plan, groups = excluded.groups, document = excluded.document",
        (
            (consumer.name, consumer.plan, f" {' '.join(consumer.groups)} ", msgspec.json.encode(consumer).decode())
            for consumer in consumers
        ),
    )
    for name in deleted:
        session.run("DELETE FROM fastcore.gateway_consumers WHERE name = %s", name)
        session.run("DELETE FROM fastcore.gateway_key_uses WHERE consumer = %s", name)
    new = session.rows_of(sha256="text", consumer="text", is_revoked="integer")
    run_for_rows(
        session,
        f"INSERT INTO fastcore.gateway_keys SELECT * FROM {new} AS new WHERE true ON CONFLICT (sha256)"
        " DO UPDATE SET consumer = excluded.consumer, is_revoked = excluded.is_revoked",
        ((digest, owner.consumer, int(owner.is_revoked)) for digest, owner in owners.items()),
    )
    if consumers or deleted:
        changes.publish(session, Change(consumers=tuple(consumers), deleted=tuple(deleted)))
