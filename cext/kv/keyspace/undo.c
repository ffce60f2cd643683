/* Runs commands tentatively and then rolls their changes back (a "trial"). undo.h describes the method. */
#include "undo.h"

#include <stdlib.h>

#include "entry.h"
#include "fc/base/event.h"

#define KEPT_BYTES 65536u /* Bytes of the undo log's buffer that are kept for reuse after a rollback. */

/* The undo log that undo_add appends to. It is thread-local because collections have no pointer to their keyspace. The
 * ks_trial_* functions set it before a collection can change. */
static _Thread_local trial *current;

void undo_add(undo_record record, size_t retained)
{
    if (!fc_grow_add(&current->log, (const char *)&record, sizeof record))
        fc_out_of_memory(sizeof record);
    current->retained += sizeof record + retained;
}

static void *copy_of(const void *p, size_t n)
{
    void *copy = ks_malloc(n);
    memcpy(copy, p, n);
    return copy;
}

static void undo_select(const undo_record *r)
{
    fc_keyspace *k = r->target;
    k->trial.db = (uint8_t)r->number;
    ks_select(k, k->trial.db);
}

/* Prepares the undo log for a change. A record applies to the selected database, so a change of database is recorded
 * as well. */
static void begin_change(fc_keyspace *k)
{
    current = &k->trial;
    current->changes++;
    if (current->db != k->db)
        undo_add((undo_record){undo_select, k, NULL, current->db}, 0);
    current->db = k->db;
}

/* --- keys --------------------------------------------------------------------------------------------------------- */

static void remove_live_entry(fc_keyspace *k, const entry *saved)
{
    entry *live = table_find(k->t, saved->hash, entry_key(saved));
    if (live != NULL)
        ks_remove_entry(k, live);
}

static void undo_creation(const undo_record *r)
{
    remove_live_entry(r->target, r->old);
    free(r->old);
}

/* Replaces the key's current entry with the copy from before the trial. r->number is the copy's expiry time. */
static void undo_change(const undo_record *r)
{
    fc_keyspace *k = r->target;
    entry *e = r->old;
    remove_live_entry(k, e);
    table_add(k->t, e);
    if (e->flags & EXPIRES)
        fc_wheel_add(&k->t->wheel, entry_timer(e), r->number);
    /* The saved flag may be out of date, so queue a collection for compaction again. */
    e->queued = false;
    if (e->type != KV_STRING)
        ks_compact_later(k, e);
}

/* Records that the rollback must delete a new key. The record keeps the entry's header and name, to find it again. */
void ks_trial_entry_added(fc_keyspace *k, entry *e)
{
    size_t size = offsetof(entry, bytes) + e->key_n;
    begin_change(k);
    undo_add((undo_record){undo_creation, k, copy_of(e, size), 0}, size);
    e->flags |= SAVED;
}

/* Saves a shallow copy of the entry at its first change in a trial. A value outside the entry is then shared with that
 * copy (BORROWED), and must not be freed. */
void ks_trial_before_change(fc_keyspace *k, entry *e)
{
    begin_change(k);
    if (e->flags & SAVED)
        return;
    /* A short string, or a collection that exists only in compact form, lies inside the entry and is copied with it. */
    bool inlined = e->type == KV_STRING ? !(e->flags & EXTERNAL) : e->value == NULL;
    size_t timer_bytes = entry_head(e);
    size_t size = offsetof(entry, bytes) + e->key_n + entry_inline_size(e);
    char *saved = ks_malloc(timer_bytes + size);
    memset(saved, 0, timer_bytes);
    memcpy(saved + timer_bytes, e, size);
    undo_add((undo_record){undo_change, k, saved + timer_bytes, entry_expires(e)}, timer_bytes + size);
    e->flags |= inlined ? SAVED : SAVED | BORROWED;
}

/* --- long strings ------------------------------------------------------------------------------------------------- */

static void undo_bytes(const undo_record *r)
{
    memcpy(r->target, r->old, r->number);
    free(r->old);
}

static void save_bytes(void *p, size_t n) { undo_add((undo_record){undo_bytes, p, copy_of(p, n), n}, n); }

