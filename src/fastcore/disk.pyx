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

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.errno cimport EINVAL, ENOMEM
from libc.string cimport memset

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
    if name == "" and root:  # With `root`, the empty name stands for the root directory.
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
    """Disk(path, *, create=True)\n--\n
    File access rooted at the directory `path`, which is created if it is missing and `create` is true.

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
        """Open the file `name` in an FC_FILE_* mode, or lock it if `mode` is negative. The File pins this disk."""
        cdef fc_disk *disk = self.handle()
        cdef const char *c_name = name
        cdef File file = File.__new__(File)
        cdef int error
        file.disk = self
        file.name = os.fsdecode(name)
        self.pin()
        with nogil:
            error = fc_disk_file(disk, c_name, mode, &file.f) if mode >= 0 else fc_disk_lock(disk, c_name, &file.f)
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

    def lock(self, name):
        """Lock the file `name` exclusively, creating it if necessary. Closing the returned File releases the lock.

        Raises:
            BlockingIOError: The file is already locked.
        """
        return self.file(encode_name(name), -1)

    def read(self, name):
        """Return the entire contents of a file."""
        cdef File file = self.file(encode_name(name), FC_FILE_READ)
        cdef size_t size = check(fc_file_size(file.f), name)
        cdef bytes data = PyBytes_FromStringAndSize(NULL, size)
        cdef char *buffer = data
        with nogil:
            error = fc_file_read(file.f, buffer, size, 0)
        file.close()
        check(error, name)
        return data

    def write(self, name, data, *, bint sync=False):
        """Create or overwrite a file with `data`. With `sync`, flush it to disk; a new file also needs `sync_dir`."""
        cdef bytes content = bytes(memoryview(data))
        cdef const char *buffer = content
        cdef size_t size = len(content)
        cdef File file
        try:
            file = self.file(encode_name(name), FC_FILE_CREATE)
        except FileExistsError:
            file = self.file(encode_name(name), FC_FILE_WRITE)
        with nogil:
            error = fc_file_truncate(file.f, 0)
            if not error:
                error = fc_file_write(file.f, buffer, size, 0)
            if sync and not error:
                error = fc_file_sync(file.f)
        file.close()
        check(error, name)

    def list(self, directory=""):
        """Return the sorted names in a directory, by default the root."""
        cdef fc_disk *disk = self.handle()
        cdef bytes name = encode_name(directory, root=True)
        cdef const char *c_name = name
        cdef list names = []
        cdef void *ctx = <void *>names
        cdef int error
        self.pin()
        with nogil:
            error = fc_disk_list(disk, c_name, collect, ctx)
        self.unpin()
        check(error, directory)
        names.sort()
        return names

    cdef int name_call(self, NameCall call, bytes name) except -1:
        cdef fc_disk *disk = self.handle()
        cdef const char *text = name
        self.pin()
        with nogil:
            error = call(disk, text)
        self.unpin()
        return <int>check(error, os.fsdecode(name))

    def remove(self, name):
        """Unlink a file. Its data is freed when the last hard link is removed."""
        self.name_call(fc_disk_remove, encode_name(name))

    def sync_dir(self, directory=""):
        """Make file creations, renames and removals in a directory (by default the root) durable."""
        self.name_call(fc_disk_sync_dir, encode_name(directory, root=True))

    def close(self):
        """Close the disk. Files, logs and stores that are already open on it keep working until they are closed."""
        if self.d != NULL and not self.close_requested:
            self.close_requested = True
            # `unpin` closes the descriptors if nothing else uses the disk.
            self.pin()
            self.unpin()

    def __enter__(self):
        return self

    def __exit__(self, *exc):
        self.close()

    def __repr__(self):
        state = "closed" if self.closed else repr(self.root)
        return f"<fastcore.disk.{type(self).__name__} {state}>"


# --- Simulated disk ---

cdef uint32_t probability_to_ppm(object value, str name) except? 0:
    if not 0 <= value <= 1:
        raise ValueError(f"{name} must be a probability between 0 and 1, not {value}")
    return <uint32_t>(value * 1000000 + 0.5)


cdef int sim_options(fc_disk_sim_options *options, seed, capacity, crash_at, write_fail, sync_fail,
                     sync_stall) except -1:
    """Validate the arguments of SimDisk and store them in `options`, where 0 disables a fault."""
    memset(options, 0, sizeof(options[0]))  # This disables the faults that only the C tests use.
    options.seed = checked_uint(seed, "seed")
    options.capacity = 0 if capacity is None else checked_uint(capacity, "capacity")
    options.crash_at = 0 if crash_at is None else checked_uint(crash_at, "crash_at")
    if (capacity is not None and options.capacity == 0) or (crash_at is not None and options.crash_at == 0):
        raise ValueError(
            f"capacity and crash_at must each be None or at least 1; got capacity={capacity}, crash_at={crash_at}"
        )
    options.write_fail_ppm = probability_to_ppm(write_fail, "write_fail")
    options.sync_fail_ppm = probability_to_ppm(sync_fail, "sync_fail")
    if not 0 <= sync_stall <= 3600:
        raise ValueError(f"sync_stall must be from 0 to 3600 seconds, not {sync_stall}")
    options.sync_stall_ms = <uint32_t>(sync_stall * 1000 + 0.5)
    return 0


@cython.final
cdef class SimDisk(Disk):
    """SimDisk(seed=0, *, capacity=None, crash_at=None, write_fail=0.0, sync_fail=0.0, sync_stall=0.0)\n--\n
    An in-memory disk that simulates power loss and I/O errors deterministically.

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
        cdef fc_disk_sim_stats stats
        fc_disk_sim_get_stats(self.handle(), &stats)
        return SimStats(stats.steps, stats.writes, stats.written_bytes, stats.syncs, stats.dir_syncs, stats.faults)

    def __repr__(self):
        return f"<fastcore.disk.SimDisk {'closed' if self.closed else f'seed {self.options.seed}'}>"


# --- files -----------------------------------------------------------------------------------------------------------

@cython.final
@cython.no_gc_clear   # __dealloc__ calls self.disk.unpin(), so the garbage collector must not clear self.disk first.
cdef class File:
    """File()\n--\n
    An open file, returned by `Disk.lock`.
    """

    def __init__(self, *args, **kwargs):
        raise TypeError("File cannot be instantiated directly; use Disk.lock")

    def __dealloc__(self):
        if self.f != NULL:
            fc_file_close(self.f)
            self.disk.unpin()

    def close(self):
        """Close the file and release its lock."""
        if self.f != NULL:
            fc_file_close(self.f)
            self.f = NULL
            self.disk.unpin()

    def __enter__(self):
        return self

    def __exit__(self, *exc):
        self.close()

    def __repr__(self):
        return f"<fastcore.disk.File {self.name!r}{' closed' if self.f == NULL else ''}>"
