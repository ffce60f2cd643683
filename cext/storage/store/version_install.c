/* Installing versions: each change is logged to the manifest before it becomes visible. */
#include <errno.h>
#include <stdlib.h>

#include "fc/base/unsafe.h"
#include "store_internal.h"

uint64_t store_new_number(fc_store *s) { return COUNT(&s->next_file, 1); }

void store_edit_number(fc_edit *e, uint32_t id, uint64_t number)
{
    fc_edit_add(e, &(fc_edit_item){.kind = FC_EDIT_NUMBER, .id = id, .number = number});
}

void store_edit_keyspace(fc_edit *e, const store_keyspace *ks)
{
    char options[STORE_OPTIONS_BYTES];
    fc_edit_add(e, &(fc_edit_item){.kind = FC_EDIT_KEYSPACE,
                                   .keyspace = ks->id,
                                   .name = {ks->name.p, ks->name.n},
                                   .bytes = store_options_put(options, &ks->options)});
}

static void edit_table(fc_edit *e, fc_edit_kind kind, uint32_t keyspace, unsigned level, const store_table *t)
{
    fc_edit_add(e, &(fc_edit_item){.kind = kind, .keyspace = keyspace, .level = level, .table = t->meta});
}

fc_wal_pos store_log_needed(fc_store *s, const store_mem *without)
{
    /* Find the oldest WAL position of any unflushed memtable, or the end of the WAL if there is none. The result must
     * not exceed the synced position, because a crash can discard later records and reuse their positions. */
    fc_wal_pos durable = fc_wal_durable(s->log), needed = LOAD(&s->log_end);
    needed = durable < needed ? durable : needed;
    for (size_t i = 0; i < s->keyspaces_n; i++) {
        const store_version *v = s->keyspaces[i]->version;
        for (size_t k = 0; k < v->mems_n; k++)
            if (v->mems[k] != without && v->mems[k]->log_from < needed)
                needed = v->mems[k]->log_from;
    }
    return needed;
}

static void edit_numbers(fc_store *s, fc_edit *e, uint64_t last_seq, fc_wal_pos log_begin)
{
    store_edit_number(e, STORE_NUMBER_NEXT_FILE, LOAD(&s->next_file));
    store_edit_number(e, STORE_NUMBER_LAST_SEQ, last_seq);
    store_edit_number(e, STORE_NUMBER_LOG_BEGIN, log_begin);
}

static void edit_flushed(fc_edit *e, uint32_t keyspace, uint64_t seq)
{
    if (seq)
        store_edit_number(e, STORE_NUMBER_FLUSHED + keyspace, seq);
}

static void edit_version(fc_edit *e, const store_version *v)
{
    for (unsigned level = 0; level < FC_STORE_LEVELS; level++)
        for (size_t i = v->level_start[level]; i < v->level_start[level + 1]; i++)
            edit_table(e, FC_EDIT_ADD_TABLE, v->keyspace->id, level, v->tables[i]);
}

void store_edit_store(fc_store *s, fc_edit *e, uint64_t last_seq, fc_wal_pos log_begin)
{
    char hash_key[16];
    fc_put64(hash_key, s->hash_key.k0);
    fc_put64(hash_key + 8, s->hash_key.k1);
    fc_edit_add(e, &(fc_edit_item){.kind = FC_EDIT_BYTES, .id = STORE_BYTES_HASH_KEY, .bytes = {hash_key, 16}});
    store_edit_number(e, STORE_NUMBER_NEXT_KEYSPACE, s->next_keyspace);
    edit_numbers(s, e, last_seq, log_begin);
    for (size_t i = 0; i < s->keyspaces_n; i++) {
        const store_keyspace *ks = s->keyspaces[i];
        store_edit_keyspace(e, ks);
        edit_flushed(e, ks->id, ks->flushed_seq);
        edit_version(e, ks->version);
    }
}

void store_state_edit(fc_store *s, fc_edit *e)
{
    pthread_mutex_lock(&s->lock);
    store_edit_store(s, e, LOAD(&s->visible), s->log_begin);
    pthread_mutex_unlock(&s->lock);
}

/* Manifest writes */

