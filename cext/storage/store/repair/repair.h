/* Internal repair state.
 *
 * Repair verifies and salvages each table, scans the WAL and replays it if needed, rebuilds unreliable levels, and
 * finally writes a new manifest. Before that last stage it only adds unreferenced files. */
#pragma once

#include "fc/storage/table_salvage.h"
#include "fc/storage/wal_scan.h"
#include "inspect.h"
#include "inventory.h"

#define REPAIR_LOST "lost"
#define REPAIR_MEMTABLE_BYTES (16u << 20)  /* Per-keyspace memtable size for WAL replay. */
#define REPAIR_UNKNOWN_KEYSPACE UINT32_MAX /* Keyspace ID of a table whose owner is unknown. */

/* A table to verify, found on disk or in the manifest. */
typedef struct repair_item {
    uint32_t keyspace, level;
    uint64_t number, bytes;
    inventory_table listed; /* Metadata from the manifest. `bounds` is NULL if there is none. */
} repair_item;

/* Per-keyspace repair state. */
typedef struct repair_keyspace {
    uint32_t id;
    bool damaged;         /* One of the keyspace's tables lost data. */
    uint64_t damaged_seq; /* Upper bound on the lost sequence numbers. */
    bool rebuild, merged;
    bool replayed; /* WAL operations were replayed into tables. */
    fc_memtable *mem;
    store_key largest; /* Largest key seen so far. A range deletion without an end key ends just after it. */
} repair_keyspace;

typedef struct repair_name {
    char from[FC_MANIFEST_NAME_MAX], to[FC_DISK_NAME_MAX + 1];
    bool linked;
} repair_name;

typedef struct repair_merge repair_merge;

struct fc_store_repair {
    fc_disk *disk;
    fc_file *lock;
    fc_codecs codecs;
    store_files files;
    inventory inventory;
    size_t stage; /* Index of the current stage in the list in fc_store_repair_step. */

    repair_item *items;
    size_t items_n, items_cap, next;
    store_inspector inspector;
    fc_table_salvage *salvage;
    fc_table_writer *writer; /* Current salvage or replay output. */

    fc_wal_scan *log;
    size_t segment;
    bool log_damaged, replay;
    uint64_t first_seq, last_seq; /* Sequence range found in the WAL, or 0. */

    repair_keyspace *keyspaces;
    size_t keyspaces_n, keyspaces_cap;
    repair_merge *merge;

    store_numbers created; /* Output tables. Those not in the final manifest are deleted. */
    repair_name *moved;
    const char **moved_names;
    size_t moved_n, moved_cap;
    fc_store_loss *losses;
    size_t losses_n, losses_cap;
    bool committed, no_memory;
    fc_store_repair_report report;
};

/* Helpers for all repair stages, defined in repair.c */

/* Find or add a keyspace's repair state. Returns NULL if out of memory. */
repair_keyspace *repair_keyspace_of(fc_store_repair *r, uint32_t id);
/* Ensure that the inventory has the keyspace, with a generated name and default options if needed. Returns NULL if out
 * of memory. */
inventory_keyspace *repair_ensure_keyspace(fc_store_repair *r, uint32_t id);
int repair_report_loss(fc_store_repair *r, const fc_store_loss *loss);
int repair_move(fc_store_repair *r, const char *name); /* Schedule a file to be moved to lost/ on commit. */
/* Create an output table for a keyspace and add its number to r->created. */
int repair_writer(fc_store_repair *r, uint32_t keyspace, fc_table_writer **out);
/* Finish and close an output table. Unless it is empty, sync it and add it to the inventory. */
int repair_writer_end(fc_store_repair *r, uint32_t keyspace, uint32_t level, fc_table_writer *w);

/* Run one step of a stage. Each returns 1 if more remains, 0 when the stage is done, or an error. */
int repair_step_tables(fc_store_repair *r);
int repair_step_log(fc_store_repair *r);
int repair_step_replay(fc_store_repair *r);
int repair_step_merge(fc_store_repair *r);
void repair_merge_close(repair_merge *m);
int repair_commit(fc_store_repair *r);
