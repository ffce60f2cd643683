"""Short leases, with which the gateways of a fleet agree on which of them does something."""

from fastcore_services.gateway.store.database import Session


def take(session: Session, name: str, holder: str, seconds: float) -> bool:
    """Give `holder` the lease `name` for `seconds` from now, and return True. Return False if another holds it."""
    rows = session.run(
        f"INSERT INTO fastcore.gateway_leases AS lease VALUES (%s, %s, {session.now} + %s)"
        " ON CONFLICT (name) DO UPDATE SET holder = excluded.holder, expires = excluded.expires"
        f" WHERE lease.holder = excluded.holder OR lease.expires < {session.now} RETURNING 1",
        name,
        holder,
        seconds,
    )
    return bool(rows)
