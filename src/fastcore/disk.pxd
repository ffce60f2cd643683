# Declarations that let other Cython modules use a Disk. `disk.handle()` returns the pointer that the C functions of
# fc/storage/disk.h take. Call `disk.pin()` before using the pointer and `disk.unpin()` afterwards. In between, a call
# to `disk.close()` is deferred, so the pointer stays valid.
from libc.stdint cimport int64_t, uint32_t, uint64_t


cdef extern from "fc/storage/disk.h" nogil:
    enum:
        FC_DISK_SHORT
        FC_FILE_READ
        FC_FILE_WRITE
        FC_FILE_CREATE
    ctypedef struct fc_disk:
        pass
    ctypedef struct fc_file:
        pass
    int fc_disk_open(const char *path, bint create, fc_disk **out)
    void fc_disk_close(fc_disk *d)
    int fc_disk_file(fc_disk *d, const char *name, int mode, fc_file **out)
    int fc_disk_remove(fc_disk *d, const char *name)
    int fc_disk_list(fc_disk *d, const char *dir, int (*fn)(void *ctx, const char *name) noexcept, void *ctx)
    int fc_disk_sync_dir(fc_disk *d, const char *dir)
    int fc_disk_lock(fc_disk *d, const char *name, fc_file **out)
    int fc_file_read(fc_file *f, void *buf, size_t n, uint64_t offset)
    int fc_file_write(fc_file *f, const void *buf, size_t n, uint64_t offset)
    int fc_file_truncate(fc_file *f, uint64_t size)
    int fc_file_sync(fc_file *f)
    int64_t fc_file_size(fc_file *f)
    void fc_file_close(fc_file *f)


cdef extern from "fc/storage/disk_sim.h" nogil:
    ctypedef struct fc_disk_sim_options:
        uint64_t seed
        uint64_t capacity
        uint64_t crash_at
        uint32_t write_fail_ppm
        uint32_t sync_fail_ppm
        uint32_t sync_stall_ms
    ctypedef struct fc_disk_sim_stats:
        uint64_t steps, writes, written_bytes, syncs, dir_syncs, faults
    fc_disk *fc_disk_sim_new(const fc_disk_sim_options *options)
    void fc_disk_sim_set(fc_disk *d, const fc_disk_sim_options *options)
    int fc_disk_sim_crash(fc_disk *d)
    bint fc_disk_sim_off(const fc_disk *d)
    int fc_disk_sim_flip(fc_disk *d, const char *name, uint64_t bit)
    void fc_disk_sim_get_stats(fc_disk *d, fc_disk_sim_stats *out)


ctypedef int (*NameCall)(fc_disk *d, const char *name) noexcept nogil


cdef class Disk:
    cdef fc_disk *d
    cdef uint32_t pins
    cdef bint close_requested
    cdef object root

    cdef fc_disk *handle(self) except NULL   # Return the C disk. Raises ValueError if it is closed.
    cdef void pin(self) noexcept
    cdef void unpin(self) noexcept
    # Open the file `name`. `mode` is an FC_FILE_* constant, or -1 to open the file with an exclusive lock.
    cdef File file(self, bytes name, int mode)
    cdef int name_call(self, NameCall call, bytes name) except -1


cdef class SimDisk(Disk):
    cdef fc_disk_sim_options options
    cdef uint64_t streams

    cdef uint64_t stream(self) noexcept      # Return the next of a reproducible sequence of random seeds.


cdef class File:
    cdef Disk disk
    cdef fc_file *f
    cdef readonly str name
