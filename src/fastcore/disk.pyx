"""The storage engine's file system interface, and a simulated disk for crash and fault injection tests.

    disk = SimDisk(seed=7, sync_fail=0.01)
    log = fastcore.wal.Log(disk)
    ...
    disk.crash()              # unsynced data may be lost
    log = fastcore.wal.Log(disk)

File names are relative to the disk's root and at most one directory deep. Methods block the calling thread with the GIL
released and are intended for tests and tools. Logs and stores use their own I/O threads.
"""

import os
from collections import namedtuple

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.errno cimport EINVAL, ENOMEM

cimport cython

cdef extern from "fc/storage/disk_posix.h" nogil:
    void fc_disk_close_descriptors(fc_disk *d)

__all__ = ["Disk", "File", "SimDisk", "SimStats"]

SimStats = namedtuple("SimStats", ["steps", "writes", "written_bytes", "syncs", "dir_syncs", "faults"], module=__name__)
SimStats.__doc__ = """Counters of a simulated disk. All except `steps` count from its creation.

Attributes:
    steps: Operations since the last call to `faults()`.
    faults: Injected errors, excluding those caused by a simulated power loss.
"""

MODES = {"r": FC_FILE_READ, "w": FC_FILE_WRITE, "x": FC_FILE_CREATE}

cdef enum:  # Selects the file system operation that Disk.name_call() performs on a path.
    RENAME, LINK, REMOVE, MAKE_DIR, SYNC_DIR


cdef int64_t check(int64_t result, object name) except -1:
    if result < 0:
        if result == FC_DISK_SHORT:
            raise EOFError(f"{name}: unexpected end of file")
        raise OSError(-result, os.strerror(-result), name)
    return result


cdef bytes encode_name(object name, bint root=False):
    """Validate and encode a file name. Absolute paths and '..' are rejected so that names stay inside the root."""
    if not isinstance(name, str):
        raise TypeError(f"file name must be a str, not {type(name).__name__}")
    if name == "" and root:
        return b""
    parts = name.split("/")
    if len(parts) > 2 or "\0" in name or any(part in ("", ".", "..") for part in parts):
        raise ValueError(f"invalid file name {name!r}: must have the form 'file' or 'directory/file'")
    return os.fsencode(name)


cdef uint64_t checked_uint(object value, str name) except? 0:
    """Validate a non-negative 63-bit integer, such as a size or an offset."""
    if not 0 <= value <= 0x7FFFFFFFFFFFFFFF:
        raise ValueError(f"{name} must be from 0 to 2**63 - 1, not {value}")
    return value


cdef int collect(void *ctx, const char *name) noexcept with gil:
    try:
        (<list>ctx).append(os.fsdecode(name))
    except BaseException:   # Out of memory: stop the listing with -ENOMEM.
        return -ENOMEM
    return 0


