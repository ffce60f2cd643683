/* Reports keyspace events, changed keys, and keys that have data for blocked clients to the keyspace's owner. */
#include "entry.h"
#include "fc/base/event.h"

void fc_keyspace_listen(fc_keyspace *k, const fc_keyspace_ops *ops, void *owner)
{
    k->ops = ops;
    k->owner = owner;
}

void fc_keyspace_observe(fc_keyspace *k, uint32_t classes) { k->observed = classes; }

void ks_notify(fc_keyspace *k, uint32_t class, const char *event, fc_slice key)
{
    /* A trial's changes are rolled back, and the system database is hidden from clients, so neither has events. */
    if (FC_LIKELY(k->observed == 0) || k->trial.on || k->db == FC_SYSTEM_DB)
        return;
    /* "new" is not a change of its own, because the command that creates the key reports an event too. */
    bool is_change = !(class & (FC_NOTIFY_MISS | FC_NOTIFY_NEW));
    if ((k->observed & FC_NOTIFY_CHANGES) && is_change) {
        /* The owner is told whether a client's command, rather than expiry or eviction, changed the key. */
        bool is_automatic = (class & (FC_NOTIFY_EXPIRED | FC_NOTIFY_EVICTED)) || strcmp(event, "hexpired") == 0;
        k->ops->changed(k->owner, k->db, key, !is_automatic);
    }
    if (k->observed & class)
        k->ops->event(k->owner, k->db, event, key);
}

void ks_notify_changed(fc_keyspace *k, fc_slice key)
{
    ks_notify(k, /*class=*/0, "", key); /* Nobody observes an event without a class. */
}

void ks_notify_miss(fc_keyspace *k, fc_slice key)
{
    if (!k->count_lookups)
        ks_notify(k, FC_NOTIFY_MISS, "keymiss", key);
    else if ((k->observed & FC_NOTIFY_MISS) && k->db != FC_SYSTEM_DB)
        k->ops->missed(k->owner, k->db, key);
}

void ks_notify_expired(fc_keyspace *k)
{
    if ((k->observed & (FC_NOTIFY_EXPIRED | FC_NOTIFY_HASH)) && !k->trial.on)
        ks_remove_expired(k, UINT64_MAX);
}

void ks_notify_flushed(fc_keyspace *k)
{
    if ((k->observed & FC_NOTIFY_CHANGES) && !k->trial.on)
        k->ops->changed(k->owner, k->db, (fc_slice){NULL, 0}, true);
}

/* --- blocked clients ---------------------------------------------------------------------------------------------- */

typedef struct ready_key { /* A record of fc_keyspace.ready. The key follows it. */
    uint32_t n;
    uint8_t db;
    bool whole_database;
} ready_key;

static void add_ready(fc_keyspace *k, ready_key head, const char *key)
{
    if (k->ops == NULL || k->trial.on)
        return;
    if (!fc_grow_add(&k->ready, (const char *)&head, sizeof head) || !fc_grow_add(&k->ready, key, head.n))
        fc_out_of_memory(0);
}

void ks_signal_ready(fc_keyspace *k, fc_slice key)
{
    add_ready(k, (ready_key){.n = (uint32_t)key.n, .db = k->db}, key.p);
}

void ks_signal_database_ready(fc_keyspace *k, uint8_t db)
{
    add_ready(k, (ready_key){.db = db, .whole_database = true}, "");
}

/* Passes each key that was recorded as ready to the owner; a NULL key stands for a whole database. The list of keys is
 * detached first, because the callback may execute commands that change it. */
void ks_report_ready(fc_keyspace *k)
{
    fc_grow ready = k->ready;
    fc_grow_init(&k->ready, SIZE_MAX);
    for (size_t at = 0; at < ready.len;) {
        ready_key head;
        memcpy(&head, ready.p + at, sizeof head);
        at += sizeof head;
        k->ops->ready(k->owner, head.db, (fc_slice){head.whole_database ? NULL : ready.p + at, head.n});
        at += head.n;
    }
    fc_grow_reset(&ready, 0);
}
