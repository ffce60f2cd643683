"""Reads and writes the versions of the configuration. The one with the highest number is current."""

import json
import time
from collections.abc import Collection
from typing import NamedTuple

from fastcore_services.gateway.store import changes
from fastcore_services.gateway.store.database import Session
from fastcore_services.gateway.store.records import Change, Version

KEPT = 100


class Summary(NamedTuple):
    number: int
    created: float
    author: str
    source: str
    uses_files: bool


def latest(session: Session) -> Version:
    rows = session.run("SELECT number, document FROM fastcore.gateway_versions ORDER BY number DESC LIMIT 1")
    return Version(*rows[0]) if rows else Version()


def latest_plans(session: Session) -> list[str] | None:
    """Return the plans of the current version, or None if each gateway has those of its own config file."""
    rows = session.run("SELECT plans FROM fastcore.gateway_versions ORDER BY number DESC LIMIT 1")
    plans: list[str] | None = json.loads(rows[0][0]) if rows else None
    return plans


def find(session: Session, number: int) -> Version:
    """Return a version. Raises RefusedError if it does not exist."""
    if number == 0:
        return Version()
    rows = session.run("SELECT number, document FROM fastcore.gateway_versions WHERE number = %s", number)
    if not rows:
        raise changes.RefusedError(404, f"there is no version {number}; the store keeps the last {KEPT}")
    return Version(*rows[0])


def summaries(session: Session) -> list[Summary]:
    """Return all versions, oldest first."""
    rows = session.run(
        "SELECT number, created, author, source, document IS NULL FROM fastcore.gateway_versions ORDER BY number"
    )
    return [Summary(number, created, by, source, bool(is_null)) for number, created, by, source, is_null in rows]


def add(session: Session, version: Version, plans: Collection[str], author: str, source: str) -> None:
    """Store and publish the version that follows `latest`. The caller must hold `changes.lock`."""
    session.run(
        "INSERT INTO fastcore.gateway_versions VALUES (%s, %s, %s, %s, %s, %s)",
        version.number,
        time.time(),
        author,
        source,
        version.document,
        json.dumps(None if version.document is None else sorted(plans)),
    )
    session.run("DELETE FROM fastcore.gateway_versions WHERE number <= %s", version.number - KEPT)
    changes.publish(session, Change(version=version))
