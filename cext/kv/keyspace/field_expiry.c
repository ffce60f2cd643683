/* Expiry of hash fields.
 *
 * A hash keeps the deadlines of its fields in a sorted set (dict.deadlines), and each database keeps the earliest
 * deadline of each hash in another (table.expiring). Fields are removed in the order of that first set, and every
 * lookup of the key first removes all that are due. Replicas thus perform the same operations on a hash in the same
 * order, whenever they sweep. A trial leaves table.expiring alone, because it is rolled back. */
#include "edit.h"
#include "entry.h"

void ks_index_deadlines(fc_keyspace *k, const entry *e, uint64_t first_ms)
{
    table *t = k->t;
    if (k->trial.on) /* A trial leaves the index alone, so that the rollback need not restore it. */
        return;
    if (t->expiring == NULL)
        t->expiring = zset_new(&k->key);
    if (first_ms != UINT64_MAX)
        zset_put(t->expiring, entry_key(e), (double)first_ms);
    else
        zset_remove(t->expiring, entry_key(e));
    if (zset_count(t->expiring) == 0) {
        zset_free(t->expiring, /*items=*/UINT32_MAX);
        t->expiring = NULL;
    }
}

uint64_t ks_next_field_expiry(const fc_keyspace *k)
{
    uint64_t first = UINT64_MAX;
    FOR_DATABASES (k, db) {
        uint64_t next = first_deadline(k->tables[db]->expiring);
        first = next < first ? next : first;
    }
    return first;
}

bool ks_expire_fields(fc_keyspace *k, entry *e, uint64_t *limit)
{
    edit change = edit_entry(k, e, KV_HASH, NULL, NULL);
    dict *d = change.value;
    uint64_t last_deadline_ms = 0;
    uint32_t observed = k->observed;
    while (*limit > 0) {
        /* d->deadlines is sorted by expiry time, which is stored as the score, so its first field expires first. */
        zset_item item;
        zset_iter iter = zset_from(d->deadlines, 0, /*reverse=*/false);
        if (!zset_next(&iter, &item) || (uint64_t)item.score > k->now_ms)
            break;
        last_deadline_ms = (uint64_t)item.score;
        dict_remove(d, item.name);
        *limit -= 1;
    }
    bool has_fields_left = dict_count(d) > 0;
    /* Fields that had expired by skipped_ms get no events, so mute those until the edit has ended. */
    if (last_deadline_ms <= k->skipped_ms)
        k->observed &= ~(uint32_t)(FC_NOTIFY_HASH | FC_NOTIFY_GENERIC);
    ks_notify(k, FC_NOTIFY_HASH, "hexpired", entry_key(e));
    /* That has reported the change. The deletion of an emptied hash would report it again, as that of a command. */
    k->observed &= ~(uint32_t)FC_NOTIFY_CHANGES;
    /* The version stays, because replicas get here at different log indexes. */
    edit_end(&change, /*is_changed=*/false);
    k->observed = observed;
    return has_fields_left;
}

uint64_t ks_remove_expired_fields(fc_keyspace *k, uint64_t limit)
{
    uint64_t left = limit;
    zset_item item;
    /* table.expiring lists the hashes by their earliest expiry time. Expiring a hash's fields normally moves it away
     * from rank 0. A trial does not update that list, so it must step to the next rank instead. */
    uint32_t step = k->trial.on ? 1 : 0;
    for (uint32_t rank = 0; left > 0 && k->t->expiring != NULL; rank += step) {
        zset_iter iter = zset_from(k->t->expiring, rank, /*reverse=*/false);
        if (!zset_next(&iter, &item) || (uint64_t)item.score > k->now_ms)
            break;
        entry *e = table_find(k->t, fc_hash(&k->key, item.name.p, item.name.n), item.name);
        if (e != NULL && is_expired(e, k->now_ms))
            ks_expire_entry(k, e);
        else if (e != NULL && has_expired_fields(e, k->now_ms))
            ks_expire_fields(k, e, &left);
    }
    return limit - left;
}
