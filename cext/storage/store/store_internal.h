/* Internal store structures and functions.
 *
 * The mutexes of fc_store must be taken in this order:
 *   1. `checkpointing` allows one checkpoint at a time.
 *   2. `manifest_lock` serializes changes to the manifest, and is held while they are synced.
 *   3. `writers` protects WAL appends, the active memtables and last_seq. It is held during disk I/O only if a
 *      conditional write has repeatedly failed to find the key that it checks in the cache.
 *   4. `lock` protects versions, snapshots and the state of background work. It is held only briefly. */
#pragma once

#include <pthread.h>

#include "fc/storage/store.h"

#define LOAD(p) __atomic_load_n(p, __ATOMIC_RELAXED)
#define STORE(p, v) __atomic_store_n(p, v, __ATOMIC_RELAXED)
#define COUNT(p, v) __atomic_fetch_add(p, v, __ATOMIC_RELAXED)

#define STORE_NAME 32u                /* Buffer size for a table file name. */
#define STORE_RECORD_BATCH 1u         /* WAL record type of a write batch. */
#define STORE_RECORD_HEAD 12u         /* Batch header size: sequence number and operation count. */
#define STORE_STEP_BYTES (256u << 10) /* Input processed per flush or compaction step. */
#define STORE_MANIFEST_HEADROOM 65536 /* Extra free disk space required to create a manifest. */
/* The manifest is rewritten when its size exceeds 2 * (its size at creation) + this many bytes. */
#define STORE_MANIFEST_BYTES_MAX (4u << 20)

/* IDs of the properties that the manifest stores as integers (FC_EDIT_NUMBER) or byte strings (FC_EDIT_BYTES). They are
 * part of the file format and must not change. */
enum {
    STORE_NUMBER_NEXT_FILE = 1, /* Next table or manifest number. Never reused. */
    STORE_NUMBER_LAST_SEQ = 2,  /* Upper bound on the sequence numbers in tables. */
    STORE_NUMBER_LOG_BEGIN = 3, /* WAL position before which all data is flushed. */
    /* Next keyspace ID. IDs are never reused, because the WAL may refer to dropped keyspaces. */
    STORE_NUMBER_NEXT_KEYSPACE = 4,
    /* The manifest stores each keyspace's last flushed sequence number under the property ID STORE_NUMBER_FLUSHED +
     * keyspace ID. */
    STORE_NUMBER_FLUSHED = 1 << 16,
    STORE_BYTES_HASH_KEY = 1,
};

/* Versions (a keyspace's set of memtables and tables) and their components */

typedef struct store_table {
    uint32_t refs;
    bool obsolete; /* Delete the file when the last reference is released. Guarded by the store's `lock`. */
    fc_table *table;
    fc_table_meta meta; /* Slices point into `table`. */
} store_table;

typedef struct store_mem {
    uint32_t refs;
    bool immutable; /* The memtable accepts no more writes. Guarded by the store's `lock`. */
    fc_memtable *table;
    fc_wal_pos log_from; /* WAL position just before this memtable's first entry. */
    /* WAL position of the last entry. Guarded by the store's `writers` mutex until the memtable is immutable. */
    fc_wal_pos log_to;
    /* Last sequence number; 0 if empty. Guarded by the store's `writers` mutex until the memtable is immutable. */
    uint64_t last_seq;
} store_mem;

/* An immutable set of a keyspace's memtables and tables, like RocksDB's SuperVersion. */
typedef struct store_version {
    uint32_t refs;
    struct store_version *next; /* Link in fc_store.garbage. Guarded by the store's `lock`. */
    struct store_keyspace *keyspace;
    store_mem **mems; /* Memtables, newest first. */
    size_t mems_n;
    store_table **tables;                    /* Grouped by level. Level 0 is newest first; others are in key order. */
    size_t level_start[FC_STORE_LEVELS + 1]; /* Index in `tables` at which each level starts. */
    fc_table **handles;                      /* Readers for `tables`, in the same order. */
    fc_level levels[FC_STORE_LEVELS];
} store_version;

typedef struct store_key {
    char *p;
    size_t n;
} store_key;

