/* The store state described by a manifest, loaded without opening the store. Inconsistent edits (duplicate tables,
 * unknown tables or keyspaces) are counted rather than rejected. */
#pragma once

#include "inspect.h"

typedef struct inventory_table {
    uint32_t level;
    fc_table_meta meta; /* Slices point into `bounds`. */
    char *bounds;       /* Storage for the smallest and largest key. */
} inventory_table;

typedef struct inventory_keyspace {
    uint32_t id;
    bool dropped;
    store_key name, options;
    inventory_table *tables;
    size_t n, cap;
    uint64_t flushed_seq;
} inventory_keyspace;

typedef struct inventory {
    inventory_keyspace *keyspaces;
    size_t n, cap;
    store_numbers mentioned; /* All table numbers seen, including removed tables. */
    uint64_t next_file, last_seq, log_begin, next_keyspace;
    char hash_key[16];
    bool hash_key_known;
    /* Manifest properties that repair does not recognize. They are copied to the new manifest unchanged. */
    fc_edit others;
    uint64_t contradictions;
} inventory;

/* Apply a manifest item (an fc_manifest_item_fn). Returns 0 or -ENOMEM. */
int inventory_item(void *inventory, const fc_edit_item *item);
/* Remove all keyspaces and tables, but keep the list of table numbers seen so far (`mentioned`). */
void inventory_clear(inventory *v);
void inventory_free(inventory *v);

/* Return the keyspace `id`, or NULL. */
inventory_keyspace *inventory_find(const inventory *v, uint32_t id);
/* Find or add the keyspace `id`. Returns NULL if out of memory. */
inventory_keyspace *inventory_ensure(inventory *v, uint32_t id);
/* Add a table, copying its key bounds. Returns 0 or -ENOMEM. */
int inventory_add_table(inventory_keyspace *ks, uint32_t level, const fc_table_meta *meta);
void inventory_remove_table(inventory_keyspace *ks, size_t i);
/* Sort the keyspace's tables by level, and then by smallest key. */
void inventory_sort_tables(inventory_keyspace *ks);
/* Return whether table `i` overlaps table i - 1 in a level whose tables must be disjoint (any but level 0). REQUIRES:
 * inventory_sort_tables was called. */
bool inventory_overlaps_previous(const inventory_keyspace *ks, size_t i);
/* Return whether any keyspace currently has the table with this file number. */
bool inventory_has_table(const inventory *v, uint64_t number);
/* Return whether the file KEYSPACES shows that the manifest's last edits are missing. */
bool inventory_is_truncated(inventory *v, fc_disk *disk);
/* Encode the inventory as the first edit of a manifest. */
void inventory_edit(const inventory *v, fc_edit *e);
