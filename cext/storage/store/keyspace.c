/* Creating, looking up, reconfiguring and dropping keyspaces. */
#include <errno.h>

#include "fc/base/array.h"
#include "store_internal.h"

/* Return the keyspace's index in s->keyspaces, or its insertion point. */
static size_t index_of(const fc_store *s, uint32_t id)
{
    size_t from = 0, to = s->keyspaces_n;
    /* Fast path: a keyspace's index equals its ID, unless one with a lower ID was dropped. */
    if (id < to && s->keyspaces[id]->id == id)
        return id;
    while (from < to) {
        size_t middle = from + (to - from) / 2;
        if (s->keyspaces[middle]->id < id)
            from = middle + 1;
        else
            to = middle;
    }
    return from;
}

store_keyspace *store_find(fc_store *s, uint32_t id)
{
    size_t i = index_of(s, id);
    return i < s->keyspaces_n && s->keyspaces[i]->id == id ? s->keyspaces[i] : NULL;
}

int store_keyspace_add(fc_store *s, store_keyspace *ks)
{
    if (s->keyspaces_n == s->keyspaces_cap && !FC_ARRAY_GROW(s->keyspaces, s->keyspaces_cap, 8))
        return -ENOMEM;
    size_t i = index_of(s, ks->id);
    memmove(s->keyspaces + i + 1, s->keyspaces + i, (s->keyspaces_n - i) * sizeof(store_keyspace *));
    s->keyspaces[i] = ks;
    s->keyspaces_n++;
    return 0;
}

void store_keyspace_remove(fc_store *s, store_keyspace *ks)
{
    size_t i = index_of(s, ks->id);
    memmove(s->keyspaces + i, s->keyspaces + i + 1, (--s->keyspaces_n - i) * sizeof(store_keyspace *));
}

/* Find a keyspace by name. REQUIRES: s->lock is held. */
static store_keyspace *find_by_name(fc_store *s, fc_slice name)
{
    for (size_t i = 0; i < s->keyspaces_n; i++)
        if (fc_key_equal((fc_slice){s->keyspaces[i]->name.p, s->keyspaces[i]->name.n}, name))
            return s->keyspaces[i];
    return NULL;
}

static void lock_both(fc_store *s)
{
    pthread_mutex_lock(&s->writers);
    pthread_mutex_lock(&s->lock);
}

static void unlock_both(fc_store *s)
{
    pthread_mutex_unlock(&s->lock);
    pthread_mutex_unlock(&s->writers);
}

/* Create a keyspace durably. REQUIRES: s->manifest_lock is held. */
static int create_keyspace(fc_store *s, fc_slice name, const fc_store_keyspace_options *options, uint32_t *id)
{
    fc_edit e = {0};
    store_keyspace *ks = store_keyspace_new(s->next_keyspace, name, options ? options : &s->options.defaults);
    if (ks == NULL)
        return -ENOMEM;
    store_edit_keyspace(&e, ks);
    store_edit_number(&e, STORE_NUMBER_NEXT_KEYSPACE, s->next_keyspace + 1);
    int error = store_append_edit(s, &e);
    if (error == 0)
        store_catalog_append(s->disk, &e);
    fc_edit_free(&e);
    if (error == 0) {
        *id = ks->id;
        s->next_keyspace++;
        lock_both(s);
        error = store_publish(s, ks, &(store_change){0});
        if (error == 0)
            error = store_keyspace_add(s, ks);
        if (error < 0)
            store_unpublish(s, ks);
        unlock_both(s);
        if (error < 0) /* The in-memory state no longer matches the manifest. */
            store_fail(s, error);
    }
    if (error < 0)
        store_keyspace_unref(ks);
    return error;
}

static int set_options(fc_store *s, store_keyspace *ks, const fc_store_keyspace_options *options)
{
    fc_edit e = {0};
    store_keyspace *changed = store_keyspace_new(ks->id, (fc_slice){ks->name.p, ks->name.n}, options);
    if (changed == NULL)
        return -ENOMEM;
    store_edit_keyspace(&e, changed);
    int error = store_append_edit(s, &e);
    fc_edit_free(&e);
    store_keyspace_unref(changed);
    if (error < 0)
        return error;
    lock_both(s);
    ks->options = *options;
    ks->needs_compaction_check = true;
    store_schedule_compaction(s);
    unlock_both(s);
    store_update_debt(s, ks);
    return 0;
}

int fc_store_keyspace(fc_store *s, fc_slice name, const fc_store_keyspace_options *options, bool create, uint32_t *id)
{
    if (name.n == 0 || name.n > FC_KEYSPACE_NAME_MAX)
        return FC_STORE_ESIZE;
    if (options && !store_keyspace_options_valid(options))
        return -EINVAL;
    pthread_mutex_lock(&s->manifest_lock);
    pthread_mutex_lock(&s->lock);
    store_keyspace *ks = find_by_name(s, name);
    bool full = s->keyspaces_n >= FC_KEYSPACES_MAX;
    int error = store_state(s);
    pthread_mutex_unlock(&s->lock);
    if (ks) {
        *id = ks->id;
        if (error == 0 && options)
            error = set_options(s, ks, options);
        else if (error != FC_STORE_ECLOSED)
            /* Ignore the error that made the store read-only, because looking up a keyspace writes nothing. */
            error = 0;
    } else if (error == 0) {
        error = !create ? FC_STORE_ENOKEYSPACE : full ? FC_STORE_ESIZE : create_keyspace(s, name, options, id);
    }
    pthread_mutex_unlock(&s->manifest_lock);
    return error;
}

static int drop(fc_store *s, uint32_t id)
{
    fc_edit e = {0};
    pthread_mutex_lock(&s->lock);
    store_keyspace *ks = store_find(s, id);
    int error = store_state(s);
    pthread_mutex_unlock(&s->lock);
    if (error == 0 && ks == NULL)
        error = FC_STORE_ENOKEYSPACE;
    if (error < 0)
        return error;
    fc_edit_add(&e, &(fc_edit_item){.kind = FC_EDIT_DROP, .keyspace = id});
    error = store_append_edit(s, &e);
    if (error == 0)
        store_catalog_append(s->disk, &e);
    fc_edit_free(&e);
    if (error < 0)
        return error;
    lock_both(s);
    store_keyspace_remove(s, ks);
    ks->dropped = true;
    ks->active = NULL;
    s->stalls -= ks->stalled;
    store_unpublish(s, ks);
    pthread_cond_broadcast(&s->progress);
    unlock_both(s);
    store_keyspace_unref(ks);
    return 0;
}

int fc_store_drop(fc_store *s, uint32_t id)
{
    if (id == 0)
        return -EINVAL;
    pthread_mutex_lock(&s->manifest_lock);
    int error = drop(s, id);
    pthread_mutex_unlock(&s->manifest_lock);
    return error;
}

void fc_store_keyspaces(fc_store *s, void (*fn)(void *ctx, uint32_t id, fc_slice name), void *ctx)
{
    pthread_mutex_lock(&s->lock);
    for (size_t i = 0; i < s->keyspaces_n; i++)
        fn(ctx, s->keyspaces[i]->id, (fc_slice){s->keyspaces[i]->name.p, s->keyspaces[i]->name.n});
    pthread_mutex_unlock(&s->lock);
}
