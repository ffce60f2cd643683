"""Encodes the entries of the journal of changes."""

import msgspec

from fastcore_services.gateway.store import journal
from fastcore_services.gateway.store.database import Session
from fastcore_services.gateway.store.records import Change


class RefusedError(Exception):
    """A change is not possible, and nothing has changed. The arguments are the HTTP status and the reason."""


def lock(session: Session) -> None:
    """Exclude all other changes of consumers, revocations and configuration until the end of the transaction."""
    journal.lock(session, "changes")


def publish(session: Session, change: Change) -> None:
    """Tell all gateways about a change that this transaction makes."""
    journal.append(session, "changes", msgspec.msgpack.encode(change))


def decode(entry: journal.Entry) -> Change:
    return msgspec.msgpack.decode(entry.payload, type=Change)
