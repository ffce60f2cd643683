/* The manifest: a log of version edits that records a store's tables, keyspaces and counters.
 *
 * Each edit is one atomic record in "MANIFEST-<number>". The first holds the full state; later ones are deltas. The
 * checksummed file CURRENT names the active manifest and is replaced atomically (write, sync, rename, sync the
 * directory). A store starts a new manifest on open, so it never appends to one after a crash.
 *
 * Checksums are seeded with the manifest number and record offset. Torn writes are distinguished from corruption as in
 * fc/storage/wal.h: each record stores the start of its batch, and a batch starts after a sync. An unsynced seal record
 * follows each sync and proves that the previous edit was durable. An invalid record followed by a valid record of a
 * later batch is corruption; otherwise it is an unacknowledged edit and is ignored.
 *
 * Invariants:
 *   1. An edit is durable once fc_manifest_append returns 0.
 *   2. A manifest and its directory entry are synced before CURRENT refers to it.
 *   3. Write errors are sticky.
 *   4. Readers validate a whole record before delivering its items. They stop at corruption, and the caller must then
 *   discard the items already delivered.
 *   5. Unknown kinds fail with FC_MANIFEST_EFORMAT, except that kinds >= FC_EDIT_OPTIONAL are skipped.
 *
 * A manifest is not thread-safe. */
#pragma once

#include "fc/storage/disk.h"
#include "fc/storage/ikey.h"
#include "fc/storage/table.h"

typedef struct fc_manifest fc_manifest;

enum {
    FC_MANIFEST_ECORRUPT = -10701, /* Corruption; fc_manifest_report has the location. */
    FC_MANIFEST_EFORMAT = -10702,  /* Unsupported format version or edit kind. */
    FC_MANIFEST_ESIZE = -10703,    /* The edit or manifest is too large. */
};

#define FC_MANIFEST_EDIT_MAX (256u << 20)  /* Maximum edit size in bytes. */
#define FC_MANIFEST_BYTES_MAX (1ull << 30) /* Maximum file size. Rotate the manifest well before this. */
#define FC_MANIFEST_NAME_MAX 32u

/* Version edits */

/* Item kinds, each with the fc_edit_item fields that it uses. These values are stored on disk. */
typedef enum fc_edit_kind {
    FC_EDIT_NUMBER = 1, /* Set a counter or write-ahead log position. Uses the item's `id` and `number` fields. */
    FC_EDIT_BYTES = 2,  /* Set an opaque property of the store. Uses the item's `id` and `bytes` fields. */
    /* Create a keyspace or change its options. Uses the item's `keyspace`, `name` and `bytes` fields. */
    FC_EDIT_KEYSPACE = 3,
    FC_EDIT_DROP = 4,         /* Drop a keyspace and its SSTables. Uses the item's `keyspace` field. */
    FC_EDIT_ADD_TABLE = 5,    /* Add an SSTable. Uses the item's `keyspace`, `level` and `table` fields. */
    FC_EDIT_REMOVE_TABLE = 6, /* Remove an SSTable. Uses the item's `keyspace`, `level` and `table.number` fields. */
    /* The key at which a level's next compaction would start. The store neither writes this item nor acts on it. Uses
     * the item's `keyspace`, `level` and `bytes` fields. */
    FC_EDIT_CURSOR = 7,
    FC_EDIT_OPTIONAL = 128, /* Readers may skip unknown kinds from this value up. */
} fc_edit_kind;

/* Table metadata stored in the manifest, like LevelDB's FileMetaData. */
typedef struct fc_table_meta {
    uint64_t number; /* File number, equal to fc_table_options.id. */
    uint64_t bytes;
    uint64_t entries, deletes, ranges, expiring;
    uint64_t first_seq, last_seq, first_expiry;
    fc_slice smallest, largest; /* User key bounds. */
} fc_table_meta;

typedef struct fc_edit_item {
    fc_edit_kind kind;
    uint32_t id; /* Identifies the store-wide value that an FC_EDIT_NUMBER or FC_EDIT_BYTES item sets. */
    uint32_t keyspace, level;
    uint64_t number;
    fc_slice name, bytes;
    fc_table_meta table;
} fc_edit_item;

/* An encoded version edit. Zero-initialize before use. */
typedef struct fc_edit {
    char *p;
    size_t n, cap;
    int error; /* -ENOMEM or FC_MANIFEST_ESIZE if adding an item failed. fc_manifest_append returns this error. */
} fc_edit;

/* Append an item to the edit. Fields that its kind does not use are ignored. */
void fc_edit_add(fc_edit *e, const fc_edit_item *item);
void fc_edit_clear(fc_edit *e);
void fc_edit_free(fc_edit *e);
/* Decode the item at offset *at (initially 0) and advance *at. Returns 1, 0 at the end, or an error. Slices point into
 * `edit`. */
int fc_edit_next(fc_slice edit, size_t *at, fc_edit_item *item);

fc_table_meta fc_table_meta_of(const fc_table_properties *p);

/* --- writing ---------------------------------------------------------------------------------------------------- */

/* Create a manifest whose first record is `state`, and point CURRENT to it. After an error, CURRENT may refer to either
 * the old or the new manifest, so the store must stop writing. */
int fc_manifest_create(fc_disk *disk, uint64_t number, const fc_edit *state, fc_manifest **out);
/* Write the existing manifest `number` again in place, and sync it. This makes an edit durable that a failed sync has
 * left only in the cache, and needs no disk space. */
int fc_manifest_rewrite(fc_disk *disk, uint64_t number);
/* Append and sync an edit. Returns 0 or an error. */
int fc_manifest_append(fc_manifest *m, const fc_edit *edit);
uint64_t fc_manifest_bytes(const fc_manifest *m);
uint64_t fc_manifest_number(const fc_manifest *m);
void fc_manifest_close(fc_manifest *m);

void fc_manifest_name(char out[FC_MANIFEST_NAME_MAX], uint64_t number);
/* Parse the number from a manifest file name. Returns false for any other name. */
bool fc_manifest_parse_name(const char *name, uint64_t *number);

/* --- reading ---------------------------------------------------------------------------------------------------- */

typedef struct fc_manifest_report {
    uint64_t number;
    uint64_t records;
    uint64_t bytes;      /* End offset of the last valid edit. */
    uint64_t torn_bytes; /* Size of the incomplete edit that a crash left at the end of the file. */
    fc_damage damage;    /* Set for FC_MANIFEST_ECORRUPT and FC_MANIFEST_EFORMAT. */
} fc_manifest_report;

/* Callback for each item, in order. A nonzero result stops reading and is returned to the caller. */
typedef int (*fc_manifest_item_fn)(void *ctx, const fc_edit_item *item);

/* Read the manifest that CURRENT refers to, calling `fn` for each item. Returns -ENOENT if CURRENT is missing. */
int fc_manifest_read(fc_disk *disk, fc_manifest_item_fn fn, void *ctx, fc_manifest_report *report);
/* Read the manifest with the given number, ignoring CURRENT. Used by repair. */
int fc_manifest_read_number(fc_disk *disk, uint64_t number, fc_manifest_item_fn fn, void *ctx,
                            fc_manifest_report *report);

/* Call `fn` for the items of every intact manifest record, skipping corrupt records. The first record holds the store's
 * full state; if it is intact, `reset` is called first, so that the caller can discard what it has collected so far.
 * Returns 0, or an error other than corruption. */
int fc_manifest_salvage(fc_disk *disk, uint64_t number, void (*reset)(void *ctx), fc_manifest_item_fn fn, void *ctx);

const char *fc_manifest_strerror(int error);