cdef class Disk:
    """File access rooted at the directory `path`, which is created if it is missing and `create` is true.

    The constructor and all methods raise OSError or a subclass on I/O errors. Methods raise ValueError after `close()`.
    """

    def __init__(self, path, *, bint create=True):
        if self.d != NULL:
            raise RuntimeError("the disk is already open")
        cdef bytes name = os.fsencode(path)
        cdef const char *text = name
        cdef int error
        if 0 in name:
            raise ValueError("path must not contain NUL bytes")
        with nogil:
            error = fc_disk_open(text, create, &self.d)
        check(error, path)
        self.root = os.fspath(path)

    def __dealloc__(self):
        if self.d != NULL:
            fc_disk_close(self.d)

    cdef fc_disk *handle(self) except NULL:
        if self.d == NULL or self.close_requested:
            raise ValueError("the disk is closed; a Disk object cannot be used after close()")
        return self.d

    cdef void pin(self) noexcept:
        self.pins += 1

    cdef void unpin(self) noexcept:
        self.pins -= 1
        if self.pins == 0 and self.close_requested:
            # Close the file descriptors, but do not free the fc_disk struct yet. An iterator over a `fastcore.lsm`
            # store can outlive the store and still point to the struct.
            fc_disk_close_descriptors(self.d)

    cdef File file(self, bytes name, int mode):
        cdef fc_disk *d = self.handle()
        cdef const char *text = name
        cdef File file = File.__new__(File)
        cdef int error
        file.disk = self
        file.name = os.fsdecode(name)
        self.pin()
        with nogil:
            error = fc_disk_file(d, text, mode, &file.f) if mode >= 0 else fc_disk_lock(d, text, &file.f)
        if error < 0:
            self.unpin()
        check(error, file.name)
        return file

    @property
    def path(self):
        """The root directory, or None for a simulated disk."""
        return self.root

    @property
    def closed(self):
        """Whether the disk is closed."""
        return self.d == NULL or self.close_requested

    def open(self, name, mode="r"):
        """Open a file and return a File.

        Args:
            mode: "r" to read, "w" to read and write an existing file without truncating it, or "x" to create a new
                file.
        """
        if mode not in MODES:
            raise ValueError(f"mode must be one of 'r', 'w', 'x', not {mode!r}")
        return self.file(encode_name(name), MODES[mode])

    def lock(self, name):
        """Lock the file `name` exclusively, creating it if necessary. Closing the returned File releases the lock.

        Raises:
            BlockingIOError: The file is already locked.
        """
        return self.file(encode_name(name), -1)

    def read(self, name):
        """Return the entire contents of a file."""
        with self.open(name) as file:
            return file.read()

    def write(self, name, data):
        """Create or overwrite a file with `data`, without syncing it."""
        try:
            file = self.open(name, "x")
        except FileExistsError:
            file = self.open(name, "w")
        with file:
            file.truncate(0)
            file.write(data)

    def list(self, directory=""):
        """Return the sorted names in a directory, by default the root."""
        cdef fc_disk *d = self.handle()
        cdef bytes name = encode_name(directory, True)
        cdef const char *text = name
        cdef list found = []
        cdef void *ctx = <void *>found
        cdef int error
        self.pin()
        with nogil:
            error = fc_disk_list(d, text, collect, ctx)
        self.unpin()
        check(error, directory)
        found.sort()
        return found

    cdef int name_call(self, int operation, object first, object second) except -1:
        cdef fc_disk *d = self.handle()
        cdef bytes one = encode_name(first, operation == SYNC_DIR), two = b"" if second is None else encode_name(second)
        cdef const char *a = one
        cdef const char *b = two
        cdef int error
        self.pin()
        with nogil:
            if operation == RENAME:
                error = fc_disk_rename(d, a, b)
            elif operation == LINK:
                error = fc_disk_link(d, a, b)
            elif operation == REMOVE:
                error = fc_disk_remove(d, a)
            elif operation == MAKE_DIR:
                error = fc_disk_make_dir(d, a)
            else:
                error = fc_disk_sync_dir(d, a)
        self.unpin()
        return <int>check(error, first)

    def rename(self, old, new):
        """Atomically rename `old` to `new`, replacing any existing file. Call `sync_dir` to make this durable."""
        self.name_call(RENAME, old, new)

    def link(self, old, new):
        """Create `new` as a hard link to `old`."""
        self.name_call(LINK, old, new)

    def remove(self, name):
        """Unlink a file. Its data is freed when the last hard link is removed."""
        self.name_call(REMOVE, name, None)

    def make_dir(self, name):
        """Create a directory unless it exists."""
        self.name_call(MAKE_DIR, name, None)

    def sync_dir(self, directory=""):
        """Make file creations, renames and removals in a directory (by default the root) durable."""
        self.name_call(SYNC_DIR, directory, None)

    def free_bytes(self):
        """Return the available disk space in bytes."""
        return check(fc_disk_free_bytes(self.handle()), self.root)

    def close(self):
        """Close the disk. Files, logs and stores that are already open on it keep working until they are closed."""
        if self.d != NULL and not self.close_requested:
            self.close_requested = True
            self.pin()
            self.unpin()

    def __enter__(self):
        return self

    def __exit__(self, *exc):
        self.close()

    def __repr__(self):
        return f"<fastcore.disk.{type(self).__name__} {'closed' if self.closed else repr(self.root)}>"


# --- Simulated disk ---

