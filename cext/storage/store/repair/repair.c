/* The repair driver: discovers the store's files, runs the stages and builds the report. */
#include "repair.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/random.h>

#include "fc/base/array.h"

repair_keyspace *repair_keyspace_of(fc_store_repair *r, uint32_t id)
{
    for (size_t i = 0; i < r->keyspaces_n; i++)
        if (r->keyspaces[i].id == id)
            return &r->keyspaces[i];
    if (r->keyspaces_n == r->keyspaces_cap && !FC_ARRAY_GROW(r->keyspaces, r->keyspaces_cap, 16))
        return NULL;
    repair_keyspace *k = &r->keyspaces[r->keyspaces_n++];
    *k = (repair_keyspace){.id = id, .rebuild = r->report.manifest_lost};
    return k;
}

inventory_keyspace *repair_ensure_keyspace(fc_store_repair *r, uint32_t id)
{
    char name[32], options[STORE_OPTIONS_BYTES];
    inventory_keyspace *ks = inventory_ensure(&r->inventory, id);
    if (ks == NULL)
        return NULL;
    snprintf(name, sizeof name, id ? "recovered-%u" : "default", id);
    fc_slice default_name = {name, strlen(name)};
    bool ok =
        (ks->name.p || store_key_set(&ks->name, default_name) == 0) &&
        (ks->options.p || store_key_set(&ks->options, store_options_put(options, &FC_STORE_KEYSPACE_OPTIONS)) == 0);
    if (id >= r->inventory.next_keyspace)
        r->inventory.next_keyspace = (uint64_t)id + 1;
    return ok ? ks : NULL;
}

int repair_report_loss(fc_store_repair *r, const fc_store_loss *loss)
{
    store_key from = {0}, to = {0};
    r->report.bytes_lost += loss->bytes;
    if ((r->losses_n == r->losses_cap && !FC_ARRAY_GROW(r->losses, r->losses_cap, 16)) ||
        store_key_set(&from, loss->from) < 0)
        return -ENOMEM;
    if (store_key_set(&to, loss->to) < 0) {
        free(from.p);
        return -ENOMEM;
    }
    fc_store_loss *kept = &r->losses[r->losses_n++];
    *kept = *loss;
    kept->from = (fc_slice){from.p, from.n};
    kept->to = (fc_slice){to.p, to.n};
    return 0;
}

int repair_move(fc_store_repair *r, const char *name)
{
    if (r->moved_n == r->moved_cap && !FC_ARRAY_GROW(r->moved, r->moved_cap, 16))
        return -ENOMEM;
    repair_name *m = &r->moved[r->moved_n++];
    *m = (repair_name){0};
    snprintf(m->from, sizeof m->from, "%s", name);
    return 0;
}

/* Writing the new tables that repair creates */

int repair_writer(fc_store_repair *r, uint32_t keyspace, fc_table_writer **out)
{
    char name[STORE_NAME];
    const inventory_keyspace *ks = inventory_find(&r->inventory, keyspace);
    fc_store_keyspace_options o = FC_STORE_KEYSPACE_OPTIONS;
    if (ks && ks->options.p && !store_options_get((fc_slice){ks->options.p, ks->options.n}, &o))
        o = FC_STORE_KEYSPACE_OPTIONS;
    if (r->created.n == r->created.cap && !FC_ARRAY_GROW(r->created.items, r->created.cap, 16))
        return -ENOMEM;
    uint64_t number = r->inventory.next_file++;
    fc_hash_key hash_key = {fc_get64(r->inventory.hash_key), fc_get64(r->inventory.hash_key + 8)};
    fc_table_options t = store_table_options(&r->codecs, hash_key, keyspace, &o, number);
    store_table_name(name, number);
    int error = fc_table_writer_open(r->disk, name, &t, out);
    if (error == 0)
        r->created.items[r->created.n++] = number;
    return error;
}

int repair_writer_end(fc_store_repair *r, uint32_t keyspace, uint32_t level, fc_table_writer *w)
{
    fc_table_properties p;
    int error = fc_table_finish(w, &p);
    if (error == 0 && p.entries + p.ranges > 0) {
        error = fc_table_writer_sync(w);
        fc_table_meta meta = fc_table_meta_of(&p);
        inventory_keyspace *ks = error == 0 ? repair_ensure_keyspace(r, keyspace) : NULL;
        if (error == 0)
            error = ks ? inventory_add_table(ks, level, &meta) : -ENOMEM;
        r->report.tables_written += error == 0;
    }
    fc_table_writer_close(w);
    return error;
}

/* Discovering the store's contents */

/* Discard the state read from older manifests. Called before a manifest's first record, which holds the full state. */
static void reset_inventory(void *ctx) { inventory_clear(ctx); }

