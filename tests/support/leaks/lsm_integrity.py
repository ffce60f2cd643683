"""Leak checks for verify and repair, on intact and damaged stores and when aborted."""

from contextlib import suppress

from fastcore.disk import SimDisk
from fastcore.lsm import LockedError, MissingError, Store
from fastcore.lsm.integrity import repair, verify
from tests.support.leaks.registry import operation

SMALL = {"segment_bytes": 4096, "memtable_bytes": 65536, "table_bytes": 16384, "block_bytes": 512, "cache_bytes": 65536}


def fill(disk: SimDisk) -> Store:
    store = Store(disk, **SMALL)
    for i in range(60):
        store.put(b"key%02d" % i, b"v" * 100)
    store.flush()
    store.put(b"in the log", b"")
    return store


INTACT = SimDisk(1)
EMPTY = SimDisk(2)
fill(INTACT).close()
LIVE = fill(SimDisk(3))


@operation("verify", weight=60)
def verify_intact() -> None:
    assert verify(INTACT).ok and LIVE.verify().ok and not repair(INTACT).changed
    with suppress(MissingError):
        verify(EMPTY)


@operation("damage, repair", weight=400)
def repair_damaged() -> None:
    with SimDisk(4) as disk:
        fill(disk).close()
        for name in disk.list():
            if name.endswith(".tbl") or name.startswith("MANIFEST"):
                disk.flip(name, 1300)
        assert not verify(disk).ok
        assert repair(disk).changed and verify(disk).ok


@operation("aborted verify and repair", weight=40)
def aborted() -> None:
    def stop(done: int, total: int) -> None:
        raise KeyError

    for function in (verify, repair):
        with suppress(KeyError):
            function(INTACT, progress=stop)
    with Store(INTACT, **SMALL), suppress(LockedError):
        verify(INTACT)
