/* State shared by compaction.c (entry filtering), output.c (output tables) and range_tombstones.c (fragmentation). */
#pragma once

#include "fc/storage/compaction.h"
#include "storage/lsm/bytes.h"

/* A snapshot stripe: the sequence numbers between two consecutive snapshots, (snapshots[i - 1], snapshots[i]]. The last
 * stripe has no upper bound. Readers can see only the newest version of a key in each stripe. */
typedef struct stripe {
    size_t number;
    fc_range *fragments; /* Sorted, disjoint range tombstone fragments. */
    size_t n;
    size_t read_index; /* Index of the first range tombstone in `fragments` that ends after the current input key. */
    /* Index of the first range tombstone in `fragments` that is not yet completely written to the output tables. */
    size_t write_index;
} stripe;

struct fc_compaction {
    fc_compaction_options options;
    fc_iter *merge;
    uint64_t *snapshots;
    /* The range tombstones, grouped by the interval between snapshots (stripe) in which they were written, oldest
     * first. Stripes without any are omitted. */
    stripe *stripes;
    size_t stripes_n;
    fc_compaction_counts counts;
    int error;
    bool begun, done;

    bytes key; /* User key of the previous entry. */
    bool key_known, key_written;
    size_t key_stripe;
    uint32_t covered; /* Number of consecutive entries that a range tombstone has deleted. */

    fc_table_writer *writer; /* Writer of the current output, or NULL. */
    fc_compaction_output *outputs;
    size_t outputs_n, outputs_cap;
    /* Key at which the current output table starts. Range tombstones are cut so that they do not start before it. */
    bytes from;
    /* First table in the level below the output level that starts after the last written key. */
    size_t grandparent_index;
    uint64_t grandparent_bytes; /* Bytes in the level below the output level that the current output table overlaps. */
};

/* Split `n` possibly overlapping range tombstones into disjoint fragments, keeping the newest tombstone for each key.
 * All of them must be visible to the same snapshots. The caller frees *out. Returns 0 or -ENOMEM. */
int compact_fragment_ranges(const fc_range *ranges, size_t n, fc_range **out, size_t *out_n);

/* Write an entry to the output. `first` marks the first written version of its key. */
int compact_write(fc_compaction *c, bool first, fc_slice key, uint64_t tag, fc_slice value);
/* Write the remaining range tombstones and finish the last output. */
int compact_write_end(fc_compaction *c);

/* Return whether any level below the output level overlaps [from, to]. */
bool compact_overlaps_below(const fc_compaction *c, fc_slice from, fc_slice to);
