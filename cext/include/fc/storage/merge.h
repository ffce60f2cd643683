/* Iterators that combine several sources:
 *   - fc_level concatenates the disjoint tables of a level and opens their iterators lazily.
 *   - fc_merge_iter merges iterators in internal key order.
 *   - fc_view yields the live user keys and values at a snapshot, in either direction, like LevelDB's DBIter.
 *
 * Invariants:
 *   1. An error in any source ends the iteration with that error.
 *   2. A view yields exactly the keys that a point lookup would find, in order and once each.
 *   3. Internal keys are unique across sources. If one is duplicated, a view still yields it once.
 *   4. After FC_EWOULDREAD or FC_VIEW_ESKIPPED, next or prev in the same direction resumes where the view stopped.
 *   After FC_EWOULDREAD, clear memory_only first.
 *   5. After several keys under one range tombstone, sources with no newer data seek past the range.
 *
 * Iterators are not thread-safe. Sources must outlive them. */
#pragma once

#include "fc/storage/memtable.h"
#include "fc/storage/table.h"

/* Levels */

/* A sorted run of tables. REQUIRES: all versions of a user key and all range tombstones that cover it are in one table.
 * A range tombstone's end may equal the next table's smallest key. */
typedef struct fc_level {
    fc_table *const *tables; /* Sorted by key. Adjacent tables may share a boundary key. */
    size_t n;
    bool has_ranges;
    uint64_t last_seq;
} fc_level;

/* Initialize a level that borrows `tables`. This is O(n), so call it when the set of tables changes, not for every
 * read. */
void fc_level_init(fc_level *l, fc_table *const *tables, size_t n);
/* Return the index of the first table whose largest key is >= the user key `user`, or l->n if there is none. */
size_t fc_level_find(const fc_level *l, fc_slice user);
/* Look up a key in the level. This searches one table, or two if the key is on the boundary between them. Returns
 * FC_FOUND, FC_DELETED, FC_ABSENT or an error. */
int fc_level_get(const fc_level *l, const fc_lookup *lookup, fc_found *out);
/* Create an iterator over the level. Returns NULL if out of memory. */
fc_iter *fc_level_iter(const fc_level *l, const fc_read_options *read_options);
/* Find the level's newest range tombstone that covers `key` at `snapshot`. */
void fc_level_cover(const fc_level *l, fc_slice key, uint64_t snapshot, fc_range_cover *out);

/* Merging iterator */

typedef struct fc_source {
    fc_iter *points;
    uint64_t last_seq; /* Upper bound on the source's sequence numbers. */
    /* Finds the range tombstone that covers a key. NULL if the source has none. */
    void (*cover)(const void *owner, fc_slice key, uint64_t snapshot, fc_range_cover *out);
    const void *owner;
} fc_source;

/* Wrap a memtable as an input for a merging iterator. If out of memory, the result's `points` iterator is NULL, and
 * functions that receive it fail. Take the read snapshot before this call, because range tombstones added afterwards
 * may be missed. */
fc_source fc_source_memtable(const fc_memtable *m, const fc_read_options *read_options);
fc_source fc_source_table(fc_table *t, const fc_read_options *read_options);
fc_source fc_source_level(const fc_level *l, const fc_read_options *read_options);

#define FC_SOURCES_MAX 4096u

/* Create a merging iterator. Takes ownership of the source iterators, even on failure. Returns NULL if out of memory or
 * if `n` exceeds FC_SOURCES_MAX. */
fc_iter *fc_merge_iter(const fc_source *sources, size_t n);

/* Snapshot view */

enum {
    FC_VIEW_ESKIPPED = -10601, /* The call skipped skip_max entries without finding a live key. */
};

typedef struct fc_view_options {
    uint64_t snapshot;
    uint64_t now_ms;
    uint32_t skip_max; /* Entries that one call may skip before FC_VIEW_ESKIPPED. 0 is unlimited. */
} fc_view_options;

typedef struct fc_view {
    fc_slice key, value; /* The current entry. Valid until the view is moved or closed. */
    uint64_t tag;        /* Sequence number and type of the current entry. */
    uint64_t expires_ms; /* Expiry in Unix milliseconds, or 0 for none. */
    uint64_t skipped;    /* Total deleted, overwritten or invisible entries skipped. */
    int error;
    bool valid;
} fc_view;

/* Create a view. Takes ownership of the source iterators, even on failure. Returns NULL if out of memory. */
fc_view *fc_view_open(const fc_source *sources, size_t n, const fc_view_options *options);
void fc_view_close(fc_view *v);

void fc_view_first(fc_view *v);
void fc_view_last(fc_view *v);
void fc_view_seek(fc_view *v, fc_slice key);      /* Move to the first key >= `key`. */
void fc_view_seek_back(fc_view *v, fc_slice key); /* Move to the last key <= `key`. */
/* Move to the next or previous key. REQUIRES: the view is valid, or failed with FC_EWOULDREAD or FC_VIEW_ESKIPPED. */
void fc_view_next(fc_view *v);
void fc_view_prev(fc_view *v);