typedef struct store_keyspace {
    uint32_t refs;
    uint32_t id;
    /* The keyspace has been deleted. Writing needs the store's `manifest_lock`, `writers` and `lock` mutexes; reading
     * needs any one. */
    bool dropped;
    bool stalled; /* Writes are stalled at the memtable limit. Guarded by the store's `lock`. */
    store_key name;
    /* Current options. Writing needs the store's `manifest_lock`, `writers` and `lock` mutexes; reading needs any
     * one. */
    fc_store_keyspace_options options;
    /* Mutable memtable; NULL until the next write. Guarded by the store's `writers` mutex. */
    store_mem *active;
    store_version *version; /* Current set of memtables and tables. Guarded by the store's `lock`. */
    /* Memtable count of the current version. Guarded by the store's `lock`, but may be read atomically. */
    uint32_t mems;
    uint64_t flushed_seq;   /* Last sequence number flushed to tables. Guarded by the store's `lock`. */
    uint64_t recovered_seq; /* Value of flushed_seq when the store was opened. */
    uint64_t debt;          /* Estimated pending compaction bytes. Accessed atomically. */
    /* The keyspace has changed since it was last checked for compaction work. Guarded by the store's `lock`. */
    bool needs_compaction_check;
    /* Value of fc_store.releases when this keyspace was last checked for compaction work. If they differ, a snapshot
     * has been released since, and a new check is due. Guarded by the store's `lock`. */
    uint64_t releases;
    uint64_t next_check_ms; /* Time of the next check for expired data. Guarded by the store's `lock`. */
    uint32_t level0;        /* Number of level 0 tables. Accessed atomically. */
    /* Statistics. Accessed atomically. */
    uint64_t flushes, flushed_bytes, compactions, read_bytes, written_bytes, moved;
} store_keyspace;

struct fc_snapshot {
    fc_store *store;
    uint64_t seq;
    struct fc_snapshot *older, *newer;
};

/* Flush state */

typedef enum flush_stage {
    FLUSH_IDLE,
    FLUSH_ENTRIES,
    FLUSH_SYNC,
    FLUSH_SYNC_DIR,
    FLUSH_LOG,
    FLUSH_INSTALL
} flush_stage;

typedef struct store_flush {
    flush_stage stage;
    store_version *version; /* Pinned version whose oldest memtable is being flushed. */
    store_mem *mem;
    uint64_t number;
    fc_table_writer *writer;
    fc_iter *it;
    fc_slice last;     /* Last written key; points into the memtable. */
    uint64_t last_seq; /* Sequence number of the last written entry. */
    bool has_last;     /* At least one entry was written. */
    uint64_t *snapshots;
    size_t snapshots_n;
    bool empty; /* The output table is empty. */
} store_flush;

#include "storage/store/compaction/job.h"

/* The memtable space that a batch needs in one keyspace. */
typedef struct store_batch_usage {
    store_keyspace *keyspace;
    uint64_t operations, ranges, bytes;
    bool unbounded; /* The batch has a range deletion without an end key. */
    bool bounded;   /* `end` has been set. */
    store_key end;  /* End key for range deletions that have none. It sorts after all existing keys. */
    size_t end_cap;
} store_batch_usage;

struct fc_store {
    fc_disk *disk;
    fc_store_options options;
    fc_file *lock_file;
    fc_codecs codecs;
    fc_block_cache *cache;
    fc_wal *log;
    fc_hash_key hash_key;
    bool replaying; /* WAL replay is running; there are no other writers yet. */
    /* The disk is too full to flush, so WAL replay may exceed the limit on the number of memtables. */
    bool replay_unflushed;

    pthread_mutex_t checkpointing, manifest_lock, writers, lock;

    /* The open manifest. If the disk was full at open, it is NULL and manifest_full is set. Guarded by the store's
     * `manifest_lock`. */
    fc_manifest *manifest;
    uint64_t manifest_number; /* The manifest that CURRENT refers to. Guarded by the store's `manifest_lock`. */
    /* Set if the disk was too full to write the manifest. A new manifest file must then be created before the next
     * change is recorded. Guarded by the store's `manifest_lock`. */
    bool manifest_full;
    /* Size of the manifest when it was created. Guarded by the store's `manifest_lock`. */
    uint64_t manifest_initial_bytes;
    uint64_t manifest_bytes; /* Current manifest size. Accessed atomically. */
    /* ID of the next keyspace to be created. Guarded by the store's `manifest_lock`. */
    uint32_t next_keyspace;
    uint64_t next_file; /* Next file number. Accessed atomically. */

