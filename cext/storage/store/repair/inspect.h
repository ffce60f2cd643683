/* File listing and table verification shared by integrity checks and repair. */
#ifndef FC_STORAGE_STORE_REPAIR_INSPECT_H
#define FC_STORAGE_STORE_REPAIR_INSPECT_H

#include "fc/storage/store_check.h"
#include "storage/store/store_internal.h"

/* The files in a store directory, classified by name. */
typedef struct store_files {
    bool current;
    uint64_t *tables, *manifests; /* File numbers in ascending order. */
    size_t tables_n, manifests_n, tables_cap, manifests_cap;
    bool segments;    /* WAL files exist. */
    uint64_t largest; /* Highest file number. */
} store_files;

int store_files_list(fc_disk *disk, store_files *f);
void store_files_free(store_files *f);
/* Return whether any store file exists. */
bool store_files_any(const store_files *f);
/* Return a file's size, or 0 if it cannot be opened. */
uint64_t store_file_bytes(fc_disk *disk, const char *name);
/* Lock the store. Returns 0, FC_STORE_ELOCKED or an error. On a read-only file system, succeeds with *out NULL. */
int store_lock(fc_disk *disk, fc_file **out);

typedef void (*store_problem_fn)(void *ctx, fc_problem_kind kind, const char *name, uint64_t offset, const char *what);

typedef struct store_inspector {
    fc_table *table; /* NULL if no table is open. */
    fc_table_check check;
    char name[STORE_NAME];
    uint64_t problems;
    bool missing;
    store_problem_fn fn; /* Optional problem callback. */
    void *ctx;
} store_inspector;

/* Open a table and compare it with `meta` (optional). Returns 1 on success, 0 if it is corrupt or missing, or an
 * error. */
int store_inspector_open(store_inspector *l, fc_disk *disk, const fc_codecs *codecs, uint64_t number,
                         const fc_table_meta *meta);
/* Verify the next block. Returns 1 if more remain, 0 when done, or an error. */
int store_inspector_step(store_inspector *l);
void store_inspector_close(store_inspector *l);

#endif
