/* Numbered databases. Each has its own hash table, so FLUSHDB and SWAPDB only replace pointers. */
#include "entry.h"

/* Refreshes the cached table of the selected database, and the size of all others, after a table was replaced. */
static void update_selection(fc_keyspace *k)
{
    k->t = k->tables[k->db];
    k->other_bytes = 0;
    FOR_DATABASES (k, db)
        if (db != k->db)
            k->other_bytes += k->tables[db]->bytes;
}

table *ks_replace_table(fc_keyspace *k, uint8_t db, table *t)
{
    table *old = k->tables[db];
    if (t == NULL) {
        t = ks_malloc(sizeof *t);
        table_init(t, k->now_ms);
    }
    k->tables[db] = t;
    k->allocated |= 1u << db;
    update_selection(k);
    return old;
}

static table *table_of(fc_keyspace *k, uint8_t db)
{
    if (k->tables[db] == NULL)
        ks_replace_table(k, db, NULL);
    return k->tables[db];
}

uint8_t ks_select(fc_keyspace *k, uint8_t db)
{
    uint8_t before = k->db;
    table *t = table_of(k, db);
    k->other_bytes = total_bytes(k) - t->bytes;
    k->t = t;
    k->db = db;
    return before;
}

void ks_flush_database(fc_keyspace *k, uint8_t db)
{
    if (k->tables[db] == NULL || k->tables[db]->keys == 0)
        return;
    table *old = ks_replace_table(k, db, NULL);
    /* A trial keeps the old table for its rollback. Otherwise the table is queued to be freed in steps. */
    if (k->trial.on) {
        ks_trial_table_flushed(k, db, old);
    } else {
        old->next = k->flushed;
        k->flushed = old;
    }
}

void ks_exchange_tables(fc_keyspace *k, uint8_t a, uint8_t b)
{
    table *first = table_of(k, a);
    table *second = table_of(k, b);
    k->tables[a] = second;
    k->tables[b] = first;
    update_selection(k);
}

fc_keyspace_stats fc_keyspace_database_stats(const fc_keyspace *k, uint8_t db)
{
    const table *t = k->tables[db];
    /* A trial will be rolled back, so report the values from before it. */
    if (k->trial.on)
        return (fc_keyspace_stats){.keys = k->trial.tables[db].keys,
                                   .expires = k->trial.tables[db].expires,
                                   .bytes = k->trial.tables[db].footprint};
    if (t == NULL)
        return (fc_keyspace_stats){0};
    return (fc_keyspace_stats){.keys = t->keys, .expires = t->wheel.count, .bytes = t->footprint};
}

/* --- the system database ------------------------------------------------------------------------------------------ */
