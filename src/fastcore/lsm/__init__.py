"""An ordered key-value store: keys and values are bytes, and what was acknowledged as durable is there after any crash.

    with Store("/var/lib/app/store") as store:
        store.put(b"key", b"value")                         # survives the death of the process
        store.put(b"key", b"value", durability="flushed")   # also survives a power loss
        store.get(b"key")
        for key, value in store.scan(prefix=b"k"):
            ...

The calls are those of plyvel where it has them. Slow disks stop nobody else: in a thread that runs a gevent hub only the
calling greenlet waits, in any other the GIL is released; what is in memory is answered at once. C threads write tables and
merge them. As in LevelDB, a write with the default durability makes one write(2) call in the calling thread.
docs/storage/store.md tells how it works.
"""

from fastcore.lsm._lsm import (
    CacheStats,
    ClosedError,
    ConflictError,
    CorruptionError,
    DiskFullError,
    Entry,
    ExistsError,
    ForkedError,
    FormatError,
    Iterator,
    Keyspace,
    KeyspaceError,
    KeyspaceStats,
    LevelStats,
    LockedError,
    Memtable,
    MemtableFullError,
    MemtableScan,
    MissingError,
    Reader,
    ReadOnlyError,
    Snapshot,
    Store,
    StoreError,
    StoreStats,
    TooLargeError,
    WriteBatch,
    Writer,
    backups,
    purge,
    repair,
    restore,
    verify,
)

__all__ = [
    "CacheStats",
    "ClosedError",
    "ConflictError",
    "CorruptionError",
    "DiskFullError",
    "Entry",
    "ExistsError",
    "ForkedError",
    "FormatError",
    "Iterator",
    "Keyspace",
    "KeyspaceError",
    "KeyspaceStats",
    "LevelStats",
    "LockedError",
    "Memtable",
    "MemtableFullError",
    "MemtableScan",
    "MissingError",
    "ReadOnlyError",
    "Reader",
    "Snapshot",
    "Store",
    "StoreError",
    "StoreStats",
    "TooLargeError",
    "WriteBatch",
    "Writer",
    "backups",
    "purge",
    "repair",
    "restore",
    "verify",
]
