/* File listing and table verification shared by integrity checks and repair. */
#pragma once

#include "fc/storage/store_check.h"
#include "fc/storage/wal_scan.h"
#include "storage/store/store_internal.h"

/* A growable list of file numbers. */
typedef struct store_numbers {
    uint64_t *items;
    size_t n, cap;
} store_numbers;

/* Append a file number to the list. Returns 0 or -ENOMEM. */
int store_numbers_add(store_numbers *list, uint64_t number);
bool store_numbers_contain(const store_numbers *list, uint64_t number);

/* The files in a store directory, classified by name. */
typedef struct store_files {
    bool current;
    store_numbers tables, manifests; /* File numbers in ascending order. */
    bool segments;                   /* WAL files exist. */
    uint64_t largest;                /* Highest file number. */
} store_files;

/* Lock the store and list its files. Returns 0, FC_STORE_EMISSING, FC_STORE_ELOCKED or another error. On a read-only
 * file system, it succeeds with *lock NULL. Call store_files_free even after an error. */
int store_lock_and_list(fc_disk *disk, fc_file **lock, store_files *f);
void store_files_free(store_files *f);
/* Return a file's size, or 0 if it cannot be opened. */
uint64_t store_file_bytes(fc_disk *disk, const char *name);
/* Check that a scanned WAL contains the manifest's replay position `needed`. Returns a description of the problem, or
 * NULL. */
const char *store_log_range_problem(const fc_wal_scan_report *log, fc_wal_pos needed);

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
