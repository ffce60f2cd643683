/* The keyspace struct and low-level entry operations. Collection code needs only internal.h. */
#pragma once

#include "dict.h"
#include "table.h"

#define TABLES (FC_SYSTEM_DB + 1) /* Number of databases, including the system database. */

typedef struct lazy_free {
    void *value;
    kv_type type;
} lazy_free;

/* The running checksum of one value (checksum.c). */
typedef struct value_checksum {
    uint64_t key; /* Hash of the key's name, type and expiry time. */
    uint64_t sum, items;
    /* Checksum of the first item of a (field, value) or (score, member) pair, kept until the second item is read. */
    uint64_t first;
    bool started;
} value_checksum;

typedef struct keyspace_checksum {
    /* Hashes of the keys that were checksummed early because they were about to change. NULL if no checksum is
     * running. */
    struct dict *counted;
    uint64_t now_ms, sum;
    size_t work; /* Approximate bytes hashed by the current call of fc_keyspace_checksum_next. */
    fc_grow scratch;
} keyspace_checksum;

/* A point-in-time view of a large collection, which a snapshot serializes incrementally. */
typedef struct view {
    void *value;
    kv_type type;
    bool orphaned; /* The key was overwritten or deleted, so the snapshot must free `value` after writing it. */
    fc_grow head;
    value_checksum checksum;
} view;

typedef struct trial {
    bool on;
    fc_grow log; /* Array of undo_record. */
    uint64_t changes, retained;
    /* Saved keyspace fields, which fc_keyspace_trial_rollback restores. */
    uint64_t now_ms, paused_until_ms, index, total_bytes;
    fc_keyspace_stats stats;
    struct {
        uint64_t keys, expires, bytes, footprint;
    } tables[TABLES];
    uint8_t db; /* The database to which the newest undo record applies. */
} trial;

typedef struct access_state {
    uint32_t now; /* The current time, in the format of entry.accessed. */
    bool tracked; /* Accesses are counted or reported. */
    fc_eviction_options options;
    uint64_t rng;
    fc_grow reads; /* The next result of fc_keyspace_take_reads. */
} access_state;

/* A key that may be evicted. It is identified by its hash, because its entry may move or be deleted. */
typedef struct candidate {
    uint64_t score, hash;
    uint32_t accessed;
    uint8_t db;
} candidate;

#define POOL_SIZE 32u

typedef struct eviction_pool {
    uint32_t count;
    uint8_t mark;
    uint64_t cursors[FC_DATABASES];
    candidate candidates[POOL_SIZE];
} eviction_pool;

struct fc_keyspace {
    table *t;             /* The table of the selected database. */
    uint8_t db;           /* The selected database. */
    uint32_t allocated;   /* Bit mask of the databases that have a table. Tables are allocated on first use. */
    uint32_t observed;    /* FC_NOTIFY_* bits. */
    uint64_t skipped_ms;  /* Keys that had expired at this time have no `expired` event. */
    uint64_t other_bytes; /* Logical size of the databases that are not selected. */
    fc_hash_key key;
    uint64_t now_ms;          /* Time of the last write. Keys that have expired by then may be freed. */
    uint64_t paused_until_ms; /* `now_ms` does not advance before this time (PAUSEEXPIRY). */
    uint64_t index;           /* Log index of the last write. */
    bool count_lookups;       /* A read command is running, so lookups count as hits or misses. */
    const char *soft_limit_error, *hard_limit_error; /* See fc_keyspace_options. */
    fc_keyspace_stats stats;
    const fc_keyspace_ops *ops;
    void *owner;
    /* The keys to which the current command may have added data for blocked clients (events.c). */
    fc_grow ready;
    access_state access;
    fc_grow expanded; /* Hashes of the small collections that are waiting to be compacted. */
    table *tables[TABLES];
    trial trial;
    table *flushed;
    lazy_free *lazy_free; /* Large collections that are being freed incrementally. */
    uint32_t lazy_free_n, lazy_free_capacity;
    struct {
        bool on;
        table *from[TABLES]; /* The table that each database had when the snapshot began, or NULL. */
        uint8_t db;          /* The database that is being scanned; TABLES once the scan is complete. */
        uint64_t since;      /* Log index of the snapshot. Keys with a later version are new or already serialized. */
        uint64_t at;         /* Cursor of the snapshot's scan of the hash table. */
        /* Serialized old values of keys that commands changed before the snapshot's scan reached them. */
        fc_grow buffered;
        size_t emitted;     /* Bytes of `buffered` already written to the snapshot. */
        bool has_failed;    /* An old value did not fit in `buffered`, so the snapshot can only be ended. */
        struct dict *saved; /* Identifies the collections that were serialized before a command edited them. */
        view *views;
        uint32_t view_n, view_capacity;
        keyspace_checksum checksum;
    } snapshot;
    eviction_pool eviction;
    uint64_t expected_keys; /* Set by fc_keyspace_reserve. */
    fc_grow parts;          /* Accumulated parts of the large value being loaded. */
    bool salvaging;         /* A corrupt snapshot is being loaded, and some of its data had to be skipped. */
    bool parts_suspect;     /* Corrupt snapshot data was skipped, so the next multi-part value may be incomplete. */
};

