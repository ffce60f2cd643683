"""The task queue's schema migrations, which the first broker to start applies."""

from fastcore_services.common.clients.postgres.migrations import apply_migrations
from fastcore_services.common.clients.postgres.sql_files import read_sql
from fastcore_services.tasks.store.postgres.constants import expand_constants
from fastcore_services.tasks.store.postgres.pool import ConnectionPool


def known_migrations() -> list[str]:
    """Return the SQL of all migrations in order, starting with version 1."""
    return read_sql(__package__, "migrations")


def migrate(db: ConnectionPool) -> int:
    """Apply pending migrations and return the schema version. Raises StoreUnavailableError."""
    definitions = [expand_constants(text) for text in read_sql(__package__, "sql")]
    return apply_migrations(db, known_migrations(), "task_migrations", definitions)
