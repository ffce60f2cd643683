/* Converts the intact WAL records, including those after corruption, into level 0 tables. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "repair.h"

/* Scanning the WAL for damage */

static void on_corruption(void *ctx, const char *name, uint64_t offset, const char *what)
{
    fc_store_repair *r = ctx;
    r->log_damaged = true;
    fc_store_loss loss = {.damage = {.offset = offset, .what = what}};
    snprintf(loss.damage.name, sizeof loss.damage.name, "%s", name);
    r->no_memory = repair_report_loss(r, &loss) < 0 || r->no_memory;
}

/* Check that the WAL contains the manifest's replay position, and decide whether to replay it. */
static void plan_replay(fc_store_repair *r)
{
    const char *problem = store_log_range_problem(fc_wal_scan_get_report(r->log), r->inventory.log_begin);
    if (!r->report.manifest_lost && problem)
        on_corruption(r, "*.wal", 0, problem);
    r->replay = r->log_damaged || r->report.manifest_lost;
    for (size_t i = 0; i < r->keyspaces_n; i++)
        r->replay = r->replay || r->keyspaces[i].damaged;
    r->report.log_replaced = r->log_damaged;
    r->report.changed = r->report.changed || r->log_damaged;
}

int repair_step_log(fc_store_repair *r)
{
    uint64_t before = fc_wal_scan_get_report(r->log)->bytes_done;
    int status = fc_wal_scan_step(r->log, on_corruption, r);
    r->report.bytes_done += fc_wal_scan_get_report(r->log)->bytes_done - before;
    if (status == 0)
        plan_replay(r);
    return r->no_memory ? -ENOMEM : status;
}

/* Replaying the WAL into tables */

static int flush(fc_store_repair *r, repair_keyspace *k)
{
    if (k->mem == NULL)
        return 0;
    int error = repair_writer(r, k->id, &r->writer);
    if (error == 0) {
        fc_iter *it = fc_memtable_iter(k->mem, NULL);
        error = it ? 0 : -ENOMEM;
        for (it ? fc_iter_first(it) : (void)0; error == 0 && it->valid; fc_iter_next(it))
            error = fc_table_add(r->writer, it->key, it->tag, it->value);
        fc_iter_close(it);
        if (error == 0)
            error = store_write_ranges(r->writer, k->mem);
        if (error == 0)
            error = repair_writer_end(r, k->id, 0, r->writer);
        else
            fc_table_writer_close(r->writer);
        r->writer = NULL;
    }
    fc_memtable_free(k->mem);
    k->mem = NULL;
    return error;
}

static int update_largest(repair_keyspace *k, fc_slice key)
{
    if (k->largest.p && fc_key_compare(key, (fc_slice){k->largest.p, k->largest.n}) <= 0)
        return 0;
    return store_key_set(&k->largest, key);
}

static int add(fc_store_repair *r, repair_keyspace *k, uint64_t seq, const fc_batch_item *item)
{
    size_t bytes = item->key.n + item->value.n;
    bool range = item->type == FC_KEY_RANGE_DELETE;
    fc_slice end = item->value;
    int error = update_largest(k, item->key);
    /* A range deletion without an end key must end after the largest key, so use that key with a zero byte appended
     * (store_key_set has stored one). A key of the maximum length cannot grow, so use the reserved all-0xFF key
     * instead. */
    if (error == 0 && range && end.n == 0) {
        if (k->largest.n == FC_KEY_MAX)
            memset(k->largest.p, 0xFF, FC_KEY_MAX);
        end = (fc_slice){k->largest.p, k->largest.n < FC_KEY_MAX ? k->largest.n + 1 : k->largest.n};
    }
    for (int attempt = 0; error == 0 && attempt < 2; attempt++) {
        if (k->mem == NULL) {
            uint64_t limit = REPAIR_MEMTABLE_BYTES + 2 * (uint64_t)bytes;
            k->mem = fc_memtable_new(
                limit, &(fc_hash_key){fc_get64(r->inventory.hash_key), fc_get64(r->inventory.hash_key + 8)});
        }
        if (k->mem == NULL)
            return -ENOMEM;
        if (fc_memtable_has_space(k->mem, 1, range, bytes + end.n)) {
            int status = range ? fc_memtable_delete_range(k->mem, seq, item->key, end)
                               : fc_memtable_add(k->mem, seq, item->type, item->key, item->value);
            if (status != FC_MEMTABLE_EORDER)
                return status;
        }
        error = flush(r, k); /* The memtable is full or `seq` is out of order, so flush it and start a new memtable. */
    }
    return error < 0 ? error : FC_MEMTABLE_EFULL;
}

