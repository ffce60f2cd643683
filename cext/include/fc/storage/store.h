/* An ordered, crash-safe key-value store with keyspaces, atomic write batches and snapshots.
 *
 * The store is an LSM tree. Writes go to the WAL (wal.h) and a memtable (memtable.h). Full memtables are flushed to
 * level 0 SSTables (table.h), compaction merges them into deeper levels (compaction.h), and the manifest (manifest.h)
 * lists the live tables. See docs/storage/store.md.
 *
 * Keyspaces correspond to RocksDB's column families. They share the WAL and sequence numbers, so batches are atomic
 * across them, but have separate memtables, levels and options.
 *
 * A read pins a sequence number and a version (an immutable set of memtables and tables), so later writes, flushes and
 * compactions do not affect it.
 *
 * Invariants:
 *   1. Batches are atomic, both for readers and across crashes.
 *   2. A write is durable once fc_wal_wait returns for its position. A crash preserves a prefix of the writes and never
 *   resurrects a deleted key.
 *   3. A table enters the manifest only after its data, its directory entry and the WAL up to its last operation are
 *   durable. Otherwise part of a batch could survive a crash.
 *   4. Files are deleted only after the manifest edit that makes them obsolete is durable.
 *   5. A failed write or sync makes the store read-only (see fc_store_error). Running out of disk space or memory only
 *   fails the operation, without side effects.
 *   6. Memory is bounded by the memtable limit (FC_STORE_EBUSY), cache_bytes and table metadata (fc_table_memory).
 *   7. Writes never block on the disk, except to check a precondition on an uncached key. The caller implements
 *   throttling by waiting for fc_write_result.delay_ns.
 *
 * All functions except fc_store_close are thread-safe, but each fc_batch, fc_read and fc_scan must be used by one
 * thread at a time. If options.threaded is false, call fc_store_step to run background work. A forked child must not
 * use the store. */
#pragma once

#include "fc/storage/manifest.h"
#include "fc/storage/merge.h"
#include "fc/storage/wal.h"

typedef struct fc_store fc_store;

enum {
    FC_STORE_ECORRUPT = -10801, /* Corruption; fc_damage has the location. */
    FC_STORE_EFORMAT = -10802,  /* Unsupported store format. */
    FC_STORE_ELOCKED = -10803,  /* The store is already open. */
    FC_STORE_ECLOSED = -10804,
    FC_STORE_EBUSY = -10805,     /* Write stall. Call fc_store_wait_writable and retry. */
    FC_STORE_ECONFLICT = -10806, /* A precondition of the batch failed. */
    FC_STORE_ESIZE = -10807,     /* A key, value or batch is too large. */
    FC_STORE_ENOKEYSPACE = -10808,
    FC_STORE_EMISSING = -10809, /* The store does not exist and `create` is false. */
    FC_STORE_EEXISTS = -10810,  /* The store, keyspace or directory already exists. */
};

#define FC_STORE_LEVELS 7u
#define FC_KEYSPACE_NAME_MAX 255u
#define FC_KEYSPACES_MAX 4096u
#define FC_STORE_LOCK "LOCK" /* File that is locked while the store is open. */

/* --- options ---------------------------------------------------------------------------------------------------- */

typedef struct fc_store_keyspace_options {
    uint64_t memtable_bytes;   /* Size at which a memtable is flushed. Default: 64 MiB. */
    uint32_t memtables_max;    /* Limit on active plus immutable memtables. Default: 4. */
    uint64_t table_bytes;      /* Target table size in levels 1 and deeper. Default: 32 MiB. */
    uint32_t level0_tables;    /* Level 0 table count that triggers compaction. Default: 4. */
    uint64_t level_bytes;      /* Approximate size of the level into which level 0 is compacted. Default: 256 MiB. */
    uint32_t level_factor;     /* Size ratio between adjacent levels. Default: 10. */
    uint32_t block_bytes;      /* Uncompressed data block size. Default: 8 KiB. */
    uint32_t restart_interval; /* Keys between restart points. Default: 16. */
    uint32_t filter_bits;      /* Bloom filter bits per key; 0 disables it. Default: 10. */
    fc_codec codec;            /* Block compression. Default: none. */
} fc_store_keyspace_options;

