"""Selects the database that the `store` setting names."""

from pathlib import Path

from pydantic import SecretStr

from fastcore_services.common.config.postgres import SCHEMES
from fastcore_services.gateway.state_directory import state_directory
from fastcore_services.gateway.store.database import Database
from fastcore_services.gateway.store.sqlite import SqliteDatabase


def open_database(store: SecretStr | None) -> Database:
    """Return the database, without connecting to it. Raises StoreUnavailableError if its URL is malformed."""
    if store is None:
        return SqliteDatabase(state_directory() / "gateway.db")
    location = store.get_secret_value()
    if not location.startswith(SCHEMES):
        return SqliteDatabase(Path(location))
    # Imported lazily because the psycopg package is optional.
    from fastcore_services.gateway.store.postgres import PostgresDatabase

    return PostgresDatabase(location)
