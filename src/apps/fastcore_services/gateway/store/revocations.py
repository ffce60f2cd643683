"""Reads and writes the revocations."""

from collections.abc import Collection

from fastcore_services.gateway.store import changes
from fastcore_services.gateway.store.database import Session, run_for_rows
from fastcore_services.gateway.store.records import Change, Revocation


def add(session: Session, revocations: Collection[Revocation]) -> None:
    """Store and publish revocations with different marks. An existing one is never shortened."""
    changes.lock(session)
    new = session.rows_of(mark="text", revoked="double precision", expires="double precision")
    run_for_rows(
        session,
        f"INSERT INTO fastcore.gateway_revocations AS known SELECT * FROM {new} AS new WHERE true ON CONFLICT (mark)"
        " DO UPDATE SET"
        " revoked = CASE WHEN known.revoked > excluded.revoked THEN known.revoked ELSE excluded.revoked END,"
        " expires = CASE WHEN known.expires > excluded.expires THEN known.expires ELSE excluded.expires END",
        ((each.mark, each.revoked, each.expires) for each in revocations),
    )
    changes.publish(session, Change(revocations=tuple(revocations)))


def page(session: Session, after: str, limit: int) -> list[Revocation]:
    """Return the revocations whose marks follow `after`, in that order."""
    rows = session.run(
        "SELECT mark, revoked, expires FROM fastcore.gateway_revocations WHERE mark > %s ORDER BY mark LIMIT %s",
        after,
        limit,
    )
    return [Revocation(*row) for row in rows]
