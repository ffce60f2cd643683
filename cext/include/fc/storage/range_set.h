/* An immutable, thread-safe set of range tombstones.
 *
 * The set is an implicit interval tree: an array sorted by begin key, in which each node stores the largest end key of
 * its subtree. Memory is linear in the number of ranges, whereas fragmenting them could be quadratic.
 *
 * A lookup result is valid between two adjacent range boundaries, so scans can cache it (fc_range_cover_contains).
 *
 * Key bytes are borrowed and must outlive the set. Empty ranges (end <= begin) cover nothing. */
#pragma once

#include "fc/storage/ikey.h"

typedef struct fc_range {
    fc_slice begin, end;
    uint64_t seq;
} fc_range;

typedef struct fc_range_set {
    const fc_range *ranges;     /* Sorted by begin key, then sequence number. */
    const fc_slice *max_end;    /* Largest end key in the subtree rooted at ranges[i]. */
    const fc_slice *boundaries; /* All begin and end keys, sorted. */
    size_t n;
} fc_range_set;

/* Result of a range tombstone lookup, valid for all keys in [from, until). `seq` belongs to the newest visible covering
 * tombstone, or is 0 if there is none. */
typedef struct fc_range_cover {
    uint64_t seq;
    fc_slice from, until;
    bool from_open, until_open; /* Set if the interval has no lower or no upper bound, respectively. */
    bool known;
} fc_range_cover;

/* Return the bytes of 8-byte-aligned memory that fc_range_set_init needs for `n` ranges. */
size_t fc_range_set_bytes(size_t n);
/* Build a set in `memory` from `n` unsorted ranges. */
void fc_range_set_init(fc_range_set *s, void *memory, const fc_range *ranges, size_t n);

/* Return the sequence number of the newest tombstone that covers `key` at `snapshot`, or 0. */
uint64_t fc_range_set_seq(const fc_range_set *s, fc_slice key, uint64_t snapshot);
/* Look up `key` like fc_range_set_seq, and also report the key interval for which the result is valid. */
void fc_range_set_cover(const fc_range_set *s, fc_slice key, uint64_t snapshot, fc_range_cover *out);

/* Combine two lookup results for one key into `c`: keep the newer tombstone and intersect the intervals. */
void fc_range_cover_combine(fc_range_cover *c, const fc_range_cover *other);

/* Return whether the cached lookup result `c` is also valid for `key`. */
static inline bool fc_range_cover_contains(const fc_range_cover *c, fc_slice key)
{
    return c->known && (c->from_open || fc_key_compare(c->from, key) <= 0) &&
           (c->until_open || fc_key_compare(key, c->until) < 0);
}
