/* Integrity checks of a closed store, or of the tables of an open store. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "fc/base/array.h"
#include "fc/storage/wal_scan.h"
#include "inspect.h"
#include "inventory.h"

/* A table to verify. Without a readable manifest, every table on disk is verified on its own. */
typedef struct item {
    uint64_t number, bytes;
    const fc_table_meta *meta; /* Expected metadata from the manifest, or NULL. */
} item;

typedef enum stage { STAGE_TABLES, STAGE_LOG, STAGE_DONE } stage;

struct fc_store_check {
    fc_disk *disk;
    fc_file *lock;
    fc_codecs codecs;
    store_files files;
    inventory inventory;
    uint64_t manifest; /* Number of the active manifest. */
    item *items;
    size_t items_n, items_cap, next;
    store_inspector inspector;
    fc_wal_scan *log;
    stage stage;
    fc_problem *problems;
    size_t problems_n, problems_cap;
    fc_store_check_report report;
    bool no_memory;
    fc_store *live; /* The open store whose versions are pinned, or NULL. */
    store_version **versions;
    size_t versions_n;
};

/* --- problems --------------------------------------------------------------------------------------------------- */

static void report_problem(void *ctx, fc_problem_kind kind, const char *name, uint64_t offset, const char *what)
{
    fc_store_check *c = ctx;
    uint64_t *counts[] = {&c->report.damages, &c->report.missing, &c->report.leftovers};
    ++*counts[kind - FC_PROBLEM_DAMAGE];
    if (c->problems_n == FC_PROBLEMS_MAX)
        return;
    if (c->problems_n == c->problems_cap && !FC_ARRAY_GROW(c->problems, c->problems_cap, 16)) {
        c->no_memory = true;
        return;
    }
    fc_problem *p = &c->problems[c->problems_n++];
    *p = (fc_problem){.kind = kind, .damage = {.offset = offset, .what = what}};
    snprintf(p->damage.name, sizeof p->damage.name, "%s", name);
}

static void report_wal_problem(void *ctx, const char *name, uint64_t offset, const char *what)
{
    report_problem(ctx, FC_PROBLEM_DAMAGE, name, offset, what);
}

/* Manifest checks */

static int read_manifest(fc_store_check *c)
{
    fc_manifest_report r;
    int error = fc_manifest_read(c->disk, inventory_item, &c->inventory, &r);
    if (error == 0) {
        c->report.manifest = true;
        c->manifest = r.number;
        if (c->inventory.contradictions)
            report_problem(c, FC_PROBLEM_DAMAGE, r.damage.name, 0, "the manifest contains inconsistent edits");
        if (inventory_is_truncated(&c->inventory, c->disk))
            report_problem(c, FC_PROBLEM_DAMAGE, r.damage.name, r.bytes, STORE_MANIFEST_TRUNCATED);
    } else if (error == -ENOENT) {
        report_problem(c, FC_PROBLEM_MISSING, "CURRENT", 0, "the CURRENT file is missing");
    } else if (error == FC_MANIFEST_ECORRUPT || error == -EIO) {
        report_problem(c, FC_PROBLEM_DAMAGE, r.damage.name, r.damage.offset,
                       r.damage.what ? r.damage.what : "I/O error while reading the manifest");
    } else {
        return error == FC_MANIFEST_EFORMAT ? FC_STORE_EFORMAT : error;
    }
    if (error < 0)
        inventory_clear(&c->inventory);
    return 0;
}

/* Check that tables below level 0 are disjoint. */
static void check_levels(fc_store_check *c, inventory_keyspace *ks)
{
    char name[STORE_NAME];
    inventory_sort_tables(ks);
    for (size_t i = 1; i < ks->n; i++) {
        if (inventory_overlaps_previous(ks, i)) {
            store_table_name(name, ks->tables[i].meta.number);
            report_problem(c, FC_PROBLEM_DAMAGE, name, 0, "the table overlaps another table in the same level");
        }
    }
}

static bool add_item(fc_store_check *c, uint64_t number, const fc_table_meta *meta)
{
    char name[STORE_NAME];
    store_table_name(name, number);
    if (c->items_n == c->items_cap && !FC_ARRAY_GROW(c->items, c->items_cap, 16))
        return false;
    uint64_t bytes = meta ? meta->bytes : store_file_bytes(c->disk, name);
    c->items[c->items_n++] = (item){number, bytes, meta};
    c->report.bytes += bytes;
    c->report.tables++;
    return true;
}

static void report_obsolete_files(fc_store_check *c)
{
    char name[FC_MANIFEST_NAME_MAX > STORE_NAME ? FC_MANIFEST_NAME_MAX : STORE_NAME];
    for (size_t i = 0; i < c->files.tables.n; i++)
        if (!inventory_has_table(&c->inventory, c->files.tables.items[i])) {
            store_table_name(name, c->files.tables.items[i]);
            report_problem(c, FC_PROBLEM_LEFTOVER, name, 0, "the table is not listed in the manifest");
        }
    for (size_t i = 0; i < c->files.manifests.n; i++)
        if (c->files.manifests.items[i] != c->manifest) {
            fc_manifest_name(name, c->files.manifests.items[i]);
            report_problem(c, FC_PROBLEM_LEFTOVER, name, 0, "obsolete manifest; CURRENT refers to another one");
        }
}

static int list_items(fc_store_check *c)
{
    for (size_t i = 0; i < c->inventory.n; i++) {
        inventory_keyspace *ks = &c->inventory.keyspaces[i];
        c->report.keyspaces += !ks->dropped;
        check_levels(c, ks);
        for (size_t k = 0; k < ks->n; k++)
            if (!add_item(c, ks->tables[k].meta.number, &ks->tables[k].meta))
                return -ENOMEM;
    }
    for (size_t i = 0; !c->report.manifest && i < c->files.tables.n; i++)
        if (!add_item(c, c->files.tables.items[i], NULL))
            return -ENOMEM;
    return 0;
}

