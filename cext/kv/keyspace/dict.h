/* Storage for hashes (names with values) and sets (names only), with the same iteration order on all replicas.
 *
 * A small dict uses a compact encoding like Redis's listpack (pack.h), and a large one a hash table (member_table.h).
 * Items are in insertion order, except that removal from a large dict moves the last member into the gap. Modifying a
 * dict invalidates all slices that point into it, so never pass such a slice to a function that modifies the dict.
 *
 * A set that has only ever held integers, and at most DICT_INTSET_COUNT, is a sorted array instead (intset.h).
 *
 * Whether a dict is large determines its order, scan cursors, logical size and snapshot format, so the limits of a
 * small dict are part of the log format. A large hash with short strings stays in a pack up to DICT_PACK_FIELDS, to
 * save memory. It behaves exactly like a hash table, so replicas need not agree on that. Large sets always use a hash
 * table, because set operations do one lookup per member. */
#pragma once

#include <string.h>

#include "fc/proto/resp.h"
#include "zset.h"

#define DICT_SMALL_COUNT 128u  /* Maximum number of fields or members of a small dict. */
#define DICT_PACK_FIELDS 512u  /* Maximum number of hash fields in the compact encoding, as in Redis. */
#define DICT_PACK_TEXT 64u     /* Maximum bytes of a name or value in the compact encoding. */
#define DICT_INTSET_COUNT 512u /* Maximum number of members of a packed set of integers, as in Redis. */
#define DICT_DEADLINE_MAX \
    ((INT64_C(1) << 46) - 1) /* Latest expiry time of a field in Unix milliseconds, as in Redis. */

typedef struct dict {
    pack *pack; /* The compact encoding; NULL once the dict has grown into a hash table. */
    union {
        members *table;
        const fc_hash_key *key; /* Secret key of the hash function, kept for when the dict grows into a hash table. */
    };
    zset *deadlines;      /* The expiry times of fields (field_expiry.c). NULL until a field gets one. */
    uint8_t width;        /* Bytes per member if `pack` is a set of integers, and otherwise 0. */
    bool view_needs_mark; /* An incremental snapshot has yet to write DICT_MARK. */
    bool has_values;
    bool large; /* The dict has exceeded DICT_SMALL_COUNT or DICT_PACK_TEXT at some time. */
} dict;

typedef struct dict_item {
    fc_slice name, value;
} dict_item;

dict *dict_new(bool has_values, const fc_hash_key *key);
/* Creates a dict that owns the names, or the alternating names and values, in `p`. */
dict *dict_from_pack(pack *p, bool has_values, bool large, const fc_hash_key *key);
dict *dict_clone(const dict *d);
/* Frees up to `items` items, and finally the dict itself. Returns false if another call is needed. */
bool dict_free(void *d, uint32_t items);
uint64_t dict_bytes(const void *d);

/* Returns whether the dict is a set of integers that is stored as a sorted array (intset.h). */
static inline bool dict_is_intset(const dict *d) { return d->width != 0; }

static inline uint32_t dict_count(const dict *d)
{
    if (d->pack == NULL)
        return d->table->count;
    return d->pack->count >> d->has_values; /* A field with a value takes two entries. */
}

/* Returns whether `name` exists, and stores its value unless `value` is NULL. */
bool dict_find(const dict *d, fc_slice name, fc_slice *value);
/* Inserts or updates `name`. Returns true if it was inserted. */
bool dict_put(dict *d, fc_slice name, fc_slice value);
bool dict_remove(dict *d, fc_slice name);

/* Returns the expiry time of a field in Unix milliseconds, or 0 if it has none. */
uint64_t dict_deadline(const dict *d, fc_slice name);
/* Sets the expiry time of an existing field; 0 removes it. dict_put leaves it unchanged. */
void dict_set_deadline(dict *d, fc_slice name, uint64_t at_ms);
static inline uint32_t dict_deadline_count(const dict *d) { return d->deadlines ? zset_count(d->deadlines) : 0; }
/* Returns the lowest score of a sorted set of expiry times, or UINT64_MAX if it is empty or NULL. */
static inline uint64_t first_deadline(const zset *z)
{
    if (z == NULL)
        return UINT64_MAX;
    zset_item item;
    zset_iter iter = zset_from(z, 0, /*reverse=*/false);
    return zset_next(&iter, &item) ? (uint64_t)item.score : UINT64_MAX;
}

/* An iterator. Usage: dict_iter iter = {0}; while (dict_next(d, &iter, &item)) ... */
typedef struct dict_iter {
    uint32_t index, offset;
    char digits[FC_RESP_INTEGER_MAX]; /* The name of an item from a set of integers, until the next step. */
} dict_iter;
bool dict_next(const dict *d, dict_iter *iter, dict_item *item);
/* Returns an iterator that starts at `index`. REQUIRES: index <= dict_count(d). */
dict_iter dict_from(const dict *d, uint32_t index);

/* Returns the item at `index` in iteration order. It is valid until the end of the enclosing block. REQUIRES: index <
 * dict_count(d). */
#define dict_at(d, index) dict_item_at(d, index, &(dict_iter){0})
dict_item dict_item_at(const dict *d, uint32_t index, dict_iter *iter);

/* A serialized set of integers, or hash with expiry times, starts with this mark. Otherwise it would be an empty pack.
 * One more byte tells whether the dict is large. */
#define DICT_MARK "\0\0\0"
#define DICT_MARK_BYTES 4u
static inline bool dict_has_mark(const char *p, size_t n) { return n > DICT_MARK_BYTES && !memcmp(p, DICT_MARK, 3); }

/* Snapshot serialization. dict_write returns -1 if `out` cannot grow, and dict_read NULL if the data is corrupt. */
int dict_write(const void *d, fc_grow *out);
dict *dict_read(const char *p, size_t n, bool has_values, const fc_hash_key *key);
