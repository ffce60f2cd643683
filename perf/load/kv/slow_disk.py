"""Simulates a slow disk for the servers of a benchmark, with slow_disk.c."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from perf.support import cprogram
from perf.support.loadlib import Service


@contextmanager
def slow_down_syncs(services: Iterable[Service], ms: int) -> Iterator[None]:
    """Delay each sync of `services` by `ms`, which may be 0. They must be started within the block."""
    if not ms:
        yield
        return
    with cprogram.built("load/kv/slow_disk", flags=["-shared", "-fPIC"]) as library:
        for service in services:
            service.environ = {**service.environ, "LD_PRELOAD": str(library), "FASTCORE_SYNC_MS": str(ms)}
        yield
