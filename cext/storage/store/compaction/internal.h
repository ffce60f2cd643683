/* State shared by compaction.c (entry filtering), output.c (output tables) and range_tombstones.c (fragmentation). */
#ifndef FC_STORAGE_STORE_COMPACTION_INTERNAL_H
#define FC_STORAGE_STORE_COMPACTION_INTERNAL_H

#include "fc/storage/compaction.h"
#include "storage/lsm/bytes.h"

/* A snapshot stripe: the sequence numbers between two consecutive snapshots, (snapshots[i - 1], snapshots[i]]. The last
 * stripe has no upper bound. Readers can see only the newest version of a key in each stripe. */
typedef struct stripe {
    size_t number;
    fc_range *fragments; /* Sorted, disjoint range tombstone fragments. */
    size_t n;
    size_t read_index;  /* First fragment that ends after the current key. */
    size_t write_index; /* First fragment that is not completely written. */
} stripe;

struct fc_compaction {
    fc_compaction_options options;
    fc_iter *merge;
    uint64_t *snapshots;
    stripe *stripes; /* Stripes that have range tombstones, in ascending order. */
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
    bytes from; /* Lower bound of the current output, for clipping range tombstones. */
    /* First table in the level below the output level that starts after the last written key. */
    size_t grandparent_index;
    uint64_t grandparent_bytes; /* Bytes in the level below the output level that the current output table overlaps. */
};

/* Split one stripe's range tombstones into disjoint fragments. The caller frees *out. Returns 0 or -ENOMEM. */
int compact_fragment_ranges(const fc_range *ranges, size_t n, fc_range **out, size_t *out_n);

/* Write an entry to the output. `first` marks the first written version of its key. */
int compact_write(fc_compaction *c, bool first, fc_slice key, uint64_t tag, fc_slice value);
/* Write the remaining range tombstones and finish the last output. */
int compact_write_end(fc_compaction *c);

/* Return whether any level below the output level overlaps [from, to]. */
bool compact_overlaps_below(const fc_compaction *c, fc_slice from, fc_slice to);

#endif
