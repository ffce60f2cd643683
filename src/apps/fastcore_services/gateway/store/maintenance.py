"""Folds the usage and deletes what is no longer needed. The gateways take turns, without electing a leader."""

from fastcore_services.gateway.store import instances, journal, usage
from fastcore_services.gateway.store.database import Database, Session

INTERVAL_SECONDS = 60
WRITER_SECONDS = 30 * 86_400  # A gateway may send a batch again after an outage of up to this length.
# For each journal, the counter of the last entry that the tables include.
_NEEDED_AFTER: dict[journal.Journal, str] = {"changes": "changes", "usage": usage.FOLDED}


def maintain(database: Database, maybe_yield: usage.YieldCallback) -> None:
    """Do the maintenance, unless a gateway has begun it within the last interval."""
    if not _is_due(database):
        return
    with database.writing(is_durable=False) as session:
        journal.lock(session, "maintained")
        if not _is_due(session):
            return
        session.run(
            f"UPDATE fastcore.gateway_counters SET value = CAST({session.now} AS bigint) WHERE name = 'maintained'"
        )
    usage.fold(database, maybe_yield)
    with database.writing(is_durable=False) as session:
        # An entry stays for at least one interval, so that a gateway that is briefly away need not load the tables.
        for name, counter in _NEEDED_AFTER.items():
            journal.prune(session, name, journal.counter_value(session, f"{name} prunable"))
            journal.set_counter(session, f"{name} prunable", journal.counter_value(session, counter))
        now = session.now
        session.run(f"DELETE FROM fastcore.gateway_revocations WHERE expires < {now}")
        session.run(f"DELETE FROM fastcore.gateway_leases WHERE expires < {now}")
        session.run(f"DELETE FROM fastcore.gateway_instances WHERE seen < {now} - %s", instances.FORGET_SECONDS)
        session.run(f"DELETE FROM fastcore.gateway_writers WHERE seen < {now} - %s", WRITER_SECONDS)


def _is_due(session: Session) -> bool:
    [(seconds,)] = session.run(f"SELECT {session.now} - value FROM fastcore.gateway_counters WHERE name = 'maintained'")
    return not -1 < seconds < INTERVAL_SECONDS  # The clock may have been set back.
