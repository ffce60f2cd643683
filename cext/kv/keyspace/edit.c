#include "edit.h"

#include "dict.h"
#include "entry.h"
#include "stream.h"
#include "zset.h"

static void *new_collection(kv_type type, const fc_hash_key *key)
{
    if (type == KV_LIST)
        return list_new();
    if (type == KV_STREAM)
        return stream_new();
    if (type == KV_ZSET)
        return zset_new(key);
    return dict_new(type == KV_HASH, key);
}

uint64_t ks_collection_count(kv_type type, const void *value)
{
    if (type == KV_STREAM) /* Counting the header keeps the key of an empty stream from being deleted. */
        return stream_count(value) + 1;
    if (type == KV_LIST)
        return ((const list *)value)->count;
    return type == KV_ZSET ? zset_count(value) : dict_count(value);
}

/* Synchronously frees a collection that was never stored under a key. */
static void discard_collection(kv_type type, void *value)
{
    while (!ks_ops_of(type)->free(value, UINT32_MAX))
        ;
}

static void add(fc_keyspace *k, fc_slice key, kv_type type, void *value, const fc_call *call)
{
    ks_add_collection(k, key, type, value, call);
    if (type == KV_LIST || type == KV_ZSET)
        ks_signal_ready(k, key);
}

edit edit_entry(fc_keyspace *k, entry *e, kv_type type, const fc_call *call, fc_resp_out *out)
{
    if (entry_type(e) != type) {
        ks_reply_wrong_type(out);
        return (edit){0};
    }
    ks_before_change(k, e);
    void *value = entry_value(e);
    /* If the undo log shares the value, the value must record its changes from the first edit on. */
    if (FC_UNLIKELY((e->flags & (BORROWED | TRACKED)) == BORROWED)) {
        e->flags |= TRACKED;
        ks_ops_of(type)->track(value);
    }
    /* The edit makes the compact form stale, so account for the expanded value from now on. */
    if (e->compact) {
        ks_uncount_entry(k, e);
        e->compact = false;
        ks_count_entry(k, e);
    }
    return (edit){.k = k,
                  .call = call,
                  .type = type,
                  .e = e,
                  .value = value,
                  .bytes = ks_ops_of(type)->bytes(value),
                  .footprint = ks_ops_of(type)->footprint(value)};
}

edit edit_existing(fc_keyspace *k, fc_slice key, kv_type type, const fc_call *call, fc_resp_out *out,
                   void (*absent)(fc_resp_out *out))
{
    entry *e = ks_find(k, key, call);
    if (e)
        return edit_entry(k, e, type, call, out);
    absent(out);
    return (edit){0};
}

edit edit_begin(fc_keyspace *k, fc_slice key, kv_type type, const fc_call *call, fc_resp_out *out)
{
    entry *e = ks_find(k, key, call);
    if (e)
        return edit_entry(k, e, type, call, out);
    return (edit){.k = k, .call = call, .key = key, .type = type, .value = new_collection(type, ks_hash_key(k))};
}

static void notify(fc_keyspace *k, kv_type type, const char *event, fc_slice key)
{
    static const uint32_t CLASSES[KV_TYPES] = {[KV_LIST] = FC_NOTIFY_LIST,
                                               [KV_SET] = FC_NOTIFY_SET,
                                               [KV_ZSET] = FC_NOTIFY_ZSET,
                                               [KV_HASH] = FC_NOTIFY_HASH,
                                               [KV_STREAM] = FC_NOTIFY_STREAM};
    ks_notify(k, CLASSES[type], event, key);
}

/* Updates the database's sizes and its index of field expiry times after an edit of an existing key. */
static void finish_change(const edit *change, bool has_new_version)
{
    change->k->t->bytes += ks_ops_of(change->type)->bytes(change->value) - change->bytes;
    change->k->t->footprint += ks_ops_of(change->type)->footprint(change->value) - change->footprint;
    if (FC_UNLIKELY(deadlines_of(change->e) != NULL))
        ks_index_deadlines(change->k, change->e, first_deadline(deadlines_of(change->e)));
    if (has_new_version)
        ks_after_change(change->e, change->call);
    ks_compact_later(change->k, change->e);
}

void edit_end_with_event(edit *change, bool is_changed, const char *event)
{
    bool empty = ks_collection_count(change->type, change->value) == 0;
    /* Without an entry, the key did not exist. It is created only if the command has added an item. */
    if (change->e == NULL && empty)
        discard_collection(change->type, change->value);
    else if (change->e == NULL)
        add(change->k, change->key, change->type, change->value, change->call);
    else
        finish_change(change, is_changed && !empty);
    if (FC_UNLIKELY(change->k->observed) && is_changed && event != NULL)
        notify(change->k, change->type, event, change->e != NULL ? entry_key(change->e) : change->key);
    /* The key is deleted last, so that "del" follows the command's own event, as in Redis. */
    if (change->e != NULL && empty)
        ks_delete_key(change->k, change->e);
}

void edit_end(edit *change, bool is_changed) { edit_end_with_event(change, is_changed, NULL); }

uint64_t ks_store_collection(fc_keyspace *k, fc_slice key, kv_type type, void *value, const char *event,
                             const fc_call *call)
{
    entry *old = ks_find(k, key, call);
    uint64_t count = ks_collection_count(type, value);
    if (count == 0) {
        discard_collection(type, value);
        if (old)
            ks_delete_key(k, old);
        return 0;
    }
    uint32_t observed = k->observed;
    if (old) {
        ks_remove_entry(k, old);
        k->observed &= ~(uint32_t)FC_NOTIFY_NEW; /* The key gets another entry, but is not new. */
    }
    add(k, key, type, value, call);
    k->observed = observed;
    notify(k, type, event, key);
    return count;
}