/* Replace the manifest with a new file that holds only the current state. A failed attempt can be retried, because both
 * files describe the same state. Free disk space is checked first, so that retries on a full disk do not pile up
 * partial files. */
static int rotate_manifest(fc_store *s)
{
    char name[FC_MANIFEST_NAME_MAX];
    fc_manifest *fresh, *old = s->manifest;
    fc_edit e = {0};
    store_state_edit(s, &e);
    int error = e.error;
    if (error == 0 && fc_disk_free_bytes(s->disk) < (int64_t)e.n + STORE_MANIFEST_HEADROOM)
        error = -ENOSPC;
    if (error == 0)
        error = fc_manifest_create(s->disk, store_new_number(s), &e, &fresh);
    fc_edit_free(&e);
    if (error < 0)
        return error;
    fc_manifest_name(name, s->manifest_number);
    fc_manifest_close(old);
    store_remove_file(s, name);
    s->manifest = fresh;
    s->manifest_number = fc_manifest_number(fresh);
    s->manifest_initial_bytes = fc_manifest_bytes(fresh);
    s->manifest_full = false;
    return 0;
}

/* Append an edit to the manifest. An error makes the store read-only, unless the disk filled up before the edit was
 * completely written; recovery ignores such a partial record. */
static int append(fc_store *s, const fc_edit *edit)
{
    uint64_t before = fc_manifest_bytes(s->manifest);
    int error = fc_manifest_append(s->manifest, edit);
    STORE(&s->manifest_bytes, fc_manifest_bytes(s->manifest));
    s->manifest_full = error == -ENOSPC && fc_manifest_bytes(s->manifest) == before;
    return error < 0 && !s->manifest_full ? store_fail(s, error) : error;
}

int store_append_edit(fc_store *s, const fc_edit *edit)
{
    if (edit->error < 0)
        return edit->error;
    if (!store_alive(s))
        return store_fail(s, -EIO);
    if (s->manifest_full || fc_manifest_bytes(s->manifest) > STORE_MANIFEST_BYTES_MAX + 2 * s->manifest_initial_bytes) {
        int error = rotate_manifest(s);
        bool transient = error == -ENOSPC || error == -EMFILE || error == -ENFILE;
        if (transient && !s->manifest_full)
            error = 0; /* Rotation can wait, because the old manifest still accepts edits. */
        if (error < 0)
            return transient ? -ENOSPC : store_fail(s, error);
    }
    return append(s, edit);
}

/* Version changes */

int store_key_set(store_key *k, fc_slice s)
{
    char *p = realloc(k->p, s.n + 1);
    if (p == NULL)
        return -ENOMEM;
    fc_slice_write(p, s);
    p[s.n] = '\0';
    *k = (store_key){p, s.n};
    return 0;
}

static void edit_of(fc_store *s, store_keyspace *ks, const store_change *c, fc_wal_pos log_begin, fc_edit *e)
{
    for (size_t i = 0; i < c->remove_n; i++)
        edit_table(e, FC_EDIT_REMOVE_TABLE, ks->id, c->remove[i].level, c->remove[i].table);
    for (size_t i = 0; i < c->add_n; i++)
        edit_table(e, FC_EDIT_ADD_TABLE, ks->id, c->add[i].level, c->add[i].table);
    if (c->remove_mem)
        edit_flushed(e, ks->id, c->remove_mem->last_seq);
    edit_numbers(s, e, LOAD(&s->visible), log_begin);
}

static int make_visible(fc_store *s, store_keyspace *ks, const store_change *c, fc_wal_pos log_begin)
{
    pthread_mutex_lock(&s->lock);
    int error = store_publish(s, ks, c);
    if (error == 0 && c->remove_mem) {
        if (c->remove_mem->last_seq)
            ks->flushed_seq = c->remove_mem->last_seq;
        s->log_begin = log_begin;
        s->stalls -= ks->stalled;
        ks->stalled = false;
    }
    pthread_cond_broadcast(&s->progress);
    store_schedule_compaction(s);
    pthread_mutex_unlock(&s->lock);
    /* On error, make the store read-only, because the change is in the manifest but was not applied in memory. */
    return error < 0 ? store_fail(s, error) : 0;
}

