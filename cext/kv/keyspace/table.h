/* table.h - entries by their keys.
 *
 * Linear hashing (Litwin 1980): each key that makes the table too full splits one bucket, so growing never stops
 * anybody, and never needs two tables. A bucket is a cache line with six entries and a byte of each one's hash, so a
 * lookup waits for memory twice: for the bucket, and for the entry that is the right one in all but one of 256 cases.
 *
 * Places in the table are those of the hash read from its lowest bit on. A bucket has all keys of an interval there,
 * whatever the size of the table, and splits into its halves. So a position is all that a walk must remember while the
 * table grows and shrinks under it (the cursor of SCAN, a copy): it meets each key that stays exactly once or, after
 * shrinking, twice.
 */
#ifndef FC_KV_KEYSPACE_TABLE_H
#define FC_KV_KEYSPACE_TABLE_H

#include <string.h>

#include "fc/ds/wheel.h"
#include "internal.h"

enum { /* entry.flags */
       EXPIRES = 1,
       HAS_TIMER = 2, /* there is room for one before the entry, whether it EXPIRES or not */
       FAR = 4,       /* a string in memory of its own: `far` */
       EDITED = 8, /* a string that APPEND or SETRANGE has touched: Redis calls its encoding "raw", and clients look */
       /* Only during a trial (undo.h): */
       SAVED = 16,    /* The undo log can restore this key. */
       BORROWED = 32, /* The value belongs to a saved entry and must not be freed. */
       TRACKED = 64,  /* The borrowed collection records its changes. */
};

/* A string too long to be moved with its entry. */
typedef struct far_string {
    size_t n, room;
    char p[];
} far_string;

#define NEAR_MAX 4096u

struct entry {
    uint64_t version, hash;
    union {
        void *value; /* collections */
        far_string *far;
        struct {
            uint32_t n, room;
        } near; /* a string behind the key */
    };
    uint32_t key_n;
    uint8_t type, flags;
    char bytes[];
};

#define BUCKET_SLOTS 6u

typedef struct bucket bucket;
struct bucket {
    entry *slot[BUCKET_SLOTS];
    bucket *next; /* when six were not enough */
    uint8_t tag[7], used;
};

typedef struct table table;
struct table {
    bucket *segment[48]; /* the i-th has 2**i buckets: none ever moves */
    uint64_t buckets, keys;
    uint64_t bytes;
    fc_wheel wheel; /* of entries that expire, by milliseconds */
    table *next;    /* of those that are given back */
};

#define LOAD_MAX 4u /* keys a bucket on average: one in ten needs a second */

void table_init(table *t, uint64_t now_ms);
entry *table_find(const table *t, uint64_t hash, fc_slice key);
/* Has the processor fetch what finding these needs. At most 16. */
void table_fetch(const table *t, const uint64_t *hashes, uint32_t n);
/* REQUIRES: no entry there has its key. */
void table_add(table *t, entry *e);
void table_remove(table *t, const entry *e);
/* Buckets for so many keys. REQUIRES: the table has none. */
void table_expect(table *t, uint64_t keys);
/* Where the table has an entry, so that another may take its place. */
entry **table_slot(const table *t, const entry *e);

/* To take a table apart: its last bucket, whose entries are the caller's now, and away with it.
 * REQUIRES: t->buckets. */
bucket *table_last(const table *t);
void table_drop_last(table *t);

/* --- positions */

static inline uint64_t reversed(uint64_t v)
{
    v = (v >> 1 & 0x5555555555555555ull) | (v & 0x5555555555555555ull) << 1;
    v = (v >> 2 & 0x3333333333333333ull) | (v & 0x3333333333333333ull) << 2;
    v = (v >> 4 & 0x0F0F0F0F0F0F0F0Full) | (v & 0x0F0F0F0F0F0F0F0Full) << 4;
    return __builtin_bswap64(v);
}
/* The bucket at a position, and the position behind it; 0: that was the last. */
bucket *bucket_at_position(const table *t, uint64_t position, uint64_t *next);

#endif
