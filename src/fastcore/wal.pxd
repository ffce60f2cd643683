# Declarations that let other Cython modules use the write-ahead log:
#
#     log.put(slice, type, urgent, &position)     # append a record from C memory
#     log.wait_for(position, None)                # wait, with no timeout, until the record is on disk
#
# Under gevent, `wait_for` blocks only the calling greenlet. Otherwise, it blocks the thread.
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

from fastcore.disk cimport Disk, fc_disk
from fastcore._internal.cbase cimport fc_slice


cdef extern from "fc/base/hist.h" nogil:
    ctypedef struct fc_hist_layout:
        pass
    enum:
        FC_HIST_FIRST
    uint64_t fc_hist_floor(fc_hist_layout l, uint32_t i)


cdef extern from "fc/storage/wal.h" nogil:
    const fc_hist_layout FC_WAL_SYNC_US
    enum:
        FC_WAL_SYNC_CELLS
    ctypedef struct fc_wal:
        pass
    ctypedef uint64_t fc_wal_pos
    enum:
        FC_WAL_ECORRUPT
        FC_WAL_EFULL
        FC_WAL_ELARGE
        FC_WAL_ECLOSED
        FC_WAL_EFORMAT
        FC_WAL_ETRUNCATED
        FC_WAL_ELOCKED
    ctypedef struct fc_wal_options:
        uint64_t segment_bytes
        uint32_t record_bytes_max
        uint32_t buffer_bytes_max
        bint ballast
        bint threaded
        uint64_t salt_seed
    const fc_wal_options FC_WAL_OPTIONS
    ctypedef struct fc_wal_report:
        fc_wal_pos first, end
        uint64_t records, torn_bytes, torn_offset, corrupt_offset
        char torn_name[24]
        char corrupt_name[24]
        const char *corrupt_what
        bint full
        uint64_t appends, bytes, batches, syncs, sync_ns_total, sync_ns_max
        uint64_t *sync_us
        int error
    ctypedef struct fc_wal_watch:
        int event_fd
        fc_wal_pos wanted
    const fc_wal_pos FC_WAL_NOTHING
    ctypedef struct fc_wal_reader:
        pass
    ctypedef struct fc_wal_record:
        fc_wal_pos pos
        uint8_t type
        fc_slice payload
    int fc_wal_open(fc_disk *disk, const fc_wal_options *options, fc_wal **out)
    int fc_wal_stop(fc_wal *w)
    int fc_wal_close(fc_wal *w)
    int fc_wal_append(fc_wal *w, uint8_t type, const fc_slice *pieces, size_t n, bint urgent, fc_wal_pos *pos)
    int fc_wal_write(fc_wal *w, fc_wal_pos pos, bint wait)
    fc_wal_pos fc_wal_durable(const fc_wal *w)
    fc_wal_pos fc_wal_end(fc_wal *w)
    void fc_wal_hold(fc_wal *w)
    void fc_wal_release(fc_wal *w)
    int fc_wal_error(fc_wal *w)
    int fc_wal_wait_for(fc_wal *w, fc_wal_pos pos, uint64_t timeout_ns)
    void fc_wal_watch_add(fc_wal *w, fc_wal_watch *watch)
    void fc_wal_watch_remove(fc_wal *w, fc_wal_watch *watch)
    bint fc_wal_watch_for(fc_wal *w, fc_wal_watch *watch, fc_wal_pos pos)
    int fc_wal_state(fc_wal *w, fc_wal_pos pos)
    void fc_wal_truncate_before(fc_wal *w, fc_wal_pos pos)
    int fc_wal_shrink(fc_wal *w, fc_wal_pos *pos)
    int fc_wal_reader_open(fc_wal *w, fc_wal_pos pos, fc_wal_reader **out)
    int fc_wal_reader_next(fc_wal_reader *r, fc_wal_record *out)
    void fc_wal_reader_close(fc_wal_reader *r)
    int fc_wal_step(fc_wal *w)
    void fc_wal_get_report(fc_wal *w, fc_wal_report *out)
    const char *fc_wal_strerror(int error)


# The gevent hub of this thread, or None.
cdef object current_hub()
# Call the blocking `function` and return its result. If `threaded` is true and this thread uses gevent, the call runs
# in gevent's thread pool. `function` should return an error code instead of raising, because gevent prints exceptions
# raised in the pool.
cdef object run_blocking(bint threaded, object function)


# Return a LogReport with the positions, recovery results and I/O statistics of the write-ahead log `w`.
cdef object report_of(fc_wal *w)
# Log a warning if opening the write-ahead log discarded incomplete records that a crash left at its end.
cdef object warn_if_torn_tail(fc_wal *w, str display_path)

# A counter that is incremented in the child process after each fork. An object saves the value when it is created; a
# different value later means that the object was inherited from a parent process.
cdef uint32_t generation


# Owns the C write-ahead log (fc_wal), and keeps it alive while a Log, an iterator or a waiting greenlet uses it.
cdef class Core:
    cdef fc_wal *w
    cdef Disk disk
    # The process's fork count when the log was opened. If the current count differs, this is a forked child, which must
    # not use the log.
    cdef uint32_t generation
    cdef bint threaded, closed
    cdef str display_path
    # The cached exception that `Log.error` returns after the log has failed permanently, or None.
    cdef object failure
    # The LSM store that this write-ahead log belongs to and is closed by, or None for a standalone log.
    cdef object owner

    cdef fc_wal *use(self) except NULL
    cdef object exception(self, int error)
    cdef int fail(self, int error) except -1
    cdef int open(self, fc_disk *d, fc_wal_options *options)


cdef class Waiter:
    cdef Waiter before, after
    cdef fc_wal_pos pos
    cdef object greenlet
    cdef bint queued


cdef class HubNotifier:
    cdef Core core
    cdef fc_wal_watch watch
    cdef object hub              # Weak reference to the gevent hub.
    cdef object io
    cdef bint watching
    # Linked list of waiting greenlets, in ascending order of the log position that each waits for.
    cdef Waiter head, tail

    cdef void insert(self, Waiter waiter) noexcept
    cdef void remove(self, Waiter waiter) noexcept
    cdef int wait(self, object hub, fc_wal_pos pos, object timeout) except 1


cdef class Log:
    cdef Core core
    cdef bint owns_disk
    cdef uint32_t record_bytes_max
    # The last used entry of `notifiers`, cached to avoid a dictionary lookup on each wait.
    cdef HubNotifier notifier
    # A WeakKeyDictionary that maps each gevent hub to the HubNotifier that wakes its greenlets.
    cdef object notifiers

    cdef int put(self, fc_slice data, uint8_t type, bint urgent, fc_wal_pos *pos) except -1
    cdef int put_object(self, object data, uint8_t type, bint urgent, fc_wal_pos *pos) except -1
    cdef int wait_for(self, fc_wal_pos pos, object timeout) except -1
    cdef HubNotifier notifier_for(self, object hub)


cdef class Records:
    cdef Log log
    cdef fc_wal_reader *reader
    # Log records that were read ahead. They are stored in reverse order, so that pop() returns the next one.
    cdef object batch
    # An exception from reading ahead. It is raised after the records in `batch` have been returned.
    cdef object error
    cdef bint busy, finished

    cdef int open(self, fc_wal_pos pos)
    cdef object fetch(self)
