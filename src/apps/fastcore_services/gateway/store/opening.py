"""Selects the database that the `store` setting names."""

from pathlib import Path

from pydantic import SecretStr

from fastcore_services.common.config.postgres import SCHEMES
from fastcore_services.gateway.state_directory import state_directory
from fastcore_services.gateway.store.database import Database
from fastcore_services.gateway.store.sqlite import SqliteDatabase


def sqlite_path(store: SecretStr | None) -> Path | None:
    """Return the path of the store's file, or None if the store is in PostgreSQL."""
    if store is None:
        return state_directory() / "gateway.db"
    location = store.get_secret_value()
    return None if location.startswith(SCHEMES) else Path(location)


def open_database(store: SecretStr | None) -> Database:
    """Return the database, without connecting to it. Raises StoreUnavailableError if its URL is malformed."""
    if path := sqlite_path(store):
        return SqliteDatabase(path)
    assert store is not None
    # Imported lazily because the psycopg package is optional.
    from fastcore_services.gateway.store.postgres import PostgresDatabase

    return PostgresDatabase(store.get_secret_value())
