# Declarations that let other Cython modules use the LSM store. `store.core.use()` returns the pointer that the C
# functions of fc/storage/store.h take. `store.scheduler` lets a thread or greenlet wait for the store's disk I/O.
from libc.stdint cimport uint32_t, uint64_t

from fastcore._internal.cbase cimport fc_grow
from fastcore.disk cimport Disk, fc_disk
from fastcore.lsm.memtable cimport fc_key_type, fc_view
from fastcore.wal cimport Log, fc_slice, fc_wal, fc_wal_options, fc_wal_pos, fc_wal_report


cdef extern from "fc/base/pool.h" nogil:
    ctypedef struct fc_pool:
        pass
    ctypedef struct fc_pool_completion_queue:
        int event_fd
    ctypedef struct fc_pool_job:
        fc_pool_job *next
        void (*run)(fc_pool_job *job) noexcept nogil
        fc_pool_completion_queue *completions
    fc_pool *fc_pool_new(unsigned int threads_max)
    void fc_pool_close(fc_pool *p)
    int fc_pool_submit(fc_pool *p, fc_pool_job *job)
    fc_pool_job *fc_pool_take(fc_pool_completion_queue *s)
    void fc_pool_barrier(fc_pool *p)


cdef extern from "fc/storage/codec.h" nogil:
    ctypedef enum fc_codec:
        FC_CODEC_NONE
        FC_CODEC_LZ4
        FC_CODEC_ZSTD


cdef extern from "fc/storage/table.h" nogil:
    enum:
        FC_TABLE_ECORRUPT
    ctypedef struct fc_damage:
        char name[256]
        uint64_t offset
        const char *what


cdef extern from "fc/storage/block_cache.h" nogil:
    ctypedef struct fc_block_cache_stats:
        uint64_t bytes, blocks, hits, misses, inserted, evicted, returned


cdef extern from "fc/storage/store.h" nogil:
    enum:
        FC_STORE_ECORRUPT
        FC_STORE_EFORMAT
        FC_STORE_ELOCKED
        FC_STORE_ECLOSED
        FC_STORE_EBUSY
        FC_STORE_ECONFLICT
        FC_STORE_ESIZE
        FC_STORE_ENOKEYSPACE
        FC_STORE_EMISSING
        FC_STORE_EEXISTS
        FC_STORE_LEVELS
        FC_KEYSPACE_NAME_MAX
        FC_WRITE_URGENT
        FC_WRITE_MEMORY_ONLY
        FC_WRITE_UNSYNCED
    ctypedef struct fc_store:
        pass
    ctypedef struct fc_store_keyspace_options:
        uint64_t memtable_bytes
        uint32_t memtables_max
        uint64_t table_bytes
        uint32_t level0_tables
        uint64_t level_bytes
        uint32_t level_factor
        uint32_t block_bytes
        uint32_t restart_interval
        uint32_t filter_bits
        fc_codec codec
    const fc_store_keyspace_options FC_STORE_KEYSPACE_OPTIONS
    ctypedef struct fc_store_options:
        bint create, must_create, threaded
        uint64_t cache_bytes
        uint64_t log_bytes_max
        fc_wal_options log
        fc_store_keyspace_options defaults
        uint64_t seed
        uint64_t (*now_ms)(void *ctx) noexcept nogil
        void *now_ctx
    const fc_store_options FC_STORE_OPTIONS
    int fc_store_open(fc_disk *disk, const fc_store_options *options, fc_damage *damage, fc_store **out)
    int fc_store_stop(fc_store *s)
    int fc_store_close(fc_store *s)
    int fc_store_error(fc_store *s)
    bint fc_store_damage(fc_store *s, fc_damage *out)
    int fc_store_step(fc_store *s)
    int fc_store_keyspace(fc_store *s, fc_slice name, const fc_store_keyspace_options *options, bint create,
                          uint32_t *id)
    int fc_store_drop(fc_store *s, uint32_t id)
    ctypedef struct fc_batch:
        size_t n
        uint32_t operations, expectations
        uint64_t data_bytes
        int error
    void fc_batch_put(fc_batch *b, uint32_t keyspace, fc_slice key, fc_slice value, uint64_t expires_ms)
    void fc_batch_delete(fc_batch *b, uint32_t keyspace, fc_slice key)
    void fc_batch_delete_range(fc_batch *b, uint32_t keyspace, fc_slice begin, fc_slice end)
    void fc_batch_expect(fc_batch *b, uint32_t keyspace, fc_slice key, uint64_t version)
    void fc_batch_append(fc_batch *b, const fc_batch *other)
    void fc_batch_clear(fc_batch *b)
    void fc_batch_free(fc_batch *b)
    ctypedef struct fc_write_result:
        fc_wal_pos pos
        uint64_t version
        uint64_t delay_ns
        uint32_t conflict
    int fc_store_write(fc_store *s, const fc_batch *b, unsigned int flags, fc_write_result *result)
    int fc_store_wait_writable(fc_store *s, uint64_t timeout_ns)
    fc_wal *fc_store_log(fc_store *s)
    ctypedef struct fc_snapshot:
        pass
    fc_snapshot *fc_store_snapshot(fc_store *s)
    void fc_snapshot_release(fc_snapshot *snapshot)
    uint64_t fc_snapshot_seq(const fc_snapshot *snapshot)
    ctypedef struct fc_read:
        fc_store *store
        bint no_fill_cache
    ctypedef struct fc_value:
        fc_slice value
        uint64_t version
        uint64_t expires_ms
    int fc_read_begin(fc_store *s, uint32_t keyspace, const fc_snapshot *snapshot, fc_read *out)
    int fc_read_get(fc_read *r, fc_slice key, bint memory_only, fc_value *out)
    void fc_value_release(fc_value *v)
    void fc_read_end(fc_read *r)
    ctypedef struct fc_scan:
        pass
    ctypedef struct fc_scan_options:
        const fc_snapshot *snapshot
        bint bounded_below, bounded_above
        fc_slice lower, upper
        bint fill_cache
        uint32_t skip_max
    int fc_scan_open(fc_store *s, uint32_t keyspace, const fc_scan_options *options, fc_scan **out)
    void fc_scan_close(fc_scan *scan)
    void fc_scan_memory_only(fc_scan *scan, bint memory_only)
    fc_view *fc_scan_view(fc_scan *scan)
    int fc_store_flush(fc_store *s, uint32_t keyspace)
    int fc_store_compact(fc_store *s, uint32_t keyspace, fc_slice begin, fc_slice end)
    int fc_store_checkpoint(fc_store *s, const char *directory)
    ctypedef struct fc_level_stats:
        uint64_t tables, bytes, entries, deletes
    ctypedef struct fc_store_keyspace_stats:
        fc_level_stats levels[7]
        uint64_t memtables, memtable_bytes, memtable_entries
        uint64_t table_memory
        uint64_t debt_bytes
        uint64_t flushes, flushed_bytes, compactions, compacted_read_bytes, compacted_written_bytes, moved_tables
    ctypedef struct fc_store_stats:
        uint64_t last_seq, snapshots, oldest_snapshot
        uint64_t writes, operations, written_bytes
        uint64_t gets, delayed_ns, busy
        uint64_t manifest_bytes
        fc_wal_report log
        fc_block_cache_stats cache
    void fc_store_get_stats(fc_store *s, fc_store_stats *out)
    int fc_store_get_keyspace_stats(fc_store *s, uint32_t keyspace, fc_store_keyspace_stats *out)
    uint64_t fc_store_bytes_between(fc_store *s, uint32_t keyspace, fc_slice begin, fc_slice end)
    const char *fc_store_strerror(int error)