/* Test-only fault (fc/base/unsafe.h): delete obsolete files before the edit is durable. */
static void unsafe_delete_early(fc_store *s, const store_change *c, fc_wal_pos log_begin)
{
    bool moves = c->add_n && c->remove_n && c->add[0].table == c->remove[0].table;
    if (FC_UNSAFE(FC_UNSAFE_LOG_REMOVED_EARLY) && c->remove_mem) {
        fc_wal_truncate_before(s->log, log_begin);
        fc_wal_step(s->log);
    }
    for (size_t i = 0; FC_UNSAFE(FC_UNSAFE_TABLES_REMOVED_EARLY) && i < c->remove_n && !moves; i++)
        store_remove_table_file(s, c->remove[i].table->meta.number);
}

int store_install(fc_store *s, store_keyspace *ks, const store_change *c)
{
    fc_edit e = {0};
    pthread_mutex_lock(&s->manifest_lock);
    pthread_mutex_lock(&s->lock);
    int error = ks->dropped ? FC_STORE_ENOKEYSPACE : s->error;
    fc_wal_pos log_begin = c->remove_mem ? store_log_needed(s, c->remove_mem) : s->log_begin;
    pthread_mutex_unlock(&s->lock);
    if (error == 0) {
        unsafe_delete_early(s, c, log_begin);
        edit_of(s, ks, c, log_begin, &e);
        error = store_append_edit(s, &e);
        if (error == 0)
            error = make_visible(s, ks, c, log_begin);
        if (error == 0)
            store_update_debt(s, ks);
    }
    pthread_mutex_unlock(&s->manifest_lock);
    fc_edit_free(&e);
    if (error == 0 && c->remove_mem)
        fc_wal_truncate_before(s->log, log_begin);
    return error;
}

/* Shrinking the WAL */

/* REQUIRES: s->writers is held. */
static bool is_small_and_flushed(fc_store *s)
{
    uint64_t bytes = 0;
    size_t memtables = 0;
    pthread_mutex_lock(&s->lock);
    for (size_t i = 0; i < s->keyspaces_n; i++) {
        const store_version *v = s->keyspaces[i]->version;
        memtables += v->mems_n;
        for (size_t k = 0; k < v->level_start[FC_STORE_LEVELS]; k++)
            bytes += fc_table_get_properties(v->handles[k])->file_bytes;
    }
    pthread_mutex_unlock(&s->lock);
    return memtables == 0 && bytes < s->options.log.segment_bytes;
}

/* Record in the manifest that replay starts at the oldest unflushed record, and truncate the WAL there. */
static int advance_log_begin(fc_store *s)
{
    fc_edit e = {0};
    pthread_mutex_lock(&s->manifest_lock);
    pthread_mutex_lock(&s->lock);
    int error = s->closed ? FC_STORE_ECLOSED : s->error;
    fc_wal_pos log_begin = store_log_needed(s, NULL);
    pthread_mutex_unlock(&s->lock);
    edit_numbers(s, &e, LOAD(&s->visible), log_begin);
    if (error == 0)
        error = store_append_edit(s, &e);
    if (error == 0) {
        pthread_mutex_lock(&s->lock);
        s->log_begin = log_begin;
        pthread_mutex_unlock(&s->lock);
        fc_wal_truncate_before(s->log, log_begin);
    }
    pthread_mutex_unlock(&s->manifest_lock);
    fc_edit_free(&e);
    return error;
}

int store_shrink_log(fc_store *s)
{
    fc_wal_pos end = 0;
    pthread_mutex_lock(&s->writers);
    bool shrinks = !s->closed && is_small_and_flushed(s) && fc_wal_shrink(s->log, &end) == 1;
    if (shrinks)
        STORE(&s->log_end, end);
    pthread_mutex_unlock(&s->writers);
    if (!shrinks)
        return 0;
    int error = fc_wal_wait(s->log, end);
    if (error < 0)
        return error == FC_WAL_ECLOSED ? FC_STORE_ECLOSED : store_fail(s, error);
    error = advance_log_begin(s);
    if (error == 0)
        fc_wal_await_maintenance(s->log);
    return error;
}