    /* Sorted by ID. Writing needs the store's `writers` and `lock` mutexes; reading needs any one. */
    store_keyspace **keyspaces;
    size_t keyspaces_n, keyspaces_cap;

    uint64_t last_seq; /* Last assigned sequence number. Guarded by the store's `writers` mutex. */
    uint64_t visible;  /* Last sequence number visible to readers. Written atomically with release ordering. */
    /* WAL position of the last append. Guarded by the store's `writers` mutex, but may be read atomically. */
    fc_wal_pos log_end;
    /* When the WAL grows past this position, its size is checked against log_bytes_max again. Guarded by the store's
     * `writers` mutex. */
    fc_wal_pos next_log_check;
    store_batch_usage *usages; /* Per-keyspace totals of the current batch. Guarded by the store's `writers` mutex. */
    size_t usages_n, usages_cap;

    fc_snapshot *oldest, *newest; /* List of live snapshots. Guarded by the store's `lock`. */
    size_t snapshots_n;           /* Number of live snapshots. Guarded by the store's `lock`. */
    /* Set if compaction could drop obsolete entries but an open snapshot still needs them. Guarded by the store's
     * `lock`. */
    bool snapshot_pins_garbage;
    /* Incremented when a snapshot that kept obsolete data alive is released, so that all keyspaces are checked for
     * compaction work again. Guarded by the store's `lock`. */
    uint64_t releases;
    store_version *garbage; /* Unreferenced versions waiting to be freed. Guarded by the store's `lock`. */
    fc_wal_pos log_begin;   /* WAL replay position recorded in the manifest. Guarded by the store's `lock`. */
    /* While a checkpoint is being taken, its WAL position: newer memtables must not be flushed yet. Otherwise 0.
     * Guarded by the store's `lock`. */
    fc_wal_pos flush_barrier;
    /* Number of keyspaces whose writes are stalled at the memtable limit. Guarded by the store's `lock`. */
    size_t stalls;
    fc_wal_pos log_full; /* WAL position at which the buffer filled up, or 0. Accessed atomically. */
    /* The error that made the store read-only, or 0. Guarded by the store's `lock`, but may be read atomically. */
    int error;
    /* The store is stopping or has stopped. Writing needs the store's `writers` and `lock` mutexes; reading needs any
     * one. */
    bool closed;
    bool stopped;            /* The threads have exited and the lock file is released. Guarded by the store's `lock`. */
    bool flush_backoff;      /* The last flush failed and will be retried. Guarded by the store's `lock`. */
    int flush_error;         /* Last transient flush error. Guarded by the store's `lock`. */
    uint64_t failed_flushes; /* Number of transient flush errors. Guarded by the store's `lock`. */
    fc_damage damage;        /* First corruption detected. Guarded by the store's `lock`. */
    bool damaged;            /* `damage` has been set. Guarded by the store's `lock`. */

    pthread_cond_t flush_work, compact_work; /* Wake the background threads. Guarded by the store's `lock`. */
    /* Signaled on flush, compaction, failure and stop. Guarded by the store's `lock`. */
    pthread_cond_t progress;
    pthread_t flush_thread, compact_thread;
    bool threads;
    store_flush flush; /* The running flush. Only the flush thread uses it. */
    /* The running compaction. Only the compaction thread uses it and the next two fields. */
    store_job job;
    size_t job_keyspace;                   /* Round-robin index of the keyspace to compact. */
    bool job_was_manual;                   /* The last compaction was manual. */
    store_manual_compaction *manual_queue; /* FIFO queue of manual compactions. Guarded by the store's `lock`. */
    /* The last compaction hit a transient error. Guarded by the store's `lock`. */
    bool compact_backoff;
    uint64_t step_rng; /* RNG state for fc_store_step. */