extern const fc_store_keyspace_options FC_STORE_KEYSPACE_OPTIONS;

typedef struct fc_store_options {
    bool create;            /* Create the store if it is missing. Default: true. */
    bool must_create;       /* Fail if the store exists. Default: false. */
    bool threaded;          /* Start background threads. Default: true. */
    uint64_t cache_bytes;   /* Size of the shared block cache. Default: 64 MiB. */
    uint64_t log_bytes_max; /* WAL size that forces a flush of the oldest memtable. Default: 1 GiB. */
    fc_wal_options log;     /* WAL options. The store overrides threaded, on_durable and ctx. */
    /* Options for the keyspace named "default", and for keyspaces that are created without their own options. */
    fc_store_keyspace_options defaults;
    uint64_t seed;                 /* Seed for hash keys, salts and fc_store_step. 0 uses system randomness. */
    uint64_t (*now_ms)(void *ctx); /* Clock in Unix milliseconds. NULL uses the system clock. */
    void *now_ctx;
} fc_store_options;

extern const fc_store_options FC_STORE_OPTIONS;

/* Lifecycle */

/* Open a store, replay its WAL and start the background threads. `disk` must outlive the store. Returns 0 or an error.
 * On corruption, `damage` (optional) receives the location. */
int fc_store_open(fc_disk *disk, const fc_store_options *options, fc_damage *damage, fc_store **out);
/* Sync the WAL, stop the background threads and release the lock file, without flushing memtables. Blocked calls
 * return. Reads keep working; other calls fail with FC_STORE_ECLOSED. */
int fc_store_stop(fc_store *s);
/* Stop and free the store. REQUIRES: all reads, scans and snapshots are released. */
int fc_store_close(fc_store *s);
/* Return the error that made the store read-only, or 0 if there was none. */
int fc_store_error(fc_store *s);
/* Get the first corruption detected since the store was opened. Returns false if there is none. */
bool fc_store_damage(fc_store *s, fc_damage *out);
/* Run one step of background work. Returns 1, 0 if idle, or an error. Does nothing if options.threaded is set. */
int fc_store_step(fc_store *s);

/* --- keyspaces -------------------------------------------------------------------------------------------------- */

/* Get a keyspace's ID by name; "default" always has ID 0. A missing keyspace is created if `create` is set, and
 * otherwise gives FC_STORE_ENOKEYSPACE. Non-NULL `options` replace the current or default options and apply to new
 * tables. */
int fc_store_keyspace(fc_store *s, fc_slice name, const fc_store_keyspace_options *options, bool create, uint32_t *id);
/* Durably delete a keyspace and its data. Returns -EINVAL for "default". */
int fc_store_drop(fc_store *s, uint32_t id);
/* Call `fn` for each keyspace. `fn` runs under a lock and must not call into the store. */
void fc_store_keyspaces(fc_store *s, void (*fn)(void *ctx, uint32_t id, fc_slice name), void *ctx);

/* --- writing ---------------------------------------------------------------------------------------------------- */

/* An atomic write batch, encoded as a WAL record payload. Zero-initialize before use. */
typedef struct fc_batch {
    char *p;
    size_t n, cap;
    uint32_t operations, ranges;
    uint32_t unbounded;  /* Number of range deletions without an end key. */
    uint32_t keyspace;   /* Keyspace of the first operation. */
    bool multi_keyspace; /* The batch spans multiple keyspaces. */
    uint64_t data_bytes; /* Total size of keys and values. */
    char *expected;      /* Encoded preconditions. Not written to the WAL. */
    size_t expected_n, expected_cap;
    uint32_t expectations;
    int error; /* -ENOMEM or FC_STORE_ESIZE if adding an operation failed. fc_store_write returns this error. */
} fc_batch;

