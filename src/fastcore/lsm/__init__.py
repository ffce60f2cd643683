"""An embedded, ordered key-value store built on a log-structured merge (LSM) tree. Keys and values are bytes.

    with Store("/var/lib/app/store") as store:
        store.put(b"key", b"value")                         # survives a process crash
        store.put(b"key", b"value", durability="flushed")   # also survives a power loss
        store.get(b"key")
        for key, value in store.scan(prefix=b"k"):
            ...

The API follows plyvel where possible. Under gevent, disk reads and syncs block only the calling greenlet; otherwise
they release the GIL. Background C threads flush and compact tables. As in LevelDB, a write with the default durability
makes one write(2) call in the calling thread. See docs/storage/store.md for the design.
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
    IteratorInvalidError,
    Keyspace,
    KeyspaceError,
    KeyspaceStats,
    LevelStats,
    LockedError,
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
from fastcore.lsm.memtable import Memtable, MemtableFullError, MemtableScan
from fastcore.lsm.plyvel_api import RawIterator, destroy_db, repair_db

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
    "IteratorInvalidError",
    "Keyspace",
    "KeyspaceError",
    "KeyspaceStats",
    "LevelStats",
    "LockedError",
    "Memtable",
    "MemtableFullError",
    "MemtableScan",
    "MissingError",
    "RawIterator",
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
    "destroy_db",
    "purge",
    "repair",
    "repair_db",
    "restore",
    "verify",
]