    uint64_t writes, operations, written_bytes, gets, delayed_ns, busy; /* Statistics. Accessed atomically. */
};

/* --- options.c -------------------------------------------------------------------------------------------------- */

bool store_options_valid(const fc_store_options *o);
bool store_keyspace_options_valid(const fc_store_keyspace_options *o);

#define STORE_OPTIONS_BYTES 128u

fc_slice store_options_put(char out[STORE_OPTIONS_BYTES], const fc_store_keyspace_options *o);
bool store_options_get(fc_slice in, fc_store_keyspace_options *o);

/* Batch decoding, defined in write_batch.c */

/* Decode the operation at offset *at (initially 0) and advance *at. Returns 1, 0 at the end, or an error. The value
 * keeps its expiry prefix. */
int store_batch_next(fc_slice batch, size_t *at, fc_batch_item *item);
/* Decode the next precondition of a conditional write: a key and the version that it must have. The field
 * item->expires_ms is reused to hold that version. */
int store_expected_next(fc_slice expected, size_t *at, fc_batch_item *item);

/* --- catalog.c -------------------------------------------------------------------------------------------------- */

#define STORE_CATALOG "KEYSPACES"
#define STORE_MANIFEST_TRUNCATED "the end of the manifest is missing"

/* Append an edit that creates or drops a keyspace to the KEYSPACES file. REQUIRES: the edit is already durable in the
 * manifest. */
void store_catalog_append(fc_disk *disk, const fc_edit *edit);
void store_catalog_rewrite(fc_store *s);
/* Call `fn` for each readable item of the KEYSPACES file. Returns the first nonzero result of `fn`, or 0. */
int store_catalog_read(fc_disk *disk, fc_manifest_item_fn fn, void *ctx);
typedef bool (*store_has_keyspace_fn)(void *ctx, uint32_t id);
/* Return whether the KEYSPACES file records a created or dropped keyspace that the manifest does not. The callback
 * `has` reports whether a keyspace exists in the manifest. */
bool store_catalog_is_ahead(fc_disk *disk, uint64_t next_keyspace, store_has_keyspace_fn has, void *ctx);

/* File name and directory helpers, defined in filenames.c */

typedef struct store_names {
    char (*names)[FC_DISK_NAME_MAX + 1];
    size_t n, cap;
} store_names;

/* List a directory. The caller must free out->names, even on error. */
int store_list(fc_disk *disk, const char *directory, store_names *out);
/* Return 1 if the file or directory exists, 0 if not, or an error. */
int store_path_exists(fc_disk *disk, const char *name);
/* Return whether `name` is an incomplete checkpoint directory that contains only store files. */
bool store_is_partial_checkpoint(fc_disk *disk, const char *name);
int store_remove_directory(fc_disk *disk, const char *name);

#define STORE_UNFINISHED ".new" /* Suffix of a checkpoint directory under construction. */

/* --- version.c -------------------------------------------------------------------------------------------------- */

void store_table_name(char out[STORE_NAME], uint64_t number);
bool store_parse_table_name(const char *name, uint64_t *number);
/* Open a table with one reference. Returns 0 or an error; FC_STORE_ECORRUPT fills in *damage. */
int store_table_open(fc_store *s, uint64_t number, fc_damage *damage, store_table **out);
/* Close a table that no version refers to, and delete its file if `remove` is set. */
void store_table_drop(fc_store *s, store_table *t, bool remove);
/* Release a table reference. REQUIRES: no lock is held. */
void store_table_unref(fc_store *s, store_table *t);
void store_remove_file(fc_store *s, const char *name);
void store_remove_table_file(fc_store *s, uint64_t number);

store_mem *store_mem_new(fc_store *s, uint64_t bytes_max, fc_wal_pos log_from);
void store_mem_unref(store_mem *m);

store_keyspace *store_keyspace_new(uint32_t id, fc_slice name, const fc_store_keyspace_options *options);
void store_keyspace_ref(store_keyspace *ks);
void store_keyspace_unref(store_keyspace *ks);

typedef struct store_level_table {
    unsigned level;
    store_table *table;
} store_level_table;