/* Add a put to the batch. `expires_ms` is the expiry in Unix milliseconds, or 0 for none. */
void fc_batch_put(fc_batch *b, uint32_t keyspace, fc_slice key, fc_slice value, uint64_t expires_ms);
/* Add a deletion of `key` to the batch. */
void fc_batch_delete(fc_batch *b, uint32_t keyspace, fc_slice key);
/* Add a deletion of the keys in [begin, end) to the batch. An empty `end` means no upper bound: the write replaces it
 * with a key that sorts after all existing keys. To ensure that there is such a key, the largest possible key
 * (FC_KEY_MAX bytes of 0xFF) is reserved. */
void fc_batch_delete_range(fc_batch *b, uint32_t keyspace, fc_slice begin, fc_slice end);
/* Add a precondition: `key` must have this fc_value.version, or be absent if `version` is 0. Preconditions are checked
 * before any of the batch's operations are applied. */
void fc_batch_expect(fc_batch *b, uint32_t keyspace, fc_slice key, uint64_t version);
/* Append the operations and preconditions of `other` to `b`. */
void fc_batch_append(fc_batch *b, const fc_batch *other);
/* Empty the batch and clear its error, keeping its buffers. */
void fc_batch_clear(fc_batch *b);
void fc_batch_free(fc_batch *b);
/* A decoded batch operation. */
typedef struct fc_batch_item {
    fc_key_type type;
    uint32_t keyspace;
    fc_slice key, value; /* The user's key and value. For a range deletion, they are the begin and end keys. */
    uint64_t expires_ms;
} fc_batch_item;

typedef struct fc_write_result {
    fc_wal_pos pos;    /* WAL position to pass to fc_wal_wait for durability. */
    uint64_t version;  /* Sequence number of the first operation; the rest are consecutive. */
    uint64_t delay_ns; /* Throttling delay that the caller should wait before its next write. */
    uint32_t conflict; /* Index of the failed precondition, for FC_STORE_ECONFLICT. */
} fc_write_result;

enum {
    FC_WRITE_URGENT = 1,      /* May use reserved WAL space on a full disk (deletions, shutdown). */
    FC_WRITE_MEMORY_ONLY = 2, /* Fail with FC_EWOULDREAD if a precondition needs disk I/O. */
    FC_WRITE_UNSYNCED = 4,    /* Do not start a WAL sync. The caller must pass result->pos to fc_wal_write. */
};

/* Apply a batch atomically. It is visible on return, and durable once the WAL is synced to result->pos. `flags`
 * combines FC_WRITE_* values. Returns 0, or an error with nothing applied. */
int fc_store_write(fc_store *s, const fc_batch *b, unsigned flags, fc_write_result *result);
/* Wait for a write stall to end. Returns 0, -ETIMEDOUT, a transient flush error such as -ENOSPC (flushes are retried
 * every second), or the error that made the store read-only. Without background threads, the call flushes on the
 * calling thread. */
int fc_store_wait_writable(fc_store *s, uint64_t timeout_ns);
/* Return the store's WAL, for waiting until a write is durable. */
fc_wal *fc_store_log(fc_store *s);

/* --- reading ---------------------------------------------------------------------------------------------------- */

typedef struct fc_snapshot fc_snapshot;

/* Take a snapshot of all keyspaces, or return NULL if out of memory. Free it with fc_snapshot_release. */
fc_snapshot *fc_store_snapshot(fc_store *s);
/* Free a snapshot, which may be NULL. */
void fc_snapshot_release(fc_snapshot *snapshot);
uint64_t fc_snapshot_seq(const fc_snapshot *snapshot);

struct store_version;

/* A consistent view of one keyspace for point lookups. */
typedef struct fc_read {
    fc_store *store;
    struct store_version *version;
    uint64_t seq, now_ms;
    bool no_fill_cache; /* The caller may set this after fc_read_begin, so that lookups add nothing to the cache. */
} fc_read;

typedef struct fc_value {
    fc_slice value;      /* Valid until fc_value_release, which must precede fc_read_end. */
    uint64_t version;    /* Sequence number of the write. Never 0. */
    uint64_t expires_ms; /* Expiry in Unix milliseconds, or 0 for none. */
    struct fc_block *block;
} fc_value;

