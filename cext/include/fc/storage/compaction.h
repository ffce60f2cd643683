/* Leveled compaction: picking input tables and merging them.
 *
 * fc_compaction_pick is a pure function of table metadata, so it can be simulated. fc_compaction_step merges the inputs
 * incrementally into new tables, which the store then installs.
 *
 * Level 0 holds flushed tables, newest first, which may overlap. Tables within a deeper level are disjoint. Target
 * sizes are derived from the largest level, shrinking by `level_factor` per level, which limits space amplification to
 * about 1.11 (RocksDB's "dynamic level bytes"). Levels that would be much smaller than level_bytes stay empty; level 0
 * is compacted into the first other level, the base level.
 *
 * Invariants:
 *   1. Compaction does not change the result of a read at the latest state or at any of `snapshots`.
 *   2. A tombstone is dropped only if no snapshot predates it and no deeper level can contain its key. The same applies
 *   to expired values and range tombstone fragments.
 *   3. Outputs and their range tombstones are split only between user keys, as fc_level requires.
 *   4. A level 0 input pulls in all level 0 tables that overlap it, so older data never stays above newer data.
 *   5. A table picked for DELETIONS or EXPIRED either moves down or loses those entries, so picking terminates.
 *
 * The picking functions are pure. An fc_compaction is not thread-safe. */
#pragma once

#include "fc/storage/manifest.h"
#include "fc/storage/merge.h"

#define FC_LEVELS_MAX 16u

/* Compaction picking */

typedef struct fc_pick_table {
    const fc_table_meta *meta;
    uint64_t keys;        /* Number of distinct user keys, used to estimate overwritten entries. 0 if unknown. */
    uint64_t last_expiry; /* Latest expiry time. If 0 (unknown), first_expiry is used. */
} fc_pick_table;

typedef struct fc_pick_level {
    fc_pick_table *tables; /* Newest first in level 0, otherwise sorted by smallest key. */
    size_t n;
} fc_pick_level;

typedef struct fc_pick_options {
    unsigned levels;
    uint32_t level0_tables;
    uint64_t level_bytes; /* Approximate size of the base level, into which level 0 is compacted. */
    uint32_t level_factor;
    uint64_t table_bytes;
    uint64_t now_ms;
    uint64_t oldest_snapshot; /* Sequence number of the oldest open snapshot, or FC_SEQ_MAX if there is none. */
} fc_pick_options;

typedef enum fc_pick_reason {
    FC_PICK_NOTHING = 0,
    FC_PICK_SIZE,      /* A level exceeds its target size, or level 0 has too many tables. */
    FC_PICK_DELETIONS, /* A table is mostly tombstones or, in the last level, obsolete versions. */
    FC_PICK_EXPIRED,   /* A table is mostly expired values. */
    FC_PICK_MANUAL,    /* Manual compaction (fc_compaction_pick_range). */
} fc_pick_reason;

typedef struct fc_pick {
    fc_pick_reason reason;
    /* Input and output level. They are equal when a table in the last level is rewritten. */
    unsigned level, output_level;
    /* Indexes of the input tables in ascending order: `upper` for `level`, and `lower` for `output_level`. fc_pick_free
     * frees both arrays. */
    size_t *upper, *lower;
    size_t upper_n, lower_n;
    bool move;      /* Trivial move: the tables change level without being rewritten. */
    uint64_t bytes; /* Total input size. */
} fc_pick;

/* Return the index of the first table whose largest key is >= `key`, or l->n. Not valid for level 0. */
size_t fc_pick_find(const fc_pick_level *l, fc_slice key);
/* Return whether any table overlaps [from, to]. Not valid for level 0. */
bool fc_pick_overlaps(const fc_pick_level *l, fc_slice from, fc_slice to);

/* Compute each level's target size in bytes (0 for level 0 and unused levels). The last level's target is at least its
 * current size. Sets *base_level to the first level after level 0 that has a nonzero target or contains a table. */
void fc_compaction_targets(const fc_pick_level *levels, const fc_pick_options *options, uint64_t *targets,
                           unsigned *base_level);