cdef uint32_t probability_to_ppm(object value, str name) except? 0:
    if not 0 <= value <= 1:
        raise ValueError(f"{name} must be a probability between 0 and 1, not {value}")
    return <uint32_t>(value * 1000000 + 0.5)


cdef int sim_options(fc_disk_sim_options *o, seed, capacity, crash_at, write_fail, sync_fail, sync_stall) except -1:
    o.seed = checked_uint(seed, "seed")
    o.capacity = 0 if capacity is None else checked_uint(capacity, "capacity")
    o.crash_at = 0 if crash_at is None else checked_uint(crash_at, "crash_at")
    if (capacity is not None and o.capacity == 0) or (crash_at is not None and o.crash_at == 0):
        raise ValueError(
            f"capacity and crash_at must each be None or at least 1; got capacity={capacity}, crash_at={crash_at}"
        )
    o.write_fail_ppm = probability_to_ppm(write_fail, "write_fail")
    o.sync_fail_ppm = probability_to_ppm(sync_fail, "sync_fail")
    if not 0 <= sync_stall <= 3600:
        raise ValueError(f"sync_stall must be from 0 to 3600 seconds, not {sync_stall}")
    o.sync_stall_ms = <uint32_t>(sync_stall * 1000 + 0.5)
    return 0


@cython.final
cdef class SimDisk(Disk):
    """An in-memory disk that simulates power loss and I/O errors deterministically.

    Args:
        seed: Random seed. The same seed and sequence of operations produce the same faults.
        capacity: Total bytes after which writes fail with ENOSPC. None means unlimited.
        crash_at: The number of the operation at which power is lost. All operations then fail with EIO until `crash()`.
        write_fail: Probability, from 0 to 1, that a write fails with EIO.
        sync_fail: Probability that a sync fails with EIO. As on Linux, the affected data stays readable, but no later
            sync writes it and a crash loses it.
        sync_stall: Seconds that each sync takes.
    """

    def __init__(self, seed=0, *, capacity=None, crash_at=None, write_fail=0.0, sync_fail=0.0, sync_stall=0.0):
        if self.d != NULL:
            raise RuntimeError("the disk is already open")
        sim_options(&self.options, seed, capacity, crash_at, write_fail, sync_fail, sync_stall)
        self.d = fc_disk_sim_new(&self.options)
        if self.d == NULL:
            raise MemoryError

    cdef uint64_t stream(self) noexcept:
        self.streams += 1
        return (self.options.seed << 20) + self.streams

    def faults(self, seed=None, *, capacity=None, crash_at=None, write_fail=0.0, sync_fail=0.0, sync_stall=0.0):
        """Replace all fault settings and reset the operation count used by `crash_at`.

        The arguments are those of SimDisk. Omitted faults are disabled, and `seed=None` keeps the current seed.
        """
        cdef fc_disk_sim_options options
        sim_options(&options, self.options.seed if seed is None else seed, capacity, crash_at, write_fail, sync_fail,
                    sync_stall)
        self.options.seed = options.seed
        fc_disk_sim_set(self.handle(), &options)

    def crash(self):
        """Simulate a power loss and restart. Any unsynced data may be lost, and open files then fail with EIO."""
        check(fc_disk_sim_crash(self.handle()), None)

    @property
    def power_off(self):
        """Whether the simulated disk is off because of the power loss that the `crash_at` option scheduled.

        The disk stays off until `crash()` is called, which simulates the restart.
        """
        return fc_disk_sim_off(self.handle())

    def flip(self, name, bit):
        """Simulate corruption by inverting bit number `bit` of the file `name`. The change survives `crash()`.

        Raises ValueError if the bit is beyond the end of the file.
        """
        cdef int error = fc_disk_sim_flip(self.handle(), encode_name(name), checked_uint(bit, "bit"))
        if error == -EINVAL:
            raise ValueError(f"cannot flip bit {bit}: it is beyond the end of the file {name!r}")
        check(error, name)

    def stats(self):
        """Return the disk's operation and fault counters as SimStats."""
        cdef fc_disk_sim_stats s
        fc_disk_sim_get_stats(self.handle(), &s)
        return SimStats(s.steps, s.writes, s.written_bytes, s.syncs, s.dir_syncs, s.faults)

    def __repr__(self):
        return f"<fastcore.disk.SimDisk {'closed' if self.closed else f'seed {self.options.seed}'}>"


