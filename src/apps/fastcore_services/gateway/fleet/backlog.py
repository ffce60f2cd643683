"""Numbered batches of usage on their way to the store, and the files that keep them while a gateway is stopped.

The store accepts each number of a writer only once. So it is harmless if it already has some batches of a backlog, or
if two gateways that share the state directory send the same file.
"""

import json
import logging
import secrets
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from fastcore._internal import durable
from fastcore_services.common.runtime.gitignore import make_ignored_directory
from fastcore_services.gateway.state_directory import state_directory
from fastcore_services.gateway.store import usage
from fastcore_services.gateway.store.database import Database, chunks
from fastcore_services.gateway.store.maintenance import WRITER_SECONDS
from fastcore_services.gateway.store.usage import Batch

log = logging.getLogger("fastcore.gateway")

DAY_SECONDS = 86_400
CONSUMERS_PER_LINE = 100

NumberedBatches = list[tuple[int, bytes]]
"""Sequence numbers and encoded batches, in ascending order."""


class Backlog(msgspec.Struct, frozen=True):
    """The batches of `writer`. The store has acknowledged those up to the number `last_sent`."""

    writer: str
    last_sent: int
    batches: NumberedBatches

    def batches_after(self, last: int) -> NumberedBatches:
        return [(sequence, payload) for sequence, payload in self.batches if sequence > last]


def append_batches(database: Database, writer: str, batches_after: Callable[[int], NumberedBatches]) -> int:
    """Append the batches of `writer` that the store lacks, and return its last number. Raises StoreUnavailableError."""
    with database.writing() as session:
        last_received = usage.lock_writer(session, writer)
        batches = batches_after(last_received)
        for sequence, payload in batches:
            usage.append(session, writer, sequence, payload)
    if batches and last_received and batches[0][0] > last_received + 1:
        log.error(
            "store: the database has lost %d batches of this gateway's usage, which are too old to be sent again",
            batches[0][0] - last_received - 1,
        )
    return batches[-1][0] if batches else last_received


def save_file(store_identity: int, backlogs: list[Backlog]) -> Path:
    """Write a new file durably, and return its path. Raises OSError."""
    directory = state_directory()
    make_ignored_directory(directory)
    path = directory / f"usage-{store_identity}-{secrets.token_hex(8)}"
    durable.write(path, msgspec.msgpack.encode(backlogs))
    return path


def find_files(store_identity: int, unusable: set[Path]) -> Iterator[tuple[Path, list[Backlog]]]:
    """Yield the files that were saved for this store.

    One that cannot be used is logged, kept, and added to `unusable`, whose files are skipped. A directory that cannot
    be listed is added too, so that it is logged only once.
    """
    directory = state_directory()
    try:
        paths = {path for path in directory.iterdir() if path.name.startswith(f"usage-{store_identity}-")}
    except FileNotFoundError:
        return
    except OSError as error:  # A gateway whose store is elsewhere must work without this directory.
        if directory not in unusable:
            log.warning("store: cannot look for saved usage in %s: %s", directory, error.strerror)
            unusable.add(directory)
        return

    for path in sorted(paths - unusable):
        try:
            backlogs = msgspec.msgpack.decode(path.read_bytes(), type=list[Backlog])
            times = [Batch.decode(payload).taken for backlog in backlogs for _, payload in backlog.batches]
        except FileNotFoundError:  # Another gateway has sent it.
            continue
        except (OSError, msgspec.DecodeError) as error:
            log.error("store: cannot read the saved usage in %s: %s", path, error)
            unusable.add(path)
            continue
        # The store forgets a writer after this time, and with it which batches it has.
        if any(time.time() - taken > WRITER_SECONDS for taken in times):
            days = WRITER_SECONDS // DAY_SECONDS
            log.error("store: the usage in %s is not sent, because after %d days it might be counted twice", path, days)
            unusable.add(path)
            continue
        yield path, backlogs


def remove_file(path: Path) -> None:
    """Delete a file whose batches the store has."""
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        log.warning("store: cannot delete %s, whose usage has been sent: %s", path, error.strerror)


def log_units(backlog: Backlog) -> None:
    """Log each consumer's units in the unsent batches. Several workers may log one batch, so each line names it."""
    for sequence, payload in backlog.batches_after(backlog.last_sent):
        batch = Batch.decode(payload)
        totals = usage.sum_by_day([batch], lambda: None)[batch.day]
        counts = ((consumer, units) for consumer, units, *_ in totals if units)
        for chunk in chunks(counts, CONSUMERS_PER_LINE):
            units_by_consumer = json.dumps(dict(chunk))
            log.error("store: units of %s in batch %s:%d: %s", batch.day, backlog.writer, sequence, units_by_consumer)