# Declared without `nogil`, because the callback of fc_store_keyspaces creates Python objects.
cdef extern from "fc/storage/store.h":
    void fc_store_keyspaces(fc_store *s, void (*fn)(void *ctx, uint32_t id, fc_slice name) noexcept, void *ctx)


cdef enum Durability:
    MEMORY
    WRITTEN
    FLUSHED


# Owns the C store (fc_store), and frees it once no Python object, such as a Store or an iterator, uses it.
cdef class Core:
    cdef fc_store *s
    cdef fc_pool *pool
    cdef Disk disk
    cdef uint32_t generation     # Value of the fork counter when the store was opened. It differs in a forked child.
    cdef bint threaded, closed
    cdef str display_path
    cdef object clock            # User-supplied clock, or None.
    cdef uint64_t clock_ms       # Most recent reading of `clock`.
    # A write batch that put() and delete() reuse to avoid an allocation. The GIL protects it.
    cdef fc_batch scratch
    # Nanoseconds that writers still have to sleep. The store requests such delays to let compaction catch up.
    cdef uint64_t pending_delay_ns
    cdef uint64_t resume_ns      # Monotonic time until which throttled writers sleep.

    cdef fc_store *use(self) except NULL
    cdef fc_store *use_slow_path(self) except NULL
    cdef object exception(self, int error)
    cdef int fail(self, int error) except? -1
    cdef int check(self, int result) except -1
    cdef int open(self, fc_disk *d, fc_store_options *options, fc_damage *damage)
    cdef uint64_t expiry(self, object ttl) except? 0


# One key to look up in a thread pool job, and its result.
cdef struct Lookup:
    fc_slice key
    fc_value value
    int found

cdef struct Work:
    fc_pool_job job              # Must be first: the pool's job pointer is cast to Work.
    void *object                 # The Python Job object that contains this struct.
    int kind, error
    fc_read read
    bint reading
    Lookup *lookups
    size_t n
    fc_scan *scan
    bint forward
    fc_store *store
    const fc_batch *batch
    unsigned int flags
    fc_write_result result


# Base class for objects that only one thread or greenlet may use at a time.
cdef class Exclusive:
    cdef bint busy, held_by_job

    cdef int acquire(self) except -1
    cdef void release_if_idle(self) noexcept


cdef class Job:
    cdef Work work
    cdef HubNotifier notifier
    cdef object keepalive        # Keeps the memory that `work` points to alive.
    # Normally None. If a greenlet is killed while it waits for this I/O job, this field holds the iterator or write
    # batch that the job is using, so that the job can clear that object's `busy` flag when it completes.
    cdef Exclusive resource
    cdef list waiters            # gevent Waiter objects.
    cdef bint done
    cdef uint32_t generation

    cdef void finish(self) noexcept