/* Loops over the numbers of the databases that have a table, in ascending order. */
#define FOR_DATABASES(k, db)                                                         \
    for (uint32_t db##_left = (k)->allocated; db##_left; db##_left &= db##_left - 1) \
        for (uint8_t db = (uint8_t)__builtin_ctz(db##_left), db##_once = 1; db##_once; db##_once = 0)

/* Does what ks_select does, without a function call if the database is already selected. */
static inline void use_database(fc_keyspace *k, uint8_t db)
{
    if (FC_UNLIKELY(db != k->db))
        ks_select(k, db);
}
/* Returns the logical size of the keys in all databases. */
static inline uint64_t total_bytes(const fc_keyspace *k) { return k->t->bytes + k->other_bytes; }

static inline fc_timer *entry_timer(const entry *e)
{
    return (fc_timer *)(void *)((char *)(uintptr_t)e - sizeof(fc_timer));
}
/* Returns the size of the expiry timer that precedes the entry in memory, or 0 if the entry has none. */
static inline size_t entry_head(const entry *e) { return e->flags & HAS_TIMER ? sizeof(fc_timer) : 0; }
static inline entry *entry_of_timer(fc_timer *t) { return (entry *)(void *)((char *)t + sizeof *t); }
/* Returns the expiry time in Unix milliseconds, or 0 if the key has no TTL. */
static inline uint64_t entry_expires(const entry *e) { return e->flags & EXPIRES ? entry_timer(e)->at : 0; }

/* Returns `now_ms`, or the time of the last write if that is later, so that no command runs at a time before the last
 * write. While expiry is paused, the time stands still. */
static inline uint64_t time_of(const fc_keyspace *k, uint64_t now_ms)
{
    return now_ms > k->now_ms && now_ms >= k->paused_until_ms ? now_ms : k->now_ms;
}
/* Returns the current Unix time in milliseconds, for computing remaining TTLs and omitting expired keys from listings.
 * It is the maximum of the wall clock, the command's timestamp and the last write's timestamp. */
static inline uint64_t clock_of(const fc_keyspace *k, const fc_call *call)
{
    return time_of(k, call->clock_ms > call->now_ms ? call->clock_ms : call->now_ms);
}
static inline bool is_expired(const entry *e, uint64_t now_ms)
{
    return FC_UNLIKELY(e->flags & EXPIRES) && entry_timer(e)->at <= now_ms;
}

/* Returns the expiry times of a hash's fields, or NULL. A hash in compact form has none. */
static inline const zset *deadlines_of(const entry *e)
{
    if (e->type != KV_HASH || e->value == NULL)
        return NULL;
    return ((const dict *)e->value)->deadlines;
}
static inline bool has_expired_fields(const entry *e, uint64_t now_ms)
{
    return FC_UNLIKELY(deadlines_of(e) != NULL) && first_deadline(deadlines_of(e)) <= now_ms;
}

/* --- entry.c ------------------------------------------------------------------------------------------------------ */

/* Looks up an unexpired key without removing expired entries, updating statistics or expanding its value. */
entry *ks_peek(const fc_keyspace *k, fc_slice key, uint64_t now_ms);

static inline fc_slice string_of(const entry *e)
{
    if (e->flags & EXTERNAL)
        return (fc_slice){e->external->p, e->external->n};
    return (fc_slice){e->bytes + e->key_n, e->inlined.n};
}
/* Sets `key` to a string. `e` is its current entry or NULL; `keep` preserves the TTL. Returns the entry, which may have
 * moved. */
entry *ks_put_string(fc_keyspace *k, fc_slice key, entry *e, fc_slice value, bool keep, const fc_call *call);
/* Overwrites part of a string, which is created or padded with zero bytes if necessary. Returns the entry, which may
 * have moved. */
entry *ks_overwrite_string(fc_keyspace *k, fc_slice key, entry *e, size_t offset, fc_slice text, const fc_call *call);

/* Sets the expiry time; 0 removes it. Returns the entry, which may have moved. The caller must call ks_before_change
 * and ks_after_change. */
entry *ks_set_expiry(fc_keyspace *k, entry *e, uint64_t at_ms);

/* Clones an entry of any database, with its expiry, under `key` of the selected database, which must not exist. */
entry *ks_copy_entry(fc_keyspace *k, const entry *from, fc_slice key, const fc_call *call);
/* Moves an entry to `key` of database `db`, which must not exist. Selects that database. */
entry *ks_rename_entry(fc_keyspace *k, entry *e, uint8_t db, fc_slice key, const fc_call *call);

const collection_ops *ks_ops_of(kv_type type);
const char *ks_type_name(kv_type type);
/* Returns the logical size of a key (see invariant 6 in fc/kv/keyspace.h). */
uint64_t entry_bytes(const entry *e);
uint64_t entry_value_bytes(const entry *e); /* Returns the value's part of entry_bytes. */
/* Returns the heap memory that a key occupies, including its share of the hash table. */
uint64_t entry_footprint(const entry *e);
/* Returns the bytes that follow the key in the entry's allocation and belong to its value. */
uint32_t entry_inline_size(const entry *e);
/* These functions add a key's sizes to the totals of the selected database, or subtract them. */
void ks_count_entry(fc_keyspace *k, const entry *e);
void ks_uncount_entry(fc_keyspace *k, const entry *e);
/* Reallocates an entry with `capacity` bytes after its key, and returns its new address. */
entry *ks_resize_entry(fc_keyspace *k, entry *e, uint32_t capacity);

/* Frees only the entry's value. Large collections are freed lazily. */
void ks_free_value(fc_keyspace *k, entry *e);
void ks_free_collection(fc_keyspace *k, kv_type type, void *value);

/* --- database.c --------------------------------------------------------------------------------------------------- */

/* Makes `t` the table of database `db`, and returns the previous one. If `t` is NULL, allocates an empty table. */
table *ks_replace_table(fc_keyspace *k, uint8_t db, table *t);
/* Deletes all keys of a database in constant time. Their memory is freed lazily. */
void ks_flush_database(fc_keyspace *k, uint8_t db);
/* Exchanges the contents of two databases in constant time. */
void ks_exchange_tables(fc_keyspace *k, uint8_t a, uint8_t b);

/* --- events.c ----------------------------------------------------------------------------------------------------- */

/* Reports the event "keymiss". */
void ks_notify_miss(fc_keyspace *k, fc_slice key);
/* Removes the expired keys if their events are wanted. Call it before a flush or swap, which would otherwise lose those
 * events or attribute them to another database. */
void ks_notify_expired(fc_keyspace *k);
/* Reports that any key may have changed. */
void ks_notify_flushed(fc_keyspace *k);
/* Records that any key of database `db` may now have data for blocked clients. */
void ks_signal_database_ready(fc_keyspace *k, uint8_t db);
/* Passes the keys that were recorded as ready to fc_keyspace_ops.ready. */
void ks_report_ready(fc_keyspace *k);

/* --- field_expiry.c ----------------------------------------------------------------------------------------------- */

/* Records the earliest expiry time of a hash's fields in table.expiring. UINT64_MAX means none. */
void ks_index_deadlines(fc_keyspace *k, const entry *e, uint64_t first_ms);
/* Returns the earliest time in table.expiring of any database, or UINT64_MAX. */
uint64_t ks_next_field_expiry(const fc_keyspace *k);
/* Removes up to *limit fields that had expired by the time of the last write, and subtracts their number from *limit.
 * Returns false if that has deleted the key. */
bool ks_expire_fields(fc_keyspace *k, entry *e, uint64_t *limit);
/* Removes up to `limit` such fields from the selected database, and returns their number. */
uint64_t ks_remove_expired_fields(fc_keyspace *k, uint64_t limit);

/* --- compact.c ---------------------------------------------------------------------------------------------------- */

void ks_expand_compact(fc_keyspace *k, entry *e);
/* Makes e->value usable until the end of the command. The entry does not move. */
static inline void ks_expand(fc_keyspace *k, entry *e)
{
    if (FC_UNLIKELY(e->compact) && e->value == NULL)
        ks_expand_compact(k, e);
}
/* Queues a collection for compaction, if it is small. */
void ks_compact_later(fc_keyspace *k, entry *e);
/* Compacts a collection if that saves memory. Returns the entry, which may have moved. */
entry *ks_compact(fc_keyspace *k, entry *e);
/* Compacts the queued collections, if `all` is set or the queue is full. Call it between commands. */
void ks_compact_queued(fc_keyspace *k, bool all);
/* These functions describe the compact form. REQUIRES: e->compact. */
size_t ks_compact_size(const entry *e);
uint64_t ks_compact_logical_bytes(const entry *e);
/* Serializes a collection in either form, as collection_ops.write does. */
int ks_write_collection(const entry *e, fc_grow *out);

/* --- snapshot_write.c --------------------------------------------------------------------------------------------- */

void ks_snapshot_before_change(fc_keyspace *k, const entry *e);
/* Returns true if the running snapshot still needs `value`, in which case the snapshot takes ownership of it. */
bool ks_snapshot_adopt(fc_keyspace *k, const void *value);

/* --- undo.c: only for use between fc_keyspace_trial_begin and the rollback ---------------------------------------- */

void ks_trial_entry_added(fc_keyspace *k, entry *e);
void ks_trial_before_change(fc_keyspace *k, entry *e);
/* Saves the old contents in the undo log before `n` bytes of a string are overwritten at `offset`. */
void ks_trial_before_overwrite(fc_keyspace *k, entry *e, size_t offset, size_t n);
/* Moves the table that a flush replaced into the undo log, which takes ownership of it. */
void ks_trial_table_flushed(fc_keyspace *k, uint8_t db, table *old);
void ks_trial_tables_exchanged(fc_keyspace *k, uint8_t a, uint8_t b);

/* --- sweep.c ------------------------------------------------------------------------------------------------------ */

/* Removes an entry that had expired by the time of the last write. */
void ks_expire_entry(fc_keyspace *k, entry *e);
/* Removes up to `limit` keys and fields, of any database, that had expired by the time of the last write (k->now_ms),
 * and returns their number. */
uint64_t ks_remove_expired(fc_keyspace *k, uint64_t limit);
/* Frees about `items` items of deleted data: first from large deleted collections, then from hash tables that FLUSHALL
 * discarded. Returns false if there was nothing to free. */
bool ks_lazy_free_step(fc_keyspace *k, uint32_t items);

/* --- limits.c ----------------------------------------------------------------------------------------------------- */

/* Returns whether the size of all unexpired keys plus `extra` bytes exceeds `limit` bytes. A limit of 0 means
 * unlimited. */
bool ks_exceeds_limit(fc_keyspace *k, uint64_t extra, uint64_t limit);

/* A growable array of entries. Commands collect their results in it, because a RESP array must start with its
 * length. */

typedef struct entry_array {
    entry **at;
    size_t n, capacity;
} entry_array;

static inline void entry_array_add(entry_array *array, entry *e)
{
    if (array->n == array->capacity) {
        array->capacity = array->capacity ? array->capacity * 2 : 16;
        array->at = ks_realloc(array->at, array->capacity * sizeof(entry *));
    }
    array->at[array->n++] = e;
}