/* A change to a version. Removing and adding the same table moves it between levels. */
typedef struct store_change {
    store_mem *add_mem, *remove_mem;
    const store_level_table *add, *remove;
    size_t add_n, remove_n;
} store_change;

/* Apply a change and make the result the current version. On -ENOMEM nothing changes. REQUIRES: s->lock is held. */
int store_publish(fc_store *s, store_keyspace *ks, const store_change *c);
/* Release the keyspace's version and mark all its tables obsolete. REQUIRES: s->lock is held. */
void store_unpublish(fc_store *s, store_keyspace *ks);
/* Add a reference to a version. REQUIRES: the store's `lock` is held. */
store_version *store_version_ref(store_version *v);
/* Release a version. The background thread frees it after the last release. REQUIRES: s->lock is not held. */
void store_version_unref(fc_store *s, store_version *v);
/* Free unreferenced versions. Returns 1 if there were any. REQUIRES: no lock is held. */
int store_free_versions(fc_store *s);

/* Return whether any of the sorted `snapshots` sees the entry at `seq` that was overwritten at `newer_seq`. */
bool store_snapshot_needs(const uint64_t *snapshots, size_t n, uint64_t seq, uint64_t newer_seq);

/* --- keyspace.c ------------------------------------------------------------------------------------------------- */

/* Return the keyspace `id`, or NULL. REQUIRES: s->writers or s->lock is held. */
store_keyspace *store_find(fc_store *s, uint32_t id);
/* Register a keyspace. REQUIRES: s->writers and s->lock are held, or the store is being opened. */
int store_keyspace_add(fc_store *s, store_keyspace *ks);
/* Unregister a keyspace and pass its reference to the caller. Locking is as for store_keyspace_add. */
void store_keyspace_remove(fc_store *s, store_keyspace *ks);

/* Manifest updates, defined in version_install.c */

uint64_t store_new_number(fc_store *s);
/* Record a change in the manifest and then apply it, like LevelDB's LogAndApply. After FC_STORE_ENOKEYSPACE or -ENOSPC
 * the caller may delete the new table files. After any other error it must keep them, because the manifest may refer to
 * them. */
int store_install(fc_store *s, store_keyspace *ks, const store_change *c);
/* Replace `k` with a copy of `s`, followed by a zero byte that k->n does not count. Returns 0 or -ENOMEM. */
int store_key_set(store_key *k, fc_slice s);
/* Append an edit to the manifest, rotating it if needed. REQUIRES: s->manifest_lock is held. */
int store_append_edit(fc_store *s, const fc_edit *edit);
/* Encode the full store state as the first edit of a manifest. REQUIRES: s->manifest_lock is held. */
void store_state_edit(fc_store *s, fc_edit *e);
/* Encode the full store state into the manifest edit `e`, with `last_seq` as the last sequence number and `log_begin`
 * as the start of WAL replay. REQUIRES: s->manifest_lock and s->lock are held. */
void store_edit_store(fc_store *s, fc_edit *e, uint64_t last_seq, fc_wal_pos log_begin);
void store_edit_number(fc_edit *e, uint32_t id, uint64_t number);
void store_edit_keyspace(fc_edit *e, const store_keyspace *ks);
/* Return the oldest WAL position that recovery needs. If `without` is not NULL, that memtable counts as already
 * flushed. REQUIRES: s->lock is held. */
fc_wal_pos store_log_needed(fc_store *s, const store_mem *without);
/* If all data is in tables and they are smaller than a full-size WAL segment, replace the WAL's segments with a small
 * one. Blocks until their space is freed. */
int store_shrink_log(fc_store *s);

/* Functions defined in batch_prepare.c. The caller must hold the s->writers mutex. */

/* Compute the memtable space that the batch needs in each keyspace, and store it in s->usages. `seq` is the batch's
 * first sequence number. */
int store_prepare_batch(fc_store *s, const fc_batch *b, uint64_t seq);
/* Find or add the keyspace's entry in s->usages. Returns NULL if out of memory. */
store_batch_usage *store_usage_of(fc_store *s, store_keyspace *ks);
/* Return whether replay can skip an operation because it is flushed or its keyspace was dropped (`ks` is NULL). */
bool store_replay_skips(const store_keyspace *ks, uint64_t seq);

