"""Records what has been imported, so that an import can be repeated, on any machine.

An entry changes in the same transaction as the data that it describes, and under the lock of that data's journal.
"""

from collections.abc import Iterable, Mapping

from fastcore_services.gateway.store.database import Session, run_for_rows


def find(session: Session, sources: Iterable[str]) -> dict[str, str]:
    """Return the states of those sources that have one."""
    wanted = session.rows_of(source="text")
    statement = (
        f"SELECT source, state FROM fastcore.gateway_imports WHERE source IN (SELECT source FROM {wanted} AS wanted)"
    )
    return dict(run_for_rows(session, statement, zip(sources)))


def save(session: Session, states: Mapping[str, str]) -> None:
    new = session.rows_of(source="text", state="text")
    run_for_rows(
        session,
        f"INSERT INTO fastcore.gateway_imports SELECT * FROM {new} AS new WHERE true"
        " ON CONFLICT (source) DO UPDATE SET state = excluded.state",
        states.items(),
    )