static int apply_catalog_item(void *ctx, const fc_edit_item *item)
{
    fc_store_repair *r = ctx;
    const inventory_keyspace *ks = inventory_find(&r->inventory, item->keyspace);
    bool known = item->kind == FC_EDIT_KEYSPACE && ks && (ks->name.p || ks->dropped);
    int error = known ? 0 : inventory_item(&r->inventory, item);
    return error == 0 && repair_ensure_keyspace(r, item->keyspace) == NULL ? -ENOMEM : error;
}

/* Salvage keyspace names, options and table removals from all manifests, oldest first. */
static int salvage_manifests(fc_store_repair *r)
{
    for (size_t i = 0; i < r->files.manifests.n; i++) {
        int error =
            fc_manifest_salvage(r->disk, r->files.manifests.items[i], reset_inventory, inventory_item, &r->inventory);
        if (error == -ENOMEM)
            return error;
    }
    return store_catalog_read(r->disk, apply_catalog_item, r);
}

/* Return whether the manifest seems to have lost its latest edits: it lists a table that is not on disk, and the disk
 * has a table that it never mentions. This can happen when corruption at its end is mistaken for an incomplete
 * write. */
static bool manifest_is_stale(const fc_store_repair *r)
{
    bool missing = false, unknown = false;
    for (size_t i = 0; i < r->inventory.n; i++)
        for (size_t k = 0; k < r->inventory.keyspaces[i].n; k++)
            missing =
                missing || !store_numbers_contain(&r->files.tables, r->inventory.keyspaces[i].tables[k].meta.number);
    for (size_t i = 0; i < r->files.tables.n; i++)
        unknown = unknown || !store_numbers_contain(&r->inventory.mentioned, r->files.tables.items[i]);
    return missing && unknown;
}

static int read_manifest(fc_store_repair *r)
{
    fc_manifest_report m;
    int error = fc_manifest_read(r->disk, inventory_item, &r->inventory, &m);
    uint64_t newest = r->files.manifests.n ? r->files.manifests.items[r->files.manifests.n - 1] : 0;
    bool current_lost = error == -ENOENT || (error < 0 && strcmp(m.damage.name, "CURRENT") == 0);
    /* If the CURRENT file, which names the active manifest, is lost, use the newest manifest. Every manifest starts
     * with the store's full state, so this works even if a crash kept that manifest from becoming active. */
    if (current_lost && r->files.manifests.n) {
        inventory_clear(&r->inventory);
        error = fc_manifest_read_number(r->disk, newest, inventory_item, &r->inventory, &m);
        r->report.changed = true;
    }
    if (error == 0 && r->inventory.contradictions == 0 && !manifest_is_stale(r) &&
        !inventory_is_truncated(&r->inventory, r->disk))
        return 0;
    if (error == -ENOMEM || error == FC_MANIFEST_EFORMAT)
        return error == -ENOMEM ? error : FC_STORE_EFORMAT; /* Do not repair a newer format. */
    r->report.manifest_lost = r->report.changed = true;
    inventory_clear(&r->inventory);
    error = salvage_manifests(r);
    for (size_t i = 0; i < r->files.manifests.n && error == 0; i++) {
        char name[FC_MANIFEST_NAME_MAX];
        fc_manifest_name(name, r->files.manifests.items[i]);
        error = repair_move(r, name);
    }
    return error == 0 && r->files.current ? repair_move(r, "CURRENT") : error;
}

static int add_item(fc_store_repair *r, uint32_t keyspace, uint32_t level, uint64_t number,
                    const inventory_table *listed)
{
    char name[STORE_NAME];
    if (r->items_n == r->items_cap && !FC_ARRAY_GROW(r->items, r->items_cap, 16))
        return -ENOMEM;
    store_table_name(name, number);
    repair_item *i = &r->items[r->items_n++];
    *i =
        (repair_item){.keyspace = keyspace, .level = level, .number = number, .bytes = store_file_bytes(r->disk, name)};
    if (listed)
        i->listed = *listed;
    r->report.bytes += i->bytes;
    return 0;
}

/* Queue the tables that the manifest lists for verification. They are removed from r->inventory, the contents of the
 * repaired store, until they have been verified. */
static int queue_listed_tables(fc_store_repair *r)
{
    for (size_t i = 0; i < r->inventory.n; i++) {
        inventory_keyspace *ks = &r->inventory.keyspaces[i];
        for (size_t k = 0; k < ks->n; k++) {
            int error = add_item(r, ks->id, ks->tables[k].level, ks->tables[k].meta.number, &ks->tables[k]);
            if (error < 0)
                return error; /* Out of memory. The inventory still owns the tables that were not queued. */
            ks->tables[k].bounds = NULL;
        }
        ks->n = 0;
    }
    return 0;
}

static bool is_item(const fc_store_repair *r, uint64_t number)
{
    for (size_t i = 0; i < r->items_n; i++)
        if (r->items[i].number == number)
            return true;
    return false;
}

/* Queue the table files that no manifest lists for verification. Files that a manifest records as removed are scheduled
 * to move to lost/ instead. */