/* Estimate the bytes that compaction must write to bring all levels within their targets. Used for write throttling. */
uint64_t fc_compaction_debt(const fc_pick_level *levels, const fc_pick_options *options);
/* Pick the next compaction from the level that most exceeds its target size. Prefers tables that overlap little of the
 * next level or have many tombstones. Returns 0 or -ENOMEM; out->reason is FC_PICK_NOTHING if there is no work.
 * REQUIRES: no other compaction of these levels is running. */
int fc_compaction_pick(const fc_pick_level *levels, const fc_pick_options *options, fc_pick *out);
/* Pick a manual compaction of the tables in `level` that overlap [begin, end). An empty `end` is unbounded. In the last
 * level, only tables with obsolete or expired entries are picked. In levels 1 and deeper, one pick has a size limit, so
 * call again with the largest picked key as `begin`. Returns 0 or -ENOMEM. out->reason is FC_PICK_NOTHING if no table
 * qualifies. */
int fc_compaction_pick_range(const fc_pick_level *levels, const fc_pick_options *options, unsigned level,
                             fc_slice begin, fc_slice end, fc_pick *out);
void fc_pick_free(fc_pick *p);

/* Running a compaction */

typedef struct fc_compaction fc_compaction;

typedef struct fc_compaction_output {
    fc_table_properties properties; /* The key bounds are valid until fc_compaction_close. */
    uint64_t number;
} fc_compaction_output;

typedef struct fc_compaction_options {
    fc_disk *disk;
    fc_table_options table;    /* Output table options. `id` is set per output. */
    uint64_t table_bytes;      /* Target output file size. */
    const uint64_t *snapshots; /* Ascending snapshot sequence numbers. The array is copied. */
    size_t snapshots_n;
    uint64_t now_ms;
    /* The levels deeper than the output level, nearest first. The array must stay valid until fc_compaction_close.
     * During the compaction, those levels must not gain new data for any key that is being compacted. */
    const fc_pick_level *below;
    unsigned below_n;
    /* Maximum bytes of below[0] (the grandparent level) that one output table may overlap. 0 is unlimited. */
    uint64_t below_bytes;
    uint64_t (*new_number)(void *ctx);
    void (*name)(char out[FC_DISK_NAME_MAX + 1], uint64_t number);
    void *ctx;
} fc_compaction_options;

/* Compaction statistics. Entries skipped by seeking past a range tombstone are not counted. */
typedef struct fc_compaction_counts {
    uint64_t entries_in, entries_out, dropped_old, dropped_deleted, dropped_expired;
    /* Range tombstones written. One that is split across output tables counts once per piece. */
    uint64_t ranges_out;
    uint64_t bytes_read, bytes_written; /* Key and value bytes read; size of finished outputs. */
} fc_compaction_counts;

/* Start a compaction. Takes ownership of the source iterators, even on failure. `ranges` lists all input range
 * tombstones, whose keys must stay valid until close. Returns NULL if out of memory. REQUIRES: any snapshot that is
 * taken after this call sees all input entries. */
fc_compaction *fc_compaction_open(const fc_source *sources, size_t n, const fc_range *ranges, size_t ranges_n,
                                  const fc_compaction_options *options);
/* Process about `bytes` bytes of input. Returns 1 if more remains, 0 once all outputs are synced (the caller must still
 * sync the directory), or an error, which all later calls also return. */
int fc_compaction_step(fc_compaction *c, uint64_t bytes);
/* Set *out to the output tables created so far and return their count. */
size_t fc_compaction_outputs(const fc_compaction *c, const fc_compaction_output **out);
void fc_compaction_get_counts(const fc_compaction *c, fc_compaction_counts *out);
/* Free the compaction. If it failed or was aborted, the caller must delete the files listed by fc_compaction_outputs.
 * Unfinished outputs are listed with zeroed properties. */
void fc_compaction_close(fc_compaction *c);

/* Return the index of the first of the `n` ascending `snapshots` that is at least `seq`, or `n` if there is none. That
 * is the oldest snapshot that sees a write with this sequence number. */
static inline size_t fc_first_snapshot_seeing(const uint64_t *snapshots, size_t n, uint64_t seq)
{
    size_t from = 0, to = n;
    while (from < to) {
        size_t middle = from + (to - from) / 2;
        if (snapshots[middle] < seq)
            from = middle + 1;
        else
            to = middle;
    }
    return from;
}
