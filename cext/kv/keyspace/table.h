/* The hash table of one database, which maps keys to entries.
 *
 * It uses linear hashing (Litwin 1980): an insert that exceeds the load factor splits one bucket, so growth needs no
 * pause and no second table. A bucket is one cache line with six entries and a one-byte hash tag for each. A lookup
 * thus costs two cache misses, for the bucket and the entry; a tag matches falsely in 1 of 256 cases.
 *
 * A key's position is its bit-reversed hash. At any table size, a bucket covers an interval of positions, and a split
 * halves it. A scan (SCAN or a snapshot) therefore needs only a position as its cursor. It visits each key that exists
 * throughout exactly once, or possibly twice if the table shrinks. */
#pragma once

#include <string.h>

#include "fc/ds/wheel.h"
#include "internal.h"

enum { /* Bits of entry.flags. */
       EXPIRES = 1,
       /* Space for an expiry timer precedes the entry in memory, even if the key currently has no TTL. */
       HAS_TIMER = 2,
       EXTERNAL = 4, /* The string has its own allocation. */
       EDITED = 8,   /* Modified by APPEND or SETRANGE, so OBJECT ENCODING reports "raw", as in Redis. */
       /* These flags are set only while changes are recorded in the undo log (undo.h). */
       SAVED = 16,    /* The undo log can restore this key. */
       BORROWED = 32, /* The value is shared with the undo log's copy of the entry and must not be freed. */
       TRACKED = 64,  /* The collection records its changes in the undo log. */
};

/* A string that is too long to be stored inline in its entry. */
typedef struct external_string {
    size_t n, capacity;
    char p[];
} external_string;

#define INLINE_MAX 4096u

struct entry {
    uint64_t version, hash;
    union {
        void *value; /* A hash, list, set, sorted set or stream. NULL if it exists only in compact form. */
        external_string *external;
        struct {
            uint32_t n, capacity;
        } inlined; /* A string stored directly after the key. */
    };
    uint32_t key_n;
    uint32_t accessed; /* See access.h. */
    uint8_t type : 3;
    uint8_t compact : 1; /* The collection's compact form follows the key (compact.c). */
    uint8_t queued : 1;  /* The entry is in fc_keyspace.expanded. */
    uint8_t counted : 1; /* `accessed` includes an access counter. */
    uint8_t victim : 2;  /* Equals eviction_pool.mark if the key's eviction is on its way through the log. */
    uint8_t flags;
    char bytes[];
};

#define BUCKET_SLOTS 6u

typedef struct bucket bucket;
struct bucket {
    entry *slot[BUCKET_SLOTS];
    bucket *next; /* Overflow bucket. */
    uint8_t tag[7], used;
};

typedef struct table table;
struct table {
    bucket *segment[48]; /* The bucket arrays. Array i has 2**i buckets; growth adds an array, so buckets never move. */
    uint64_t buckets, keys;
    uint64_t bytes, footprint; /* The sums of entry_bytes and entry_footprint. */
    /* The table's database when the running snapshot began. SWAPDB may have moved it since. */
    uint8_t snapshot_db;
    struct zset *expiring; /* The hashes that have fields with an expiry time, by the earliest one; or NULL. */
    fc_wheel wheel;        /* Expiry timers, in milliseconds. */
    table *next;           /* Next flushed table that is waiting to be freed. */
};

/* The table grows above this average number of keys per bucket. At this load, one bucket in ten overflows. */
#define LOAD_MAX 4u

void table_init(table *t, uint64_t now_ms);
entry *table_find(const table *t, uint64_t hash, fc_slice key);
/* Returns an entry with this hash, or NULL. */
entry *table_find_hash(const table *t, uint64_t hash);
/* Prefetches the buckets and entries for up to 16 hashes. */
void table_prefetch(const table *t, const uint64_t *hashes, uint32_t n);
/* Inserts an entry. Its key must not be in the table. */
void table_add(table *t, entry *e);
void table_remove(table *t, const entry *e);
/* Allocates buckets for `keys` keys. The table must be empty. */
void table_reserve(table *t, uint64_t keys);
/* Returns the slot that points to `e`, so that the caller can replace the entry. */
entry **table_slot(const table *t, const entry *e);

/* Returns the last bucket. To free a table in steps, repeatedly free this bucket's entries and call table_drop_last.
 * REQUIRES: the table has at least one bucket. */
bucket *table_last(const table *t);
void table_drop_last(table *t);

/* --- scan cursors --- */

static inline uint64_t reversed(uint64_t v)
{
    v = (v >> 1 & 0x5555555555555555ull) | (v & 0x5555555555555555ull) << 1;
    v = (v >> 2 & 0x3333333333333333ull) | (v & 0x3333333333333333ull) << 2;
    v = (v >> 4 & 0x0F0F0F0F0F0F0F0Full) | (v & 0x0F0F0F0F0F0F0F0Full) << 4;
    return __builtin_bswap64(v);
}
/* Returns the bucket for the scan cursor `position`, which starts at 0. *next receives the cursor of the next bucket,
 * or 0 after the last. */
bucket *table_bucket_at(const table *t, uint64_t position, uint64_t *next);
