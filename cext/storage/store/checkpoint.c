/* Checkpoints: point-in-time copies of the store, made of hard links to its table files.
 *
 * A checkpoint briefly blocks writers to make all memtables immutable, and then waits until they are flushed.
 * Meanwhile, fc_store.flush_barrier keeps newer memtables from being flushed, so the tables contain no later writes.
 * The checkpoint then takes references to the tables, and normal operation continues while it creates the links. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "fc/base/unsafe.h"
#include "fc/storage/names.h"
#include "store_internal.h"

#define DIRECTORY_NAME_MAX 200u

typedef struct checkpoint {
    fc_store *s;
    char directory[DIRECTORY_NAME_MAX + 1], unfinished[DIRECTORY_NAME_MAX + 8];
    uint64_t seq;
    store_version **versions; /* Pinned version of each keyspace. */
    size_t n;
    fc_edit state;
} checkpoint;

/* Capturing a consistent state */

static int set_flush_barrier(checkpoint *c)
{
    fc_store *s = c->s;
    pthread_mutex_lock(&s->writers);
    pthread_mutex_lock(&s->lock);
    int error = store_state(s);
    if (error == 0)
        s->flush_barrier = s->log_end;
    pthread_mutex_unlock(&s->lock);
    c->seq = s->last_seq;
    for (size_t i = 0; i < s->keyspaces_n && error == 0; i++)
        store_switch_memtable(s, s->keyspaces[i]);
    pthread_mutex_unlock(&s->writers);
    return error;
}

/* Return whether any memtable from before the checkpoint began is still unflushed. REQUIRES: s->lock is held. */
static bool has_unflushed(const fc_store *s)
{
    for (size_t i = 0; i < s->keyspaces_n; i++) {
        const store_version *v = s->keyspaces[i]->version;
        if (v->mems_n && v->mems[v->mems_n - 1]->log_from < s->flush_barrier)
            return true;
    }
    return false;
}

static int await_tables(fc_store *s)
{
    uint64_t failed = s->failed_flushes;
    int error = 0;
    while (error == 0 && has_unflushed(s)) {
        error = store_state(s);
        if (error == 0 && s->failed_flushes != failed)
            error = s->flush_error;
        if (error == 0)
            error = store_progress(s, NULL);
    }
    return error > 0 ? FC_STORE_EBUSY : error;
}

/* Pin all current versions and encode the manifest state. REQUIRES: s->lock is held. */
static int pin_versions(checkpoint *c)
{
    fc_store *s = c->s;
    c->versions = calloc(s->keyspaces_n + 1, sizeof(store_version *));
    if (c->versions == NULL)
        return -ENOMEM;
    store_edit_store(s, &c->state, c->seq, 0);
    for (; c->n < s->keyspaces_n; c->n++)
        c->versions[c->n] = store_version_ref(s->keyspaces[c->n]->version);
    return c->state.error;
}

static int capture_state(checkpoint *c)
{
    fc_store *s = c->s;
    int error = set_flush_barrier(c);
    if (error == 0) {
        pthread_mutex_lock(&s->lock);
        error = await_tables(s);
        pthread_mutex_unlock(&s->lock);
    }
    pthread_mutex_lock(&s->manifest_lock);
    pthread_mutex_lock(&s->lock);
    if (error == 0)
        error = pin_versions(c);
    s->flush_barrier = 0;
    pthread_cond_signal(&s->flush_work);
    pthread_mutex_unlock(&s->lock);
    pthread_mutex_unlock(&s->manifest_lock);
    return error;
}

/* Building the checkpoint directory */

static int link_tables(const checkpoint *c, const store_version *v)
{
    int error = 0;
    for (size_t i = 0; i < v->level_start[FC_STORE_LEVELS] && error == 0; i++) {
        char name[STORE_NAME], to[sizeof c->unfinished + STORE_NAME + 1];
        store_table_name(name, v->tables[i]->meta.number);
        snprintf(to, sizeof to, "%s/%s", c->unfinished, name);
        error = fc_disk_link(c->s->disk, name, to);
    }
    return error;
}

static int write_manifest(checkpoint *c)
{
    fc_disk *inner;
    fc_manifest *m;
    int error = fc_disk_open_subdir(c->s->disk, c->unfinished, &inner);
    if (error < 0)
        return error;
    /* Creating the manifest syncs the directory, which also makes the hard links durable. */
    error = fc_manifest_create(inner, store_new_number(c->s), &c->state, &m);
    if (error == 0) {
        fc_manifest_close(m);
        store_catalog_append(inner, &c->state);
    }
    fc_disk_close(inner);
    return error;
}

static int build(checkpoint *c)
{
    fc_disk *disk = c->s->disk;
    if (store_is_partial_checkpoint(disk, c->unfinished)) { /* Clean up after a failed attempt. */
        int error = store_remove_directory(disk, c->unfinished);
        if (error < 0)
            return error;
    }
    int error = store_path_exists(disk, c->unfinished);
    error = error == 1 ? FC_STORE_EEXISTS : error;
    if (error < 0)
        return error;
    error = fc_disk_make_dir(disk, c->unfinished);
    for (size_t i = 0; i < c->n && error == 0; i++)
        error = link_tables(c, c->versions[i]);
    if (error == 0)
        error = write_manifest(c);
    if (error == 0)
        error = fc_disk_rename(disk, c->unfinished, c->directory);
    if (error < 0) {
        if (store_alive(c->s))
            store_remove_directory(disk, c->unfinished);
        return error;
    }
    error = FC_UNSAFE(FC_UNSAFE_CHECKPOINT_NOT_SYNCED) ? 0 : fc_names_sync(disk);
    /* Make the store read-only, because a failed directory sync may also lose the entries of other files. */
    return error < 0 ? store_fail(c->s, error) : 0;
}

static int create_checkpoint(checkpoint *c)
{
    pthread_mutex_lock(&c->s->lock);
    int error = store_state(c->s);
    pthread_mutex_unlock(&c->s->lock);
    int exists = error < 0 ? error : store_path_exists(c->s->disk, c->directory);
    if (exists != 0)
        return exists < 0 ? exists : FC_STORE_EEXISTS;
    error = capture_state(c);
    return error == 0 ? build(c) : error;
}

int fc_store_checkpoint(fc_store *s, const char *directory)
{
    checkpoint c = {.s = s};
    if (*directory == '\0' || strlen(directory) > DIRECTORY_NAME_MAX || strchr(directory, '/') != NULL)
        return -EINVAL;
    snprintf(c.directory, sizeof c.directory, "%s", directory);
    snprintf(c.unfinished, sizeof c.unfinished, "%s" STORE_UNFINISHED, directory);
    pthread_mutex_lock(&s->checkpointing);
    int error = create_checkpoint(&c);
    pthread_mutex_unlock(&s->checkpointing);
    for (size_t i = 0; i < c.n; i++)
        store_version_unref(s, c.versions[i]);
    free(c.versions);
    fc_edit_free(&c.state);
    return error;
}