/* --- write.c ---------------------------------------------------------------------------------------------------- */

/* Apply operations recovered from the WAL to the memtables. */
int store_replay(fc_store *s, fc_slice operations, uint32_t n, uint64_t first_seq, fc_wal_pos pos);
/* Make the active memtable immutable and schedule its flush. REQUIRES: s->writers is held. */
void store_switch_memtable(fc_store *s, store_keyspace *ks);

/* Write throttling, defined in write_throttle.c */

typedef struct store_pressure {
    double memory;                             /* Fraction of memtable capacity in use. */
    uint32_t level0, level0_soft, level0_hard; /* Level 0 table count and its limits. */
    uint64_t debt, debt_soft, debt_hard;       /* Pending compaction bytes and their limits. */
    double log;                                /* Fraction of the WAL buffer that is unsynced. */
} store_pressure;

/* Estimate how many bytes compaction must write to merge a full level 0. Write throttling treats a backlog of this size
 * as normal. */
uint64_t store_normal_debt(const fc_store_keyspace_options *o);
/* Return the throttling delay in nanoseconds for a write of `bytes` bytes. */
uint64_t store_write_delay(uint64_t bytes, const store_pressure *p);

/* Recovery on open, defined in recovery.c */

/* Load the keyspaces from the manifest and open their tables. */
int store_read_manifest(fc_store *s, fc_damage *damage);
/* Write a new manifest and delete obsolete files. */
int store_begin_manifest(fc_store *s);
/* Check that the WAL contains the replay position that the manifest records. */
int store_check_log_range(fc_store *s, fc_damage *damage);
int store_replay_log(fc_store *s, fc_damage *damage);
/* Return 1 if the directory contains tables or WAL files, 0 if not, or a negative error. */
int store_has_data_files(fc_disk *disk);

/* --- flush.c ---------------------------------------------------------------------------------------------------- */

/* Return whether a flush is pending or running. REQUIRES: s->lock is held. */
bool store_flush_wanted(const fc_store *s);
/* Run one flush step. Returns 1 if it did work, 0 if there was none, or a negative error. A failed flush can be retried
 * unless it made the store read-only (s->error). */
int store_flush_step(fc_store *s);
/* Abort the running flush and delete its output. */
void store_flush_abandon(fc_store *s);
/* Add all range tombstones of a memtable to a table. Returns 0 or a negative error. */
int store_write_ranges(fc_table_writer *writer, const fc_memtable *mem);

/* --- background.c ----------------------------------------------------------------------------------------------- */

int store_start(fc_store *s);
void store_end(fc_store *s);
/* Make the store read-only until it is reopened, recording `error` as the cause. Returns `error`. */
int store_fail(fc_store *s, int error);
/* Return FC_STORE_ECLOSED, the error that made the store read-only, or 0 if it is writable. REQUIRES: s->lock is
 * held. */
int store_state(const fc_store *s);
/* Return whether `error` is a temporary lack of disk space, memory or file descriptors. */
bool store_error_is_transient(int error);
/* Translate a table error into the corresponding FC_STORE_* error. */
int store_error_of(int error);
void store_record_damage(fc_store *s, const fc_damage *damage);
/* Return whether this store still owns its files. That ends when it stops, or when the simulated disk of a test
 * crashes. */
bool store_alive(fc_store *s);
/* Wait for background progress, or run one step in single-threaded mode. Returns 0, an error, or 1 if no step could
 * run. REQUIRES: s->lock is held; it is released temporarily. */
int store_progress(fc_store *s, const struct timespec *until);

/* Compaction support */

uint64_t store_now_ms(fc_store *s);
/* Wake the compaction thread. REQUIRES: s->lock is held. */
void store_schedule_compaction(fc_store *s);
/* Return a malloc'd ascending array of snapshot sequence numbers, or NULL if out of memory. REQUIRES: s->lock is
 * held. */
uint64_t *store_snapshots(fc_store *s, size_t *n);
fc_table_options store_table_options(const fc_codecs *codecs, fc_hash_key hash_key, uint32_t keyspace,
                                     const fc_store_keyspace_options *o, uint64_t number);
