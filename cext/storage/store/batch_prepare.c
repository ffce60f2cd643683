/* Computes the memtable space that a batch needs in each keyspace. For a range deletion without an upper bound,
 * it also chooses a concrete bound. */
#include <errno.h>
#include <stdlib.h>

#include "store_internal.h"

store_batch_usage *store_usage_of(fc_store *s, store_keyspace *ks)
{
    for (size_t i = s->usages_n; i-- > 0;)
        if (s->usages[i].keyspace == ks)
            return &s->usages[i];
    if (s->usages_n == s->usages_cap) {
        size_t cap = s->usages_cap ? 2 * s->usages_cap : 4;
        store_batch_usage *grown = realloc(s->usages, cap * sizeof *grown);
        if (grown == NULL)
            return NULL;
        memset(grown + s->usages_cap, 0, (cap - s->usages_cap) * sizeof *grown);
        s->usages = grown;
        s->usages_cap = cap;
    }
    store_batch_usage *usage = &s->usages[s->usages_n++];
    *usage = (store_batch_usage){.keyspace = ks, .end = usage->end, .end_cap = usage->end_cap};
    usage->end.n = 0;
    return usage;
}

/* Ensure that usage->end, the end key for range deletions that have none, sorts after `key`. */
static int extend_end(store_batch_usage *usage, fc_slice key)
{
    if (usage->bounded && fc_key_compare(key, (fc_slice){usage->end.p, usage->end.n}) < 0)
        return 0;
    if (key.n + 1 > usage->end_cap) {
        char *p = realloc(usage->end.p, key.n + 1);
        if (p == NULL)
            return -ENOMEM;
        usage->end.p = p;
        usage->end_cap = key.n + 1;
    }
    fc_slice_write(usage->end.p, key);
    usage->end.p[key.n] = '\0';
    usage->end.n = key.n + 1;
    /* Appending a zero byte would exceed the maximum key length, so increment the key's last byte below 0xFF instead.
     * The reserved all-0xFF key occurs only as the end of a range deletion, and is already after all keys. */
    if (key.n == FC_KEY_MAX) {
        size_t n = key.n;
        while (n && (uint8_t)usage->end.p[n - 1] == 0xFF)
            n--;
        if (n)
            usage->end.p[n - 1]++;
        usage->end.n = n ? n : key.n;
    }
    usage->bounded = true;
    return 0;
}

static int extend_past_memtable(store_batch_usage *usage, const fc_memtable *m)
{
    fc_iter *it = fc_memtable_iter(m, NULL);
    if (it == NULL)
        return -ENOMEM;
    fc_iter_last(it);
    int error = it->valid ? extend_end(usage, it->key) : it->error;
    fc_iter_close(it);
    return error;
}

/* Compute an end key after all existing keys, for an unbounded range deletion. Needs no disk I/O. */
static int find_end(fc_store *s, store_batch_usage *usage)
{
    int error = 0;
    pthread_mutex_lock(&s->lock);
    store_version *v = store_version_ref(usage->keyspace->version);
    pthread_mutex_unlock(&s->lock);
    for (size_t i = 0; i < v->mems_n && error == 0; i++)
        error = extend_past_memtable(usage, v->mems[i]->table);
    for (size_t i = 0; i < v->level_start[FC_STORE_LEVELS] && error == 0; i++)
        error = extend_end(usage, v->tables[i]->meta.largest);
    store_version_unref(s, v);
    return error;
}

static int add_usage(store_batch_usage *usage, const fc_batch_item *item)
{
    bool range = item->type == FC_KEY_RANGE_DELETE;
    usage->operations++;
    usage->ranges += range;
    usage->bytes += item->key.n + item->value.n;
    usage->unbounded = usage->unbounded || (range && item->value.n == 0);
    return range ? 0 : extend_end(usage, item->key);
}

bool store_replay_skips(const store_keyspace *ks, uint64_t seq) { return ks == NULL || seq <= ks->recovered_seq; }

/* Compute the memtable space that the batch needs in each keyspace. Usually the totals stored in the batch suffice. Its
 * operations are decoded only if it spans several keyspaces or has a range deletion without an end key. */
int store_prepare_batch(fc_store *s, const fc_batch *b, uint64_t seq)
{
    fc_batch_item item;
    size_t at = 0;
    int more, error = 0;
    s->usages_n = 0;
    if (!b->multi_keyspace && b->unbounded == 0) {
        store_keyspace *ks = store_find(s, b->keyspace);
        store_batch_usage *usage = ks ? store_usage_of(s, ks) : NULL;
        if (usage == NULL)
            return ks ? -ENOMEM : FC_STORE_ENOKEYSPACE;
        usage->operations = b->operations;
        usage->ranges = b->ranges;
        usage->bytes = b->data_bytes;
        return 0;
    }
    for (; error == 0 && (more = store_batch_next((fc_slice){b->p, b->n}, &at, &item)) == 1; seq++) {
        store_keyspace *ks = store_find(s, item.keyspace);
        if (s->replaying && store_replay_skips(ks, seq))
            continue;
        store_batch_usage *usage = ks ? store_usage_of(s, ks) : NULL;
        error = usage ? add_usage(usage, &item) : ks ? -ENOMEM : FC_STORE_ENOKEYSPACE;
    }
    if (error == 0 && more < 0)
        error = more;
    for (size_t i = 0; i < s->usages_n && error == 0; i++)
        if (s->usages[i].unbounded) {
            error = find_end(s, &s->usages[i]);
            s->usages[i].bytes += s->usages[i].ranges * s->usages[i].end.n;
        }
    return error;
}
