/* Memory reclamation: active expiry, and lazy freeing of large collections and flushed tables. */
#include <stdlib.h>

#include "entry.h"
#include "fc/base/clock.h"

static void free_last_bucket(fc_keyspace *k, table *t)
{
    for (const bucket *b = table_last(t); b != NULL; b = b->next)
        for (uint32_t i = 0; i < b->used; i++) {
            ks_free_value(k, b->slot[i]);
            free((char *)b->slot[i] - entry_head(b->slot[i]));
        }
    table_drop_last(t);
}

bool ks_lazy_free_step(fc_keyspace *k, uint32_t items)
{
    if (k->lazy_free_n > 0) {
        lazy_free *pending = &k->lazy_free[k->lazy_free_n - 1];
        if (ks_ops_of(pending->type)->free(pending->value, items))
            k->lazy_free_n--;
        return true;
    }
    /* Skip the flushed tables that the running snapshot reads. */
    table **at = &k->flushed;
    while (*at != NULL && k->snapshot.on && k->snapshot.from[(*at)->snapshot_db] == *at)
        at = &(*at)->next;
    table *t = *at;
    if (t == NULL)
        return false;
    /* A bucket counts as LOAD_MAX items, which is the most that buckets hold on average. */
    for (uint32_t n = 0; n < items && t->buckets > 0; n += LOAD_MAX)
        free_last_bucket(k, t);
    if (t->buckets == 0) {
        *at = t->next;
        if (t->expiring != NULL)
            ks_free_collection(k, KV_ZSET, t->expiring);
        free(t);
    }
    return true;
}

void fc_keyspace_skip_expired_events(fc_keyspace *k) { k->skipped_ms = k->now_ms; }

/* Removes an expired key. Its "expired" event is muted if it had already expired at k->skipped_ms. */
void ks_expire_entry(fc_keyspace *k, entry *e)
{
    uint32_t observed = k->observed;
    if (is_expired(e, k->skipped_ms))
        k->observed &= ~(uint32_t)FC_NOTIFY_EXPIRED;
    ks_notify(k, FC_NOTIFY_EXPIRED, "expired", entry_key(e));
    k->observed = observed;
    ks_remove_entry(k, e);
    k->stats.expired++;
}

uint64_t ks_remove_expired(fc_keyspace *k, uint64_t limit)
{
    uint64_t removed = 0;
    uint8_t selected = k->db;
    FOR_DATABASES (k, db)
        for (; removed < limit; removed++) {
            fc_timer *timer = fc_wheel_pop(&k->tables[db]->wheel, k->now_ms);
            if (timer == NULL)
                break;
            use_database(k, db);
            ks_expire_entry(k, entry_of_timer(timer));
        }
    FOR_DATABASES (k, db)
        if (k->tables[db]->expiring != NULL) {
            use_database(k, db);
            removed += ks_remove_expired_fields(k, limit - removed);
        }
    use_database(k, selected);
    return removed;
}

void fc_keyspace_set_time(fc_keyspace *k, uint64_t now_ms)
{
    /* If the time moves back, first remove all that has expired, so that it cannot come back to life. */
    if (now_ms < k->now_ms) {
        ks_remove_expired(k, UINT64_MAX);
        FOR_DATABASES (k, db)
            fc_wheel_rewind(&k->tables[db]->wheel, now_ms);
        k->skipped_ms = 0; /* The keys whose events were to be skipped are gone now. */
        k->now_ms = now_ms;
    }
    k->now_ms = time_of(k, now_ms);
    fc_keyspace_set_access_time(k, now_ms);
}

/* Returns the earliest time at which a key or field may expire, or UINT64_MAX. Nothing expires before a pause ends. */
uint64_t fc_keyspace_next_expiry(const fc_keyspace *k)
{
    uint64_t first = UINT64_MAX;
    FOR_DATABASES (k, db) {
        const fc_wheel *wheel = &k->tables[db]->wheel;
        uint64_t next = wheel->count ? fc_wheel_next(wheel) : UINT64_MAX;
        first = next < first ? next : first;
    }
    uint64_t field = ks_next_field_expiry(k);
    first = field < first ? field : first;
    return first > k->paused_until_ms ? first : k->paused_until_ms;
}

bool fc_keyspace_is_overdue(fc_keyspace *k, uint8_t db, fc_slice key, uint64_t clock_ms)
{
    use_database(k, db);
    const entry *e = ks_find_at(k, key, k->now_ms);
    clock_ms = time_of(k, clock_ms);
    return e != NULL && (is_expired(e, clock_ms) || has_expired_fields(e, clock_ms));
}

bool fc_keyspace_needs_sweep(const fc_keyspace *k)
{
    return k->lazy_free_n > 0 || k->flushed != NULL || fc_keyspace_next_expiry(k) <= k->now_ms;
}

/* Removes expired keys and fields, and frees deleted data, in small batches until none is left or `budget_ns` has
 * passed. Returns the number of removed keys and fields. */
uint32_t fc_keyspace_sweep(fc_keyspace *k, uint64_t now_ms, uint64_t budget_ns)
{
    enum { EXPIRIES_PER_BATCH = 64, FREES_PER_BATCH = 1024 };
    uint32_t total_removed = 0;
    uint64_t deadline_ns = fc_monotonic_ns() + budget_ns;
    bool more = true;
    if (k->trial.on) /* A suspended script has uncommitted changes, which must be rolled back first. */
        return 0;
    k->now_ms = time_of(k, now_ms);
    /* No command is running, so all collections that wait for compaction can be compacted now. */
    ks_compact_queued(k, /*all=*/true);
    while (more) {
        uint32_t removed = (uint32_t)ks_remove_expired(k, EXPIRIES_PER_BATCH);
        total_removed += removed;
        bool freed = ks_lazy_free_step(k, FREES_PER_BATCH);
        more = (removed > 0 || freed) && fc_monotonic_ns() < deadline_ns;
    }
    /* If a stream has expired, wake the readers that are blocked on its consumer groups. */
    if (k->ready.len > 0)
        ks_report_ready(k);
    return total_removed;
}

uint64_t fc_keyspace_paused_until(const fc_keyspace *k) { return k->paused_until_ms; }
