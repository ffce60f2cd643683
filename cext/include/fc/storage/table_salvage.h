/* Recovery of the intact parts of a corrupt SSTable.
 *
 * Each block is validated by its own checksum. Without an index, block boundaries are found by trying lengths until the
 * checksum matches and the entries are sorted. After a corrupt block, the scan resumes at the next plausible entry.
 * That cannot work for compressed blocks, so a compressed table with a corrupt index is lost from its first corrupt
 * block onward.
 *
 * Invariants:
 *   1. Only entries with a valid block checksum are emitted, in strictly ascending internal key order.
 *   2. All other data is reported as lost.
 *   3. The file is read into memory whole and is never modified.
 *
 * Not thread-safe. */
#pragma once

#include "fc/storage/table.h"

typedef struct fc_table_salvage fc_table_salvage;

/* An unreadable part of a table. All lost keys are within [from, to], where those bounds are known. */
typedef struct fc_salvage_loss {
    uint64_t offset, bytes;
    const char *what;
    bool from_known, to_known;
    fc_slice from, to; /* Bounds of the lost keys. Valid only during the callback. */
} fc_salvage_loss;

/* Salvage callbacks. A nonzero result from `entry` or `range` stops the step and is returned to the caller. */
typedef struct fc_salvage_sink {
    int (*entry)(void *ctx, fc_slice user, uint64_t tag, fc_slice value);
    int (*range)(void *ctx, const fc_range *range);
    void (*loss)(void *ctx, const fc_salvage_loss *loss);
    void *ctx;
} fc_salvage_sink;

/* Open table `id` for salvage. Unreadable sectors and blocks with another table ID count as corrupt. Returns 0, -ENOENT
 * or -ENOMEM. */
int fc_table_salvage_open(fc_disk *disk, const char *name, uint64_t id, const fc_codecs *codecs,
                          fc_table_salvage **out);
/* Recover about one block of the table and pass its contents to the callbacks in `sink`. Returns 1 if more remains, 0
 * when done, FC_TABLE_ECODEC, -ENOMEM or a callback's error. */
int fc_table_salvage_step(fc_table_salvage *s, const fc_salvage_sink *sink);
/* Get the table's keyspace ID. Returns false if the footer is corrupt. */
bool fc_table_salvage_owner(const fc_table_salvage *s, uint32_t *owner);
void fc_table_salvage_close(fc_table_salvage *s);