/* Return whether repair must replay the WAL operation with sequence number `seq`. If the WAL may still hold writes that
 * a corrupt table lost, every operation of that keyspace is replayed. Replaying only the lost writes, without later
 * deletions, would bring deleted keys back. */
static bool should_replay(const fc_store_repair *r, const repair_keyspace *k, uint64_t flushed, uint64_t seq)
{
    return r->report.manifest_lost || (k->damaged && r->first_seq <= k->damaged_seq) ||
           (r->log_damaged && seq > flushed);
}

static int replay_operation(fc_store_repair *r, uint64_t seq, const fc_batch_item *item)
{
    inventory_keyspace *ks = inventory_find(&r->inventory, item->keyspace);
    if (ks == NULL && r->report.manifest_lost)
        ks = repair_ensure_keyspace(r, item->keyspace);
    if (ks == NULL || ks->dropped)
        return ks || !r->report.manifest_lost ? 0 : -ENOMEM;
    uint64_t flushed = ks->flushed_seq;
    repair_keyspace *k = repair_keyspace_of(r, item->keyspace);
    if (k == NULL)
        return -ENOMEM;
    if (!should_replay(r, k, flushed, seq))
        return 0;
    for (size_t i = 0; !k->replayed && i < ks->n; i++)
        if (update_largest(k, ks->tables[i].meta.largest) < 0)
            return -ENOMEM;
    /* Replaying an operation that was already flushed puts it in level 0, where it could hide newer entries in deeper
     * levels. The keyspace's levels must then be rebuilt. */
    k->rebuild = k->rebuild || seq <= flushed;
    k->replayed = true;
    return add(r, k, seq, item);
}

static int replay_record(void *ctx, const fc_wal_record *record)
{
    fc_store_repair *r = ctx;
    fc_slice in = record->payload;
    fc_batch_item item;
    size_t at = 0;
    int status = 1;
    if (record->type != STORE_RECORD_BATCH || in.n < STORE_RECORD_HEAD)
        return 0;
    uint64_t seq = fc_get64(in.p);
    fc_slice operations = {in.p + STORE_RECORD_HEAD, in.n - STORE_RECORD_HEAD};
    while ((status = store_batch_next(operations, &at, &item)) == 1) {
        /* Remember the first sequence number in the WAL, which is also its lowest. */
        r->first_seq = r->first_seq == 0 ? seq : r->first_seq;
        int error = replay_operation(r, seq, &item);
        if (error < 0)
            return error;
        r->last_seq = seq > r->last_seq ? seq : r->last_seq;
        seq++;
    }
    r->report.log_records++;
    return status < 0 ? FC_STORE_EFORMAT : 0;
}

/* Remove the loss reports for tables whose data was fully restored from an intact WAL. */
static void remove_recovered_losses(fc_store_repair *r)
{
    size_t kept = 0;
    for (size_t i = 0; i < r->losses_n; i++) {
        fc_store_loss *l = &r->losses[i];
        const repair_keyspace *k = l->keyspace_known ? repair_keyspace_of(r, l->keyspace) : NULL;
        if (k && k->replayed && !r->log_damaged && r->first_seq && r->first_seq <= l->first_seq) {
            r->report.bytes_lost -= l->bytes;
            free((char *)l->from.p);
            free((char *)l->to.p);
        } else {
            r->losses[kept++] = *l;
        }
    }
    r->losses_n = kept;
}

static int end_replay(fc_store_repair *r)
{
    for (size_t i = 0; i < r->keyspaces_n; i++) {
        int error = flush(r, &r->keyspaces[i]);
        if (error < 0)
            return error;
    }
    for (size_t i = 0; i < r->inventory.n; i++) {
        inventory_keyspace *ks = &r->inventory.keyspaces[i];
        const repair_keyspace *k = repair_keyspace_of(r, ks->id);
        if (k == NULL)
            return -ENOMEM;
        if ((k->replayed || r->log_damaged || r->report.manifest_lost) && r->last_seq > ks->flushed_seq)
            ks->flushed_seq = r->last_seq;
    }
    remove_recovered_losses(r);
    return 0;
}

int repair_step_replay(fc_store_repair *r)
{
    if (!r->replay)
        return 0;
    if (r->segment == fc_wal_scan_get_report(r->log)->segments)
        return end_replay(r);
    int error = fc_wal_scan_records(r->log, r->segment++, 0, replay_record, r);
    return error < 0 ? error : 1;
}