/* --- opening ---------------------------------------------------------------------------------------------------- */

static fc_store_check *check_new(fc_disk *disk)
{
    fc_store_check *c = calloc(1, sizeof *c);
    if (c == NULL)
        return NULL;
    c->disk = disk;
    c->inspector.fn = report_problem;
    c->inspector.ctx = c;
    fc_codecs_open(&c->codecs);
    return c;
}

static int begin(fc_store_check *c)
{
    int error = store_lock_and_list(c->disk, &c->lock, &c->files);
    if (error == 0)
        error = read_manifest(c);
    if (error == 0)
        error = list_items(c);
    if (error == 0)
        error = fc_wal_scan_open(c->disk, &c->log);
    if (error == 0)
        c->report.bytes += fc_wal_scan_get_report(c->log)->bytes;
    return error;
}

int fc_store_check_open(fc_disk *disk, fc_store_check **out)
{
    fc_store_check *c = check_new(disk);
    if (c == NULL)
        return -ENOMEM;
    int error = begin(c);
    if (error < 0)
        fc_store_check_close(c);
    else
        *out = c;
    return error;
}

/* Pin the current versions so that their table files are not deleted. */
static int pin(fc_store_check *c, fc_store *s)
{
    c->live = s;
    c->versions = malloc((FC_KEYSPACES_MAX + 1) * sizeof *c->versions);
    if (c->versions == NULL)
        return -ENOMEM;
    pthread_mutex_lock(&s->lock);
    for (size_t i = 0; i < s->keyspaces_n && c->versions_n < FC_KEYSPACES_MAX; i++)
        c->versions[c->versions_n++] = store_version_ref(s->keyspaces[i]->version);
    pthread_mutex_unlock(&s->lock);
    c->report.keyspaces = c->versions_n;
    for (size_t i = 0; i < c->versions_n; i++)
        for (size_t k = 0; k < c->versions[i]->level_start[FC_STORE_LEVELS]; k++) {
            const fc_table_meta *meta = &c->versions[i]->tables[k]->meta;
            if (!add_item(c, meta->number, meta))
                return -ENOMEM;
        }
    return 0;
}

int fc_store_check_live(fc_store *s, fc_store_check **out)
{
    fc_store_check *c = check_new(s->disk);
    if (c == NULL)
        return -ENOMEM;
    c->report.manifest = true;
    int error = pin(c, s);
    if (error < 0)
        fc_store_check_close(c);
    else
        *out = c;
    return error;
}

void fc_store_check_close(fc_store_check *c)
{
    if (c == NULL)
        return;
    store_inspector_close(&c->inspector);
    fc_wal_scan_close(c->log);
    for (size_t i = 0; i < c->versions_n; i++)
        store_version_unref(c->live, c->versions[i]);
    free(c->versions);
    inventory_free(&c->inventory);
    store_files_free(&c->files);
    free(c->items);
    free(c->problems);
    fc_codecs_close(&c->codecs);
    fc_file_close(c->lock);
    free(c);
}

/* --- steps ------------------------------------------------------------------------------------------------------ */

static int end_table(fc_store_check *c)
{
    c->report.entries += c->inspector.check.entries;
    store_inspector_close(&c->inspector);
    c->report.bytes_done += c->items[c->next].bytes;
    c->next++;
    return 1;
}

static int step_table(fc_store_check *c)
{
    const item *i = &c->items[c->next];
    int status;
    if (c->inspector.table == NULL) {
        status = store_inspector_open(&c->inspector, c->disk, &c->codecs, i->number, i->meta);
        if (status == 1)
            c->report.blocks += fc_table_get_properties(c->inspector.table)->blocks;
    } else {
        status = store_inspector_step(&c->inspector);
    }
    return status == 0 ? end_table(c) : status;
}

/* Check that the WAL contains the manifest's replay position. */
static void end_log(fc_store_check *c)
{
    const fc_wal_scan_report *r = fc_wal_scan_get_report(c->log);
    c->report.log_records = r->records;
    c->report.log_torn_bytes = r->torn_bytes;
    const char *problem = store_log_range_problem(r, c->inventory.log_begin);
    if (c->report.manifest && problem)
        report_problem(c, FC_PROBLEM_MISSING, "*.wal", 0, problem);
}

static int step_log(fc_store_check *c)
{
    uint64_t before = fc_wal_scan_get_report(c->log)->bytes_done;
    int status = fc_wal_scan_step(c->log, report_wal_problem, c);
    c->report.bytes_done += fc_wal_scan_get_report(c->log)->bytes_done - before;
    if (status != 0)
        return status;
    end_log(c);
    if (c->report.manifest)
        report_obsolete_files(c);
    c->stage = STAGE_DONE;
    return 1;
}

int fc_store_check_step(fc_store_check *c)
{
    int status = 0;
    if (c->stage == STAGE_TABLES && c->next == c->items_n)
        c->stage = c->log ? STAGE_LOG : STAGE_DONE;
    if (c->stage == STAGE_TABLES)
        status = step_table(c);
    else if (c->stage == STAGE_LOG)
        status = step_log(c);
    return c->no_memory ? -ENOMEM : status;
}

void fc_store_check_get_report(const fc_store_check *c, fc_store_check_report *out) { *out = c->report; }

size_t fc_store_check_problems(const fc_store_check *c, const fc_problem **out)
{
    *out = c->problems;
    return c->problems_n;
}
