"""Files with the usage of gateways that have stopped while their store was away.

A file has a gateway's batches under their sequence numbers, which the store accepts only once. So it is harmless if the
store already has some of them, or if two gateways that share the state directory send the same file.
"""

import json
import logging
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Annotated

import msgspec

from fastcore._internal import durable
from fastcore_services.common.runtime.gitignore import make_ignored_directory
from fastcore_services.gateway.state_directory import state_directory
from fastcore_services.gateway.store import usage
from fastcore_services.gateway.store.maintenance import WRITER_SECONDS
from fastcore_services.gateway.store.usage import Batch

log = logging.getLogger("fastcore.gateway")

DAY_SECONDS = 86_400
CONSUMERS_PER_LINE = 100


class SavedUsage(msgspec.Struct, frozen=True):
    """The batches of `writer`, as sequence numbers and payloads, in order."""

    writer: str
    batches: Annotated[list[tuple[int, bytes]], msgspec.Meta(min_length=1)]

    def batches_after(self, last: int) -> list[tuple[int, bytes]]:
        return [(sequence, payload) for sequence, payload in self.batches if sequence > last]


def save(store_identity: int, saved: SavedUsage) -> Path:
    """Write the file of `saved.writer` durably, and return its path. Raises OSError."""
    directory = state_directory()
    make_ignored_directory(directory)
    path = directory / f"usage-{store_identity}-{saved.writer}"
    durable.write(path, msgspec.msgpack.encode(saved))
    return path


def find(store_identity: int) -> Iterator[tuple[Path, SavedUsage]]:
    """Yield the files that were saved for this store. One that cannot be used is logged and kept."""
    for path in state_directory().glob(f"usage-{store_identity}-*"):
        try:
            saved = msgspec.msgpack.decode(path.read_bytes(), type=SavedUsage)
            oldest = Batch.decode(saved.batches[0][1])
        except FileNotFoundError:  # Another gateway has sent it.
            continue
        except (OSError, msgspec.DecodeError) as error:
            log.error("store: cannot read the saved usage in %s: %s", path, error)
            continue
        if time.time() - oldest.taken > WRITER_SECONDS:  # The store may have forgotten which batches it has.
            days = WRITER_SECONDS // DAY_SECONDS
            log.error("store: the usage in %s is not sent, because after %d days it might be counted twice", path, days)
            continue
        yield path, saved


def remove(path: Path) -> None:
    """Delete a file whose batches the store has."""
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        log.warning("store: cannot delete %s, whose usage has been sent: %s", path, error.strerror)


def write_to_log(payloads: Iterable[bytes]) -> None:
    """Log each consumer's units in batches that can be neither sent nor saved, so that they can still be billed."""
    batches = (Batch.decode(payload) for payload in payloads)
    for day, totals in usage.sum_by_day(batches, lambda: None).items():
        counts = [(consumer, units) for consumer, units, *_ in totals if units]
        for start in range(0, len(counts), CONSUMERS_PER_LINE):
            units_by_consumer = dict(counts[start : start + CONSUMERS_PER_LINE])
            log.error("store: unsent units of %s: %s", day, json.dumps(units_by_consumer))
