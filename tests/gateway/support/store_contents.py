"""Access to a gateway's store without a gateway."""

import contextlib
import time
from collections.abc import Iterable, Iterator
from datetime import date

from pydantic import SecretStr

from fastcore._internal.proxy.meter import pack_batch
from fastcore_services.gateway.store import journal
from fastcore_services.gateway.store.database import Database
from fastcore_services.gateway.store.opening import open_database
from fastcore_services.gateway.store.usage import Batch


@contextlib.contextmanager
def opened(location: str) -> Iterator[Database]:
    """Yield the database at a URL or path."""
    database = open_database(SecretStr(location))
    try:
        yield database
    finally:
        database.disconnect()


def add_usage(location: str, day: date, consumers: Iterable[str]) -> None:
    """Append a batch in which each of the consumers has made one request of three units."""
    batch = Batch(day, time.time(), pack_batch((name, 3, 1) for name in consumers))
    with opened(location) as database, database.writing() as session:
        journal.append(session, "usage", batch.encode())
