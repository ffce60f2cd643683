/* Iterator and point lookup interfaces shared by memtables, tables and merging iterators.
 *
 * Iterators yield all versions and point tombstones in internal key order (fc/storage/ikey.h). Range tombstones are
 * separate (fc/storage/range_set.h).
 *
 * Invariants:
 *   1. If `valid` is set, key, tag and value describe the current entry until the next call.
 *   2. Otherwise `error` is 0 at the end of the data, and negative after a failure.
 *   3. next and prev require `valid`. first, last and seek also work after an error.
 *   4. A bounded iterator yields only keys in [lower, upper).
 *
 * An iterator is not thread-safe, but several may read one source concurrently. */
#pragma once

#include "fc/base/hash.h"
#include "fc/storage/ikey.h"

/* A memory_only read needs disk I/O. Retry on a thread that may block. An iterator must be repositioned. */
#define FC_EWOULDREAD (-10201)

typedef struct fc_iter fc_iter;

typedef struct fc_iter_ops {
    void (*seek)(fc_iter *it, fc_slice user, uint64_t tag); /* Move to the first entry >= the internal key. */
    void (*first)(fc_iter *it);
    void (*last)(fc_iter *it);
    void (*next)(fc_iter *it);
    void (*prev)(fc_iter *it);
    void (*close)(fc_iter *it);
} fc_iter_ops;

/* Base type of an iterator. Each implementation embeds it as the first member of its own struct. */
struct fc_iter {
    const fc_iter_ops *ops;
    fc_slice key, value;
    uint64_t tag;
    int error;
    bool valid;
};

static inline void fc_iter_seek(fc_iter *it, fc_slice user, uint64_t tag) { it->ops->seek(it, user, tag); }
static inline void fc_iter_first(fc_iter *it) { it->ops->first(it); }
static inline void fc_iter_last(fc_iter *it) { it->ops->last(it); }
static inline void fc_iter_next(fc_iter *it) { it->ops->next(it); }
static inline void fc_iter_prev(fc_iter *it) { it->ops->prev(it); }
static inline void fc_iter_close(fc_iter *it)
{
    if (it)
        it->ops->close(it);
}

/* Read options. Iterators keep a pointer to this struct and reread it on every call. */
typedef struct fc_read_options {
    bool memory_only;   /* Fail with FC_EWOULDREAD instead of blocking on disk I/O. */
    bool no_fill_cache; /* Do not add blocks to the cache (for compactions and backups). */
    bool bounded_below, bounded_above;
    fc_slice lower, upper; /* User key bounds. The caller must keep their bytes valid. */
} fc_read_options;

/* Point lookups */

/* A lookup key with its hash, which is computed once for all memtables and tables. */
typedef struct fc_lookup {
    fc_slice key;
    uint64_t snapshot; /* Highest visible sequence number. */
    uint64_t now_ms;   /* Values that expire by this time are treated as deleted. */
    fc_hash_key hash_key;
    uint64_t hash;
    bool memory_only, no_fill_cache;
} fc_lookup;

static inline fc_lookup fc_lookup_of(fc_slice key, uint64_t snapshot, uint64_t now_ms, const fc_hash_key *hash_key)
{
    return (fc_lookup){key, snapshot, now_ms, *hash_key, fc_hash(hash_key, key.p, key.n), false, false};
}

/* Lookup results. Sources are searched from newest to oldest until one finds a value or a deletion. */
enum {
    FC_ABSENT = 0, /* This memtable or table does not have the key; search the next older one. */
    FC_FOUND = 1,
    FC_DELETED = 2, /* The key is deleted, expired or covered by a range tombstone. */
};

struct fc_block;

typedef struct fc_found {
    fc_slice value;         /* The user's value, without the expiry time that may be stored before it. */
    uint64_t tag;           /* The entry's packed sequence number and type, or 0 if a range tombstone covers the key. */
    uint64_t expires_ms;    /* Expiry in Unix milliseconds, or 0 for none. */
    struct fc_block *block; /* Block that pins `value`, or NULL. Release it with fc_block_release. */
} fc_found;

/* Split a stored value into the user value and expiry time. Returns false if the expiry prefix is truncated. */
static inline bool fc_value_split(uint64_t tag, fc_slice stored, fc_slice *value, uint64_t *expires_ms)
{
    *value = stored;
    *expires_ms = 0;
    if (fc_tag_type(tag) != FC_KEY_EXPIRING)
        return true;
    if (stored.n < FC_EXPIRY_BYTES)
        return false;
    *expires_ms = fc_get64(stored.p);
    *value = (fc_slice){stored.p + FC_EXPIRY_BYTES, stored.n - FC_EXPIRY_BYTES};
    return true;
}

/* Return whether the entry is a value that has not expired. */
static inline bool fc_value_is_live(uint64_t tag, uint64_t expires_ms, uint64_t now_ms)
{
    return fc_tag_type(tag) != FC_KEY_DELETE && (fc_tag_type(tag) != FC_KEY_EXPIRING || expires_ms > now_ms);
}

/* Seek to the last entry before the internal key. */
static inline void fc_iter_seek_before(fc_iter *it, fc_slice user, uint64_t tag)
{
    fc_iter_seek(it, user, tag);
    if (it->valid)
        fc_iter_prev(it);
    else if (it->error == 0)
        fc_iter_last(it);
}
