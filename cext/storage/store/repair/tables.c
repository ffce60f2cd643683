/* Verifies each table and replaces a corrupt one with a copy of its intact blocks. */
#include <errno.h>

#include "repair.h"

static repair_item *current(fc_store_repair *r) { return &r->items[r->next]; }

/* Return the table's keyspace according to the manifest, or else to its footer. */
static uint32_t owner_of(fc_store_repair *r, uint32_t in_file)
{
    return current(r)->keyspace != REPAIR_UNKNOWN_KEYSPACE ? current(r)->keyspace : in_file;
}

static int damaged(fc_store_repair *r, uint32_t keyspace)
{
    repair_keyspace *k = keyspace == REPAIR_UNKNOWN_KEYSPACE ? NULL : repair_keyspace_of(r, keyspace);
    if (k) {
        uint64_t seq = current(r)->listed.bounds ? current(r)->listed.meta.last_seq : FC_SEQ_MAX;
        k->damaged = true;
        k->damaged_seq = seq > k->damaged_seq ? seq : k->damaged_seq;
    }
    r->report.changed = true;
    return k || keyspace == REPAIR_UNKNOWN_KEYSPACE ? 0 : -ENOMEM;
}

static int next_item(fc_store_repair *r)
{
    r->report.bytes_done += current(r)->bytes;
    r->next++;
    return 1;
}

/* Handling tables that passed verification */

static int keep_table(fc_store_repair *r)
{
    repair_item *i = current(r);
    const fc_table_properties *p = fc_table_get_properties(r->inspector.table);
    fc_table_meta meta = fc_table_meta_of(p);
    uint32_t id = owner_of(r, p->owner);
    inventory_keyspace *ks = inventory_find(&r->inventory, id);
    if (ks && ks->dropped) { /* The table is left over from a dropped keyspace. */
        r->report.changed = true;
        return repair_move(r, r->inspector.name);
    }
    if (i->listed.bounds &&
        (i->listed.meta.bytes != meta.bytes || i->listed.meta.entries != meta.entries ||
         i->listed.meta.last_seq != meta.last_seq || !fc_key_equal(i->listed.meta.smallest, meta.smallest) ||
         !fc_key_equal(i->listed.meta.largest, meta.largest)))
        r->report.changed = true;
    ks = repair_ensure_keyspace(r, id);
    r->report.tables_sound++;
    return ks ? inventory_add_table(ks, i->level, &meta) : -ENOMEM;
}

/* Salvaging the readable entries of corrupt tables */

static int on_entry(void *ctx, fc_slice user, uint64_t tag, fc_slice value)
{
    fc_store_repair *r = ctx;
    r->report.entries_salvaged++;
    return fc_table_add(r->writer, user, tag, value);
}

static int on_range(void *ctx, const fc_range *range)
{
    fc_store_repair *r = ctx;
    return fc_table_add_range(r->writer, range);
}

/* Record that the current table lost data. Key bounds that `l` lacks are taken from the manifest, if it has them. */
static int record_loss(fc_store_repair *r, const fc_salvage_loss *l)
{
    const repair_item *i = current(r);
    uint32_t id = i->keyspace;
    fc_store_loss loss = {.damage = {.offset = l->offset, .what = l->what},
                          .bytes = l->bytes,
                          .keyspace = id,
                          .keyspace_known = id != REPAIR_UNKNOWN_KEYSPACE,
                          .from_known = l->from_known || i->listed.bounds,
                          .to_known = l->to_known || i->listed.bounds,
                          .first_seq = i->listed.meta.first_seq,
                          .from = l->from_known ? l->from : i->listed.meta.smallest,
                          .to = l->to_known ? l->to : i->listed.meta.largest};
    store_table_name(loss.damage.name, i->number);
    int error = repair_report_loss(r, &loss);
    return error == 0 ? damaged(r, id) : error;
}

static void on_loss(void *ctx, const fc_salvage_loss *l)
{
    fc_store_repair *r = ctx;
    r->no_memory = record_loss(r, l) < 0 || r->no_memory;
}

static int report_lost_table(fc_store_repair *r, const char *what)
{
    r->report.tables_lost++;
    return record_loss(r, &(fc_salvage_loss){.bytes = current(r)->bytes, .what = what});
}

/* Start salvaging the current table. Returns 1 if salvage has started, 0 if the table is skipped because its keyspace
 * is unknown or dropped, or a negative error. */
static int begin_salvage(fc_store_repair *r)
{
    repair_item *i = current(r);
    uint32_t in_file;
    int error = fc_table_salvage_open(r->disk, r->inspector.name, i->number, &r->codecs, &r->salvage);
    if (error < 0)
        return error;
    if (fc_table_salvage_owner(r->salvage, &in_file))
        i->keyspace = owner_of(r, in_file);
    r->report.changed = true;
    inventory_keyspace *ks = inventory_find(&r->inventory, i->keyspace);
    error = repair_move(r, r->inspector.name);
    if (error == 0 && ks && ks->dropped)
        return 0;
    if (error == 0 && i->keyspace == REPAIR_UNKNOWN_KEYSPACE)
        return report_lost_table(r, "the table is corrupt and its keyspace is unknown");
    if (error == 0)
        error = repair_ensure_keyspace(r, i->keyspace) ? 0 : -ENOMEM;
    if (error == 0)
        error = repair_writer(r, i->keyspace, &r->writer);
    return error < 0 ? error : 1;
}

static int end_salvage(fc_store_repair *r)
{
    repair_item *i = current(r);
    uint64_t before = r->report.tables_written;
    int error = r->writer ? repair_writer_end(r, i->keyspace, i->level, r->writer) : 0;
    if (r->writer && error == 0) {
        r->report.tables_salvaged += r->report.tables_written > before;
        r->report.tables_lost += r->report.tables_written == before;
    }
    r->writer = NULL;
    fc_table_salvage_close(r->salvage);
    r->salvage = NULL;
    return error < 0 ? error : next_item(r);
}

static int step_salvage(fc_store_repair *r)
{
    int status = r->writer ? fc_table_salvage_step(r->salvage, &(fc_salvage_sink){on_entry, on_range, on_loss, r}) : 0;
    if (r->no_memory)
        return -ENOMEM;
    return status == 0 ? end_salvage(r) : status;
}

/* --- steps ------------------------------------------------------------------------------------------------------ */

/* Keep or salvage the verified table, or report it as lost. */
static int finish_verification(fc_store_repair *r, bool exists)
{
    int error;
    if (r->inspector.problems == 0) {
        error = keep_table(r);
        store_inspector_close(&r->inspector);
        return error < 0 ? error : next_item(r);
    }
    store_inspector_close(&r->inspector);
    if (!exists) {
        error = report_lost_table(r, "the table is missing");
        return error < 0 ? error : next_item(r);
    }
    error = begin_salvage(r);
    return error < 0 ? error : 1;
}

int repair_step_tables(fc_store_repair *r)
{
    if (r->next == r->items_n)
        return 0;
    if (r->salvage)
        return step_salvage(r);
    if (r->inspector.table == NULL) {
        int status = store_inspector_open(&r->inspector, r->disk, &r->codecs, current(r)->number, NULL);
        return status == 0 ? finish_verification(r, !r->inspector.missing) : status;
    }
    int status = store_inspector_step(&r->inspector);
    return status == 0 ? finish_verification(r, true) : status;
}
