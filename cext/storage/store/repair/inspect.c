#include "inspect.h"

#include <errno.h>
#include <stdlib.h>

#include "fc/base/array.h"
#include "fc/storage/names.h"

/* --- files ------------------------------------------------------------------------------------------------------ */

int store_numbers_add(store_numbers *list, uint64_t number)
{
    if (list->n == list->cap && !FC_ARRAY_GROW(list->items, list->cap, 64))
        return -ENOMEM;
    list->items[list->n++] = number;
    return 0;
}

bool store_numbers_contain(const store_numbers *list, uint64_t number)
{
    for (size_t i = 0; i < list->n; i++)
        if (list->items[i] == number)
            return true;
    return false;
}

static bool is_segment(const char *name) { return strlen(name) == 20 && strcmp(name + 16, ".wal") == 0; }

static int classify_file(void *ctx, const char *name)
{
    store_files *f = ctx;
    uint64_t number;
    bool table = store_parse_table_name(name, &number);
    f->current = f->current || strcmp(name, "CURRENT") == 0;
    f->segments = f->segments || is_segment(name) || strcmp(name, "wal.state") == 0;
    if (!table && !fc_manifest_parse_name(name, &number))
        return 0;
    f->largest = number > f->largest ? number : f->largest;
    return store_numbers_add(table ? &f->tables : &f->manifests, number);
}

static int ascending(const void *a, const void *b)
{
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return x < y ? -1 : x > y;
}

static int list_files(fc_disk *disk, store_files *f)
{
    *f = (store_files){0};
    int error = fc_disk_list(disk, "", classify_file, f);
    if (f->tables.n)
        qsort(f->tables.items, f->tables.n, sizeof *f->tables.items, ascending);
    if (f->manifests.n)
        qsort(f->manifests.items, f->manifests.n, sizeof *f->manifests.items, ascending);
    return error;
}

void store_files_free(store_files *f)
{
    free(f->tables.items);
    free(f->manifests.items);
    *f = (store_files){0};
}

uint64_t store_file_bytes(fc_disk *disk, const char *name)
{
    fc_file *file;
    if (fc_disk_file(disk, name, FC_FILE_READ, &file) < 0)
        return 0;
    int64_t size = fc_file_size(file);
    fc_file_close(file);
    return size > 0 ? (uint64_t)size : 0;
}

static int lock_store(fc_disk *disk, fc_file **out)
{
    int error = fc_disk_lock(disk, FC_STORE_LOCK, out);
    if (error == -EROFS) {
        *out = NULL;
        return 0;
    }
    if (error < 0)
        return error == -EAGAIN ? FC_STORE_ELOCKED : error;
    error = fc_names_recover(disk);
    if (error < 0) {
        fc_file_close(*out);
        *out = NULL;
    }
    return error;
}

int store_lock_and_list(fc_disk *disk, fc_file **lock, store_files *f)
{
    /* Locking creates a lock file, so first check that the directory contains a store. The files are listed again once
     * the lock is held. */
    int error = list_files(disk, f);
    if (error == 0)
        error = f->current || f->segments || f->tables.n || f->manifests.n ? lock_store(disk, lock) : FC_STORE_EMISSING;
    store_files_free(f);
    return error == 0 ? list_files(disk, f) : error;
}

const char *store_log_range_problem(const fc_wal_scan_report *log, fc_wal_pos needed)
{
    if (log->segments == 0)
        return needed > 0 && log->damages == 0 ? "the write-ahead log is missing" : NULL;
    if (log->end < needed)
        return "the WAL ends before the position required by the manifest";
    return log->first > needed ? "the WAL starts after the position required by the manifest" : NULL;
}

/* Table verification */

static void report_problem(store_inspector *l, fc_problem_kind kind, uint64_t offset, const char *what)
{
    l->problems++;
    l->missing = l->missing || kind == FC_PROBLEM_MISSING;
    if (l->fn)
        l->fn(l->ctx, kind, l->name, offset, what);
}

/* If `error` means that the table is damaged or missing, report the problem and return 0. Return any other error, such
 * as an unsupported format version or compression codec, to the caller. */
static int report_error(store_inspector *l, int error, const fc_damage *damage)
{
    if (error == FC_TABLE_ECORRUPT)
        report_problem(l, FC_PROBLEM_DAMAGE, damage->offset, damage->what ? damage->what : fc_table_strerror(error));
    else if (error == FC_DISK_SHORT || error == -EIO)
        report_problem(l, FC_PROBLEM_DAMAGE, damage->offset, "I/O error while reading the table");
    else if (error == -ENOENT)
        report_problem(l, FC_PROBLEM_MISSING, 0, "table listed in the manifest is missing");
    else
        return store_error_of(error);
    return 0;
}

static bool meta_equal(const fc_table_meta *a, const fc_table_meta *b)
{
    return a->bytes == b->bytes && a->entries == b->entries && a->deletes == b->deletes && a->ranges == b->ranges &&
           a->expiring == b->expiring && a->first_seq == b->first_seq && a->last_seq == b->last_seq &&
           a->first_expiry == b->first_expiry && fc_key_equal(a->smallest, b->smallest) &&
           fc_key_equal(a->largest, b->largest);
}

int store_inspector_open(store_inspector *l, fc_disk *disk, const fc_codecs *codecs, uint64_t number,
                         const fc_table_meta *meta)
{
    fc_damage damage = {0};
    store_table_name(l->name, number);
    l->table = NULL;
    l->check = (fc_table_check){0};
    l->problems = 0;
    l->missing = false;
    int error = fc_table_open(disk, l->name, NULL, codecs, &damage, &l->table);
    if (error < 0) {
        l->table = NULL;
        return report_error(l, error, &damage);
    }
    const fc_table_properties *p = fc_table_get_properties(l->table);
    fc_table_meta actual = fc_table_meta_of(p);
    if (p->id != number) {
        report_problem(l, FC_PROBLEM_DAMAGE, 0, "table ID does not match its file name");
        store_inspector_close(l);
        return 0;
    }
    if (meta && !meta_equal(meta, &actual))
        report_problem(l, FC_PROBLEM_DAMAGE, 0, "table properties do not match the manifest");
    return 1;
}

int store_inspector_step(store_inspector *l)
{
    fc_damage damage = {0};
    uint64_t block = l->check.block;
    int status = fc_table_verify(l->table, &l->check);
    if (status >= 0)
        return status;
    fc_table_damage(l->table, &damage);
    fc_table_clear_damage(l->table);
    bool corrupt = status == FC_TABLE_ECORRUPT;
    int error = report_error(l, status, &damage);
    if (error < 0)
        return error;
    if (!corrupt && !l->check.done && l->check.block == block) { /* Skip the unreadable block. */
        l->check.block++;
        l->check.damaged++;
    }
    return !l->check.done;
}

void store_inspector_close(store_inspector *l)
{
    fc_table_close(l->table);
    l->table = NULL;
}
