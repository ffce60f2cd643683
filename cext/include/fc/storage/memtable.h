/* The memtable: a sorted, multi-version write buffer with one writer and lock-free readers.
 *
 * It keeps three structures in fixed-size memory:
 *   - A skip list of user keys (fc/ds/skiplist.h). Each key has a head word that refers to its newest version.
 *   - Version chains, newest first, with skew-binary jump pointers (Myers, "An applicative random-access stack", 1983).
 *     Searching a million versions takes about 40 steps. Overwrites need no skip list insertion.
 *   - A hash index from key to head word, so a point lookup costs three cache misses at any size.
 *
 * LevelDB's skip list of internal keys was rejected: it needs a node per version, longer keys and a custom comparator.
 *
 * Range tombstones are kept in sets (fc/storage/range_set.h) of size 1, 2, 4, ... that merge like the carries of a
 * binary counter. Insertion is cheap, and a read checks about log2(n) sets.
 *
 * Invariants:
 *   1. Writes have strictly increasing sequence numbers.
 *   2. A failed call changes nothing. Operations approved by fc_memtable_has_space do not run out of space.
 *   3. Published entries never change or move until fc_memtable_free.
 *   4. A reader at snapshot S sees exactly the writes up to S, if S was published with a release store after them.
 *
 * The writer's functions require external synchronization. All others may run concurrently with the writer. The
 * caller manages the memtable's lifetime. */
#pragma once

#include "fc/storage/iter.h"
#include "fc/storage/range_set.h"

typedef struct fc_memtable fc_memtable;

enum {
    FC_MEMTABLE_EFULL = -10301,  /* The memtable is full. */
    FC_MEMTABLE_EORDER = -10302, /* The sequence number does not increase, or exceeds FC_SEQ_MAX. */
    FC_MEMTABLE_ESIZE = -10303,  /* A size is out of range, or the entry type is unknown. */
};

#define FC_MEMTABLE_MIN_BYTES 65536u
#define FC_MEMTABLE_MAX_BYTES (32ull << 30)
/* Maximum bytes that one write needs in addition to its key and value. The worst case is a write that grows the skip
 * list. */
#define FC_MEMTABLE_OPERATION_BYTES 512u

typedef struct fc_memtable_stats {
    uint64_t entries, keys, deletes, ranges;
    uint64_t first_seq, last_seq; /* Lowest and highest sequence number. Both are 0 if the memtable is empty. */
    uint64_t bytes;               /* Memory counted against bytes_max. */
    uint64_t data_bytes;          /* Total size of keys and values. */
} fc_memtable_stats;

/* Create a memtable whose memory grows on demand up to `bytes_max`. Its hash index takes another 1/16 to 1/8 of that.
 * About 2 * bytes_max of address space is reserved in advance. `hash_key` must match fc_lookup.hash_key. Returns NULL
 * if out of memory or if `bytes_max` is out of range. */
fc_memtable *fc_memtable_new(uint64_t bytes_max, const fc_hash_key *hash_key);
void fc_memtable_free(fc_memtable *m);

/* Return whether a batch is guaranteed to fit. `operations` is its number of operations, `ranges` is how many of them
 * are range deletions, and `bytes` is the total size of its keys and values. Only the writer may call this. */
bool fc_memtable_has_space(const fc_memtable *m, uint64_t operations, uint64_t ranges, uint64_t bytes);
/* Add an entry of type FC_KEY_VALUE, FC_KEY_EXPIRING (value prefixed with its expiry) or FC_KEY_DELETE. Returns 0 or an
 * FC_MEMTABLE_E* error. Only the writer may call this. */
int fc_memtable_add(fc_memtable *m, uint64_t seq, fc_key_type type, fc_slice key, fc_slice value);
/* Request huge pages for a memtable that will be filled quickly. Throughput improves, but each page fault takes
 * longer. */
void fc_memtable_use_huge_pages(fc_memtable *m);
/* Prefetch the memory needed to insert `keys`. Only the memtable's writer thread may call this. */
void fc_memtable_prefetch(const fc_memtable *m, const fc_slice *keys, size_t n);
/* Add a range tombstone that deletes older entries in [begin, end). Only the memtable's writer thread may call this. */
int fc_memtable_delete_range(fc_memtable *m, uint64_t seq, fc_slice begin, fc_slice end);

/* Look up a key. Returns FC_FOUND, FC_DELETED or FC_ABSENT. */
int fc_memtable_get(const fc_memtable *m, const fc_lookup *lookup, fc_found *out);

/* Create an iterator, or return NULL if out of memory. `read_options` may be NULL; only its bounds are used. */
fc_iter *fc_memtable_iter(const fc_memtable *m, const fc_read_options *read_options);

bool fc_memtable_has_ranges(const fc_memtable *m);
/* Find the newest range tombstone that covers `key` at `snapshot`. */
void fc_memtable_cover(const fc_memtable *m, fc_slice key, uint64_t snapshot, fc_range_cover *out);
/* Copy up to `max` range tombstones to `out`, unordered, and return the total count. Keys point into the memtable. */
size_t fc_memtable_ranges(const fc_memtable *m, fc_range *out, size_t max);

uint64_t fc_memtable_bytes(const fc_memtable *m);
void fc_memtable_get_stats(const fc_memtable *m, fc_memtable_stats *out);