void ks_trial_before_overwrite(fc_keyspace *k, entry *e, size_t offset, size_t n)
{
    ks_trial_before_change(k, e);
    /* Only a string that is shared with the undo log's copy of the entry needs its old bytes saved. */
    if (!(e->flags & BORROWED))
        return;
    external_string *external = e->external;
    /* The write would reallocate the string, which the undo log still needs, so continue with a copy. */
    if (offset + n > external->capacity) {
        e->external = copy_of(external, sizeof *external + external->n);
        e->external->capacity = external->n;
        e->flags &= (uint8_t)~BORROWED;
        return;
    }
    save_bytes(&external->n, sizeof external->n);
    if (offset < external->n && n > 0) {
        size_t existing = external->n - offset;
        save_bytes(external->p + offset, n < existing ? n : existing);
    }
}

/* --- whole databases ---------------------------------------------------------------------------------------------- */

/* Restores a flushed table. Its replacement is empty, because all later changes have been undone. */
static void undo_flush(const undo_record *r)
{
    fc_keyspace *k = r->target;
    table *empty = ks_replace_table(k, (uint8_t)r->number, r->old);
    /* The rollback has rewound the timer wheels of the current tables, but this one was not among them. */
    fc_wheel_rewind(&((table *)r->old)->wheel, k->trial.now_ms);
    while (empty->buckets > 0)
        table_drop_last(empty);
    free(empty);
}

void ks_trial_table_flushed(fc_keyspace *k, uint8_t db, table *old)
{
    begin_change(k);
    undo_add((undo_record){undo_flush, k, old, db}, sizeof *old + old->bytes);
}

static void undo_exchange(const undo_record *r)
{
    ks_exchange_tables(r->target, (uint8_t)(r->number / TABLES), (uint8_t)(r->number % TABLES));
}

void ks_trial_tables_exchanged(fc_keyspace *k, uint8_t a, uint8_t b)
{
    begin_change(k);
    undo_add((undo_record){undo_exchange, k, NULL, a * TABLES + b}, 0);
}

/* --- the interface ------------------------------------------------------------------------------------------------ */

/* Starts a trial, and saves the times and totals that the rollback restores directly instead of through undo
 * records. */
void fc_keyspace_trial_begin(fc_keyspace *k)
{
    k->trial = (trial){.on = true,
                       .log = k->trial.log,
                       .now_ms = k->now_ms,
                       .paused_until_ms = k->paused_until_ms,
                       .index = k->index,
                       .total_bytes = total_bytes(k),
                       .stats = fc_keyspace_stats_of(k),
                       .db = k->db};
    FOR_DATABASES (k, db) {
        k->trial.tables[db].keys = k->tables[db]->keys;
        k->trial.tables[db].expires = k->tables[db]->wheel.count;
        k->trial.tables[db].bytes = k->tables[db]->bytes;
        k->trial.tables[db].footprint = k->tables[db]->footprint;
    }
}

fc_trial_stats fc_keyspace_trial_stats(const fc_keyspace *k)
{
    const trial *t = &k->trial;
    return (fc_trial_stats){.changes = t->changes, .bytes = (int64_t)(total_bytes(k) + t->retained - t->total_bytes)};
}

void fc_keyspace_trial_rollback(fc_keyspace *k)
{
    trial *t = &k->trial;
    if (!t->on)
        return;
    FOR_DATABASES (k, db) /* Removing expired keys may have advanced the timer wheels. */
        fc_wheel_rewind(&k->tables[db]->wheel, t->now_ms);
    use_database(k, t->db);
    /* Undo the changes from the newest to the oldest. */
    const undo_record *records = (void *)t->log.p;
    while (t->log.len > 0) {
        t->log.len -= sizeof *records;
        const undo_record *newest = &records[t->log.len / sizeof *records];
        newest->undo(newest);
    }
    fc_grow_reset(&t->log, KEPT_BYTES);
    t->on = false;
    k->now_ms = t->now_ms;
    k->paused_until_ms = t->paused_until_ms;
    k->index = t->index;
    FOR_DATABASES (k, db) {
        k->tables[db]->bytes = t->tables[db].bytes;
        k->tables[db]->footprint = t->tables[db].footprint;
    }
    k->other_bytes = t->total_bytes - k->t->bytes;
    k->stats.expired = t->stats.expired;
}