static int queue_unlisted_tables(fc_store_repair *r)
{
    for (size_t i = 0; i < r->files.tables.n; i++) {
        char name[STORE_NAME];
        uint64_t number = r->files.tables.items[i];
        store_table_name(name, number);
        int error = 0;
        if (is_item(r, number))
            continue;
        if (store_numbers_contain(&r->inventory.mentioned, number))
            error = repair_move(r, name);
        else
            error = add_item(r, REPAIR_UNKNOWN_KEYSPACE, FC_STORE_LEVELS - 1, number, NULL);
        if (error < 0)
            return error;
    }
    return 0;
}

static int begin(fc_store_repair *r)
{
    int error = store_lock_and_list(r->disk, &r->lock, &r->files);
    if (error == 0)
        error = read_manifest(r);
    if (r->files.largest >= r->inventory.next_file)
        r->inventory.next_file = r->files.largest + 1;
    if (error == 0)
        error = queue_listed_tables(r);
    if (error == 0 && r->report.manifest_lost)
        error = queue_unlisted_tables(r);
    /* If the random seed of the Bloom filters' hash function was lost, generate a new one. Existing tables stay
     * readable, because each stores the seed that it was built with. */
    if (error == 0 && !r->inventory.hash_key_known) {
        if (getrandom(r->inventory.hash_key, sizeof r->inventory.hash_key, 0) < 0)
            error = -errno;
        r->inventory.hash_key_known = true;
    }
    if (error == 0)
        error = fc_wal_scan_open(r->disk, &r->log);
    if (error == 0)
        r->report.bytes += fc_wal_scan_get_report(r->log)->bytes;
    return error == 0 && repair_ensure_keyspace(r, 0) == NULL ? -ENOMEM : error;
}

int fc_store_repair_open(fc_disk *disk, fc_store_repair **out)
{
    fc_store_repair *r = calloc(1, sizeof *r);
    if (r == NULL)
        return -ENOMEM;
    r->disk = disk;
    fc_codecs_open(&r->codecs);
    int error = begin(r);
    if (error < 0)
        fc_store_repair_close(r);
    else
        *out = r;
    return error;
}

/* --- steps ------------------------------------------------------------------------------------------------------ */

int fc_store_repair_step(fc_store_repair *r)
{
    static int (*const steps[])(fc_store_repair *) = {repair_step_tables, repair_step_log, repair_step_replay,
                                                      repair_step_merge, repair_commit};
    if (r->stage == FC_ARRAY_LEN(steps))
        return 0;
    int status = steps[r->stage](r);
    if (status == 0)
        r->stage++;
    return status < 0 ? status : r->stage != FC_ARRAY_LEN(steps);
}

void fc_store_repair_get_report(const fc_store_repair *r, fc_store_repair_report *out) { *out = r->report; }

size_t fc_store_repair_losses(const fc_store_repair *r, const fc_store_loss **out)
{
    *out = r->losses;
    return r->losses_n;
}

bool fc_store_repair_keyspace(const fc_store_repair *r, uint32_t id, fc_slice *name)
{
    const inventory_keyspace *ks = inventory_find(&r->inventory, id);
    if (ks == NULL || ks->name.p == NULL)
        return false;
    *name = (fc_slice){ks->name.p, ks->name.n};
    return true;
}

size_t fc_store_repair_moved(const fc_store_repair *r, const char *const **out)
{
    *out = r->moved_names;
    return r->committed ? r->moved_n : 0;
}

/* Delete the output tables of an uncommitted repair. */
static void remove_created(fc_store_repair *r)
{
    char name[STORE_NAME];
    for (size_t i = 0; i < r->created.n; i++) {
        store_table_name(name, r->created.items[i]);
        fc_disk_remove(r->disk, name);
    }
}

void fc_store_repair_close(fc_store_repair *r)
{
    if (r == NULL)
        return;
    store_inspector_close(&r->inspector);
    fc_table_salvage_close(r->salvage);
    fc_table_writer_close(r->writer);
    repair_merge_close(r->merge);
    fc_wal_scan_close(r->log);
    if (!r->committed)
        remove_created(r);
    for (size_t i = 0; i < r->items_n; i++)
        free(r->items[i].listed.bounds);
    for (size_t i = 0; i < r->keyspaces_n; i++) {
        fc_memtable_free(r->keyspaces[i].mem);
        free(r->keyspaces[i].largest.p);
    }
    for (size_t i = 0; i < r->losses_n; i++) {
        free((char *)r->losses[i].from.p);
        free((char *)r->losses[i].to.p);
    }
    void *lists[] = {r->items, r->keyspaces, r->created.items, r->moved, r->moved_names, r->losses};
    for (size_t i = 0; i < FC_ARRAY_LEN(lists); i++)
        free(lists[i]);
    inventory_free(&r->inventory);
    store_files_free(&r->files);
    fc_codecs_close(&r->codecs);
    fc_file_close(r->lock);
    free(r);
}