# --- files -----------------------------------------------------------------------------------------------------------

@cython.final
@cython.no_gc_clear   # __dealloc__ calls self.disk.unpin(), so the garbage collector must not clear self.disk first.
cdef class File:
    """An open file, returned by `Disk.open` and `Disk.lock`. Reads and writes take explicit offsets, like pread(2)."""

    def __init__(self, *args, **kwargs):
        raise TypeError("File cannot be instantiated directly; use Disk.open or Disk.lock")

    def __dealloc__(self):
        if self.f != NULL:
            fc_file_close(self.f)
            self.disk.unpin()

    # If one thread calls close() during another thread's I/O, closing is deferred until that I/O finishes.

    cdef fc_file *enter(self) except NULL:
        if self.f == NULL or self.close_requested:
            raise ValueError("the file is closed")
        self.busy += 1
        return self.f

    cdef void leave(self) noexcept:
        self.busy -= 1
        if self.busy == 0 and self.close_requested and self.f != NULL:
            fc_file_close(self.f)
            self.f = NULL
            self.disk.unpin()

    @property
    def closed(self):
        """Whether the file is closed."""
        return self.f == NULL or self.close_requested

    def read(self, size=None, offset=0):
        """Read up to `size` bytes at `offset`. If `size` is None, read to the end of the file."""
        cdef uint64_t at = checked_uint(offset, "offset"), want
        cdef fc_file *f = self.enter()
        cdef int64_t file_size
        cdef bytes data
        cdef char *p
        cdef int error = 0
        try:
            file_size = check(fc_file_size(f), self.name)
            want = max(file_size - <int64_t>at, 0)
            if size is not None:
                want = min(want, checked_uint(size, "size"))
            data = PyBytes_FromStringAndSize(NULL, want)
            p = data
            with nogil:
                error = fc_file_read(f, p, want, at)
        finally:
            self.leave()
        check(error, self.name)
        return data

    def write(self, data, offset=0):
        """Write all of `data` at `offset`. After an error, the contents of that range are undefined."""
        cdef uint64_t at = checked_uint(offset, "offset")
        cdef Py_buffer view
        cdef int error
        cdef fc_file *f
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            f = self.enter()
            with nogil:
                error = fc_file_write(f, view.buf, view.len, at)
            self.leave()
        finally:
            PyBuffer_Release(&view)
        check(error, self.name)

    def allocate(self, size):
        """Extend the file to at least `size` bytes by writing and syncing zeros."""
        cdef uint64_t n = checked_uint(size, "size")
        cdef fc_file *f = self.enter()
        cdef int error
        with nogil:
            error = fc_file_allocate(f, n)
        self.leave()
        check(error, self.name)

    def truncate(self, size):
        """Set the file's length to `size` bytes."""
        cdef uint64_t n = checked_uint(size, "size")
        cdef fc_file *f = self.enter()
        cdef int error
        with nogil:
            error = fc_file_truncate(f, n)
        self.leave()
        check(error, self.name)

    def sync(self):
        """Flush written data to disk with fdatasync.

        Do not retry after an error. The kernel may have discarded the data, so a second call can succeed without
        writing it.
        """
        cdef fc_file *f = self.enter()
        cdef int error
        with nogil:
            error = fc_file_sync(f)
        self.leave()
        check(error, self.name)

    def size(self):
        """Return the file's length in bytes."""
        cdef int64_t result = fc_file_size(self.enter())
        self.leave()
        return check(result, self.name)

    def close(self):
        """Close the file and release its lock, if any."""
        if self.f != NULL and not self.close_requested:
            self.close_requested = True
            self.busy += 1
            self.leave()

    def __enter__(self):
        return self

    def __exit__(self, *exc):
        self.close()

    def __repr__(self):
        return f"<fastcore.disk.File {self.name!r}{' closed' if self.closed else ''}>"
