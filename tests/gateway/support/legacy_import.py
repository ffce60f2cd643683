"""Lets a gateway start on a new store while its Redis is down."""

from pathlib import Path

from fastcore_services.gateway.legacy import importer, progress
from fastcore_services.gateway.store.sqlite import SqliteDatabase


def skip_import_from_redis(store: Path) -> None:
    """Record that Redis has no consumers of version 0.1. The first start would otherwise wait until it can look."""
    database = SqliteDatabase(store)
    progress.save(database, {importer.REDIS: importer.EMPTY})
    database.disconnect()
