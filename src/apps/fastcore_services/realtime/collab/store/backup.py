"""Copies the local document store while workers keep writing to it."""

import contextlib
import sqlite3
from collections.abc import Callable
from pathlib import Path

from fastcore._internal import durable
from fastcore_services.realtime.collab.store.database import BUSY_SECONDS, FILE, check_directory

STEP_PAGES = 1024


def copy(source: Path, target: Path, progress: Callable[[int, int], None]) -> None:
    """Write a snapshot of the store in the directory `source` to a new one, `target`. Raises OSError or sqlite3.Error.

    `progress` receives the number of bytes copied and their total.
    """
    check_directory(source)
    durable.make_directory(target)
    durable.create(target / FILE, b"")  # SQLite would let other users read it.
    uri = f"{(source / FILE).absolute().as_uri()}?mode=rw"  # This mode does not create a missing file.
    with (
        contextlib.closing(sqlite3.connect(uri, uri=True, timeout=BUSY_SECONDS, isolation_level=None)) as reader,
        contextlib.closing(sqlite3.connect(target / FILE)) as writer,
    ):
        # All steps read one snapshot. Without a transaction, each write of a worker would restart the copy.
        reader.execute("BEGIN")
        reader.execute("SELECT count(*) FROM sqlite_schema").fetchall()
        (page_bytes,) = reader.execute("PRAGMA page_size").fetchone()

        def report(status: int, remaining: int, pages: int) -> None:
            progress((pages - remaining) * page_bytes, pages * page_bytes)

        reader.backup(writer, pages=STEP_PAGES, progress=report)
        (verdict,) = writer.execute("PRAGMA quick_check(1)").fetchone()
        if verdict != "ok":
            raise sqlite3.DatabaseError(f"{source / FILE} is damaged: {verdict}")
    durable.sync(target / FILE)
