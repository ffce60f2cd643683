# Store exceptions and their mapping from C error codes.

class StoreError(OSError):
    """Base class of store errors. `filename` is the path involved, usually the store's directory."""


class CorruptionError(StoreError):
    """Stored data is corrupt. `file` and `offset` locate the corruption, and `reason` describes it."""

    file = None
    offset = None
    reason = None


class ReadOnlyError(StoreError):
    """The store rejects writes because an earlier write or sync failed. Reads still work.

    Close the store, fix the disk and reopen it. No durable write is lost.
    """


class DiskFullError(StoreError):
    """The disk is full. Deletions can use reserved space, and other writes succeed again once space is freed."""


class LockedError(StoreError):
    """The store is already open in this or another process."""


class FormatError(StoreError):
    """The directory does not contain a fastcore store, or a later version of fastcore wrote it."""


class MissingError(StoreError):
    """The store or backup does not exist."""


class ExistsError(StoreError):
    """The store, checkpoint or restore target already exists."""


class ConflictError(StoreError):
    """A `WriteBatch.expect` condition failed, so nothing was written. `key` is the conflicting key."""

    key = None


class TooLargeError(StoreError, ValueError):
    """A key, a value or a batch is larger than allowed."""


class KeyspaceError(StoreError, LookupError):
    """There is no such keyspace."""


class ClosedError(StoreError, ValueError, RuntimeError):
    """The store, snapshot or iterator is closed."""


class IteratorInvalidError(StoreError):
    """A RawIterator was read or moved while it was not positioned on an entry."""


class ForkedError(StoreError, RuntimeError):
    """The store was used in a forked child. Only the process that opened it may use it."""


REPAIR_ADVICE = "run `fastcore store repair` on this directory to recover the rest, or restore a backup"
FORMAT_ADVICE = "use the version of fastcore that wrote it, or another directory"

cdef dict ERROR_TYPES = {
    FC_STORE_ECORRUPT: (CorruptionError, errno.EBADMSG, REPAIR_ADVICE),
    FC_STORE_EFORMAT: (FormatError, errno.EBADMSG, FORMAT_ADVICE),
    FC_STORE_ELOCKED: (LockedError, errno.EBUSY, "close it in the process that has it open"),
    FC_STORE_ECLOSED: (ClosedError, errno.EBADF, "open it again"),
    FC_STORE_EBUSY: (StoreError, errno.EAGAIN, "try again"),
    FC_STORE_ECONFLICT: (ConflictError, errno.ECANCELED, "read the key again and retry"),
    FC_STORE_ESIZE: (TooLargeError, errno.EMSGSIZE, "split it into smaller writes"),
    FC_STORE_ENOKEYSPACE: (KeyspaceError, errno.ENOENT, "it was dropped, or keyspace() was called with create=False"),
    FC_STORE_EMISSING: (MissingError, errno.ENOENT, "open it with create_if_missing=True to make one"),
    FC_STORE_EEXISTS: (ExistsError, errno.EEXIST, "choose another name, or open it with error_if_exists=False"),
    -errno.ENOSPC: (DiskFullError, errno.ENOSPC, "free some disk space and try again"),
}


cdef object pickle_error(object handle):
    return TypeError(f"cannot pickle a {type(handle).__name__}, because it belongs to a store that is open in this "
                     "process; pass the store's path or the data instead")


cdef object damage_error(const fc_damage *damage, object display_path):
    """Return a CorruptionError that says where the damage is, and how to recover."""
    file = os.fsdecode(damage.name)
    reason = damage.what.decode() if damage.what != NULL else "integrity check failed"
    position = f"{file}, offset {damage.offset}" if damage.offset else file
    exc = CorruptionError(errno.EBADMSG, f"the store is damaged: {reason} ({position}); {REPAIR_ADVICE}", display_path)
    exc.file = file
    exc.offset = damage.offset
    exc.reason = reason
    return exc


cdef object error_of(int error, str display_path):
    """Return the exception for a C error code. `Core.exception` handles corruption details and read-only mode."""
    if error == -errno.ENOMEM:
        return MemoryError()
    kind, number, advice = ERROR_TYPES.get(error, (StoreError, -error, None))
    text = fc_store_strerror(error).decode()
    return kind(number, text if advice is None else f"{text}; {advice}", display_path)