# Wakes the greenlets of one gevent event loop (hub) when their I/O thread pool jobs complete.
cdef class HubNotifier:
    cdef Core core
    cdef fc_pool_completion_queue c
    cdef object hub              # Weak reference to the gevent hub.
    cdef object io
    cdef set jobs                # Jobs submitted to the I/O thread pool that have not completed yet.
    # The pool job that waits until the store accepts writes again. All greenlets blocked by a write stall share it.
    cdef Job stall_job

    cdef int submit(self, Job job) except -1
    cdef int wait(self, object hub, Job job) except -1


# Suspends the calling thread or greenlet while it waits for disk I/O or for the store to accept writes again. All
# readers and writers of a store share one Scheduler.
cdef class Scheduler:
    cdef Core core
    cdef Log log
    # The most recently used value of the `notifiers` dictionary below, cached to avoid a lookup on each wait.
    cdef HubNotifier notifier
    # A WeakKeyDictionary that maps each gevent hub to the HubNotifier that wakes its greenlets.
    cdef object notifiers

    cdef HubNotifier notifier_for(self, object hub)
    cdef int run(self, Job job) except -1
    cdef int run_for(self, Job job, Exclusive resource) except -1
    cdef int wait_written(self, fc_wal_pos pos) except -1
    cdef int wait_durable(self, fc_wal_pos pos, object timeout) except -1
    cdef int wait_writable(self) except -1
    cdef int throttle(self) except -1


cdef class SnapshotHandle:
    cdef Core core
    cdef fc_snapshot *p

    cdef fc_snapshot *use(self) except NULL


cdef class Reader:
    cdef Core core
    cdef Scheduler scheduler
    cdef uint32_t id
    cdef readonly bytes prefix   # Prepended to every key, or None.
    cdef str keyspace_name
    cdef SnapshotHandle snapshot_handle               # The snapshot to read from, or None.

    cdef bytes full_key(self, object key)
    cdef int lookup(self, bytes key, bint fill_cache, fc_read *r, fc_value *v) except? -1
    cdef int lookup_on_disk(self, bytes key, fc_read *r, fc_value *v) except? -1
    cdef tuple full_bounds(self, object start, object stop, object prefix, bint include_start, bint include_stop)
    cdef Reader copy_to(self, Reader other)


cdef class Writer(Reader):
    cdef int commit(self, WriteBatch batch, unsigned int flags, fc_write_result *result) except? -1
    cdef int write_one(self, fc_key_type type, bytes key, bytes value, uint64_t expires_ms, Durability level) except -1
    cdef int finish_write(self, fc_write_result *result, Durability level) except -1
    cdef int run_maintenance(self, bint flush, bytes lower, bytes upper) except -1


cdef class Keyspace(Writer):
    cdef readonly Writer db      # The Store.


cdef class Snapshot(Reader):
    pass


cdef class Store(Writer):
    cdef bint owns_disk


cdef class WriteBatch(Exclusive):
    cdef Writer writer
    cdef fc_batch c
    # The keys whose versions the batch checks, kept so that a ConflictError can name the key that failed.
    cdef list expected
    cdef bint transaction
    cdef Durability level

    cdef fc_batch *use(self) except NULL
    cdef Writer target(self, object keyspace)
    cdef int check(self) except -1


cdef class Iterator(Exclusive):
    cdef Reader reader
    cdef fc_scan *scan
    cdef fc_view *view
    cdef bytes lower, upper
    cdef bint reverse, include_key, include_value
    # Number of leading bytes to remove from each returned key: the length of the reader's key prefix, if it has one.
    cdef Py_ssize_t remaining
    cdef size_t strip            # Length of the prefix to strip from keys.
    # The prefetched entries, in ascending key order. The iterator stands between items[at - 1] and items[at]. While the
    # list is empty, the `anchor` field records whether the iterator is at the start of its range, at the end, or at the
    # key passed to seek().
    cdef list items
    cdef Py_ssize_t at
    cdef int anchor
    cdef bytes target
    cdef bytes first, last       # First and last keys of `items`.
    # Where the underlying C iterator stands: on the first prefetched entry, on the last, or unknown (VIEW_*).
    cdef int view_at
    cdef bint ended              # The C iterator has reached the end of the range.
    cdef Py_ssize_t chunk
    cdef fc_grow key             # Copy of the last key that the iterator read.

    cdef int open(self, bint fill_cache) except -1
    cdef int check_open(self) except -1
    cdef Py_ssize_t fetch(self, bint forward) except -1
    cdef Py_ssize_t collect(self, bint forward) except -1
    cdef bytes key_of(self, object item)
    cdef bytes begin(self, bint forward)
    cdef int step(self, bint forward) except -1
    cdef int save_key(self) except -1
    cdef object item(self)
    cdef bint forwards(self) except -1
    cdef bint backwards(self) except -1
    cdef int reset_cursor(self, int anchor) except -1