/* Start reading at `snapshot`, or at the latest state if it is NULL. Returns 0 or FC_STORE_ENOKEYSPACE. */
int fc_read_begin(fc_store *s, uint32_t keyspace, const fc_snapshot *snapshot, fc_read *out);
/* Look up `key`. Returns 1 if found, 0 if not, or an error (FC_EWOULDREAD if `memory_only` is set and disk I/O is
 * needed). */
int fc_read_get(fc_read *r, fc_slice key, bool memory_only, fc_value *out);
/* Release the block that backs a value. */
void fc_value_release(fc_value *v);
/* End a read, releasing the memtables and tables that fc_read_begin pinned. */
void fc_read_end(fc_read *r);

typedef struct fc_scan fc_scan;

typedef struct fc_scan_options {
    const fc_snapshot *snapshot; /* Snapshot to scan, or NULL for the latest state. */
    bool bounded_below, bounded_above;
    fc_slice lower, upper; /* Key range [lower, upper). The keys are copied. */
    bool fill_cache;       /* Add blocks that the scan reads to the block cache. */
    uint32_t skip_max;     /* Entries that one call may skip before FC_VIEW_ESKIPPED. 0 is unlimited. */
} fc_scan_options;

/* Open a scan of a keyspace. Returns 0, FC_STORE_ENOKEYSPACE or -ENOMEM. Free it with fc_scan_close. */
int fc_scan_open(fc_store *s, uint32_t keyspace, const fc_scan_options *options, fc_scan **out);
void fc_scan_close(fc_scan *scan);
/* Set whether the scan fails with FC_EWOULDREAD instead of blocking on disk I/O. It can be resumed afterwards. */
void fc_scan_memory_only(fc_scan *scan, bool memory_only);
/* Return the scan's iterator, for use with the fc_view_* functions. */
fc_view *fc_scan_view(fc_scan *scan);

/* Maintenance */

/* Maintenance calls block. Without background threads, they do the work on the calling thread. */

/* Flush the keyspace's memtables to tables and wait for completion. */
int fc_store_flush(fc_store *s, uint32_t keyspace);
/* Compact all tables that overlap [begin, end) down to the last level, reclaiming deleted and expired data. An empty
 * `end` is unbounded. If this leaves the store small and fully flushed, its WAL shrinks to the initial size. */
int fc_store_compact(fc_store *s, uint32_t keyspace, fc_slice begin, fc_slice end);
/* Create a checkpoint in a new subdirectory: a standalone store of hard-linked tables and a manifest, without a WAL.
 * Creation is atomic and durable; incomplete checkpoints are removed. */
int fc_store_checkpoint(fc_store *s, const char *directory);

typedef struct fc_level_stats {
    uint64_t tables, bytes, entries, deletes;
} fc_level_stats;

typedef struct fc_store_keyspace_stats {
    fc_level_stats levels[FC_STORE_LEVELS];
    uint64_t memtables, memtable_bytes, memtable_entries;
    uint64_t table_memory; /* Memory used by table indexes and filters. */
    uint64_t debt_bytes;   /* Estimated pending compaction bytes. */
    uint64_t flushes, flushed_bytes, compactions, compacted_read_bytes, compacted_written_bytes, moved_tables;
} fc_store_keyspace_stats;

typedef struct fc_store_stats {
    uint64_t last_seq, snapshots, oldest_snapshot;
    uint64_t writes, operations, written_bytes; /* written_bytes counts keys and values. */
    uint64_t gets, delayed_ns, busy;            /* `busy` counts writes rejected with FC_STORE_EBUSY. */
    uint64_t manifest_bytes;
    fc_wal_report log;
    fc_block_cache_stats cache;
} fc_store_stats;

void fc_store_get_stats(fc_store *s, fc_store_stats *out);
/* Get a keyspace's statistics. Returns 0 or FC_STORE_ENOKEYSPACE. */
int fc_store_get_keyspace_stats(fc_store *s, uint32_t keyspace, fc_store_keyspace_stats *out);
/* Estimate the size of the table data in [begin, end), without disk I/O. */
uint64_t fc_store_bytes_between(fc_store *s, uint32_t keyspace, fc_slice begin, fc_slice end);

/* Return the message for a storage error or a negative errno value. */
const char *fc_store_strerror(int error);
