/* Opening and closing a store. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/random.h>

#include "fc/base/thread.h"
#include "fc/storage/names.h"
#include "store_internal.h"

static fc_store *allocate_store(fc_disk *disk, const fc_store_options *options)
{
    fc_store *s = calloc(1, sizeof *s);
    if (s == NULL)
        return NULL;
    s->disk = disk;
    s->options = *options;
    s->replaying = true;
    s->next_file = 1;
    s->step_rng = options->seed;
    pthread_mutex_t *locks[] = {&s->checkpointing, &s->manifest_lock, &s->writers, &s->lock};
    for (size_t i = 0; i < FC_ARRAY_LEN(locks); i++)
        pthread_mutex_init(locks[i], NULL);
    fc_cond_init_monotonic(&s->flush_work);
    fc_cond_init_monotonic(&s->compact_work);
    fc_cond_init_monotonic(&s->progress);
    fc_codecs_open(&s->codecs);
    return s;
}

static void release(fc_store *s)
{
    for (size_t i = 0; i < s->keyspaces_n; i++) {
        store_keyspace *ks = s->keyspaces[i];
        if (ks->version)
            store_version_unref(s, ks->version);
        store_keyspace_unref(ks);
    }
    store_free_versions(s);
    free(s->keyspaces);
    for (size_t i = 0; i < s->usages_cap; i++)
        free(s->usages[i].end.p);
    free(s->usages);
    fc_manifest_close(s->manifest);
    if (s->log)
        fc_wal_close(s->log);
    fc_file_close(s->lock_file);
    fc_block_cache_free(s->cache);
    fc_codecs_close(&s->codecs);
    pthread_mutex_t *locks[] = {&s->checkpointing, &s->manifest_lock, &s->writers, &s->lock};
    for (size_t i = 0; i < FC_ARRAY_LEN(locks); i++)
        pthread_mutex_destroy(locks[i]);
    pthread_cond_t *conditions[] = {&s->flush_work, &s->compact_work, &s->progress};
    for (size_t i = 0; i < FC_ARRAY_LEN(conditions); i++)
        pthread_cond_destroy(conditions[i]);
    free(s);
}

/* --- opening ---------------------------------------------------------------------------------------------------- */

static int random_key(fc_store *s)
{
    uint64_t seed = s->options.seed;
    if (seed)
        s->hash_key = (fc_hash_key){fc_hash_next(&seed), fc_hash_next(&seed)};
    else if (getrandom(&s->hash_key, sizeof s->hash_key, 0) != sizeof s->hash_key)
        return -errno;
    return 0;
}

/* Return 1 if the directory holds a store, 0 if not, or an error. Table or WAL files without a CURRENT file give
 * FC_STORE_ECORRUPT. */
static int find_store(fc_disk *disk, fc_damage *damage)
{
    int exists = store_path_exists(disk, "CURRENT");
    if (exists != 0)
        return exists;
    int has_data = store_has_data_files(disk);
    if (has_data <= 0)
        return has_data;
    *damage = (fc_damage){.name = "CURRENT",
                          .what = "the file is missing, but there are tables or a log in the store's directory"};
    return FC_STORE_ECORRUPT;
}

static int create(fc_store *s)
{
    int error = random_key(s);
    if (error < 0)
        return error;
    s->next_keyspace = 1;
    store_keyspace *ks = store_keyspace_new(0, (fc_slice){"default", 7}, &s->options.defaults);
    if (ks == NULL || store_keyspace_add(s, ks) < 0) {
        if (ks)
            store_keyspace_unref(ks);
        return -ENOMEM;
    }
    pthread_mutex_lock(&s->lock);
    error = store_publish(s, ks, &(store_change){0});
    pthread_mutex_unlock(&s->lock);
    return error;
}

static int open_log(fc_store *s, fc_damage *damage)
{
    fc_wal_options options = s->options.log;
    fc_wal_report report;
    options.threaded = s->options.threaded;
    options.on_durable = NULL;
    options.ctx = NULL;
    options.must_exist = s->log_begin > 0;
    if (options.salt_seed == 0)
        options.salt_seed = s->options.seed;
    int error = fc_wal_open(s->disk, &options, &s->log);
    if (error == FC_WAL_ECORRUPT) {
        fc_wal_get_report(s->log, &report);
        *damage = (fc_damage){.offset = report.corrupt_offset, .what = report.corrupt_what};
        snprintf(damage->name, sizeof damage->name, "%s", report.corrupt_name);
        return FC_STORE_ECORRUPT;
    }
    if (error < 0)
        return error == FC_WAL_ELOCKED ? FC_STORE_ELOCKED : error == FC_WAL_EFORMAT ? FC_STORE_EFORMAT : error;
    /* A replay position of 0 means that the store has no WAL yet (it is new, or a checkpoint). The WAL exists now, so
     * use 1; a later open then reports a missing WAL as corruption. */
    if (s->log_begin == 0)
        s->log_begin = 1;
    return store_check_log_range(s, damage);
}

static int record_log(fc_store *s)
{
    fc_edit e = {0};
    store_edit_number(&e, STORE_NUMBER_LOG_BEGIN, s->log_begin);
    int error = store_append_edit(s, &e);
    fc_edit_free(&e);
    return error;
}

/* Recover or create the store. A store without a WAL writes its manifest first, so a WAL without a manifest implies
 * corruption. It does so even if it finds a manifest, whose name may be only in the cache. */
static int recover(fc_store *s, bool exists, fc_damage *damage)
{
    int error = exists ? store_read_manifest(s, damage) : create(s);
    bool had_log = s->log_begin > 0;
    if (error == 0) {
        STORE(&s->visible, s->last_seq);
        store_find(s, 0)->options = s->options.defaults;
        error = had_log ? 0 : store_begin_manifest(s);
    }
    if (error == 0)
        error = open_log(s, damage);
    if (error == 0)
        error = had_log ? store_begin_manifest(s) : record_log(s);
    for (size_t i = 0; i < s->keyspaces_n && error == 0; i++)
        store_update_debt(s, s->keyspaces[i]);
    if (error == 0)
        error = store_start(s);
    if (error == 0)
        error = store_replay_log(s, damage);
    return error;
}

static int open_locked(fc_store *s, fc_damage *damage)
{
    int error = fc_disk_lock(s->disk, FC_STORE_LOCK, &s->lock_file);
    if (error < 0)
        return error == -EAGAIN ? FC_STORE_ELOCKED : error;
    error = fc_names_recover(s->disk);
    if (error < 0)
        return error;
    int exists = find_store(s->disk, damage);
    if (exists < 0)
        return exists;
    if (exists && s->options.must_create)
        return FC_STORE_EEXISTS;
    if (!exists && !s->options.create)
        return FC_STORE_EMISSING;
    s->cache = fc_block_cache_new(s->options.cache_bytes, 0);
    return s->cache ? recover(s, exists, damage) : -ENOMEM;
}

int fc_store_open(fc_disk *disk, const fc_store_options *options, fc_damage *damage, fc_store **out)
{
    fc_damage unused, *where = damage ? damage : &unused;
    *where = (fc_damage){0};
    if (!store_options_valid(options))
        return -EINVAL;
    if (!options->create && !options->must_create) { /* Do not create a lock file if there is no store. */
        int exists = find_store(disk, where);
        if (exists <= 0)
            return exists < 0 ? exists : FC_STORE_EMISSING;
    }
    fc_store *s = allocate_store(disk, options);
    if (s == NULL)
        return -ENOMEM;
    int error = open_locked(s, where);
    if (error < 0) {
        s->closed = true;
        if (s->log)
            store_end(s);
        release(s);
        return error;
    }
    pthread_mutex_lock(&s->writers);
    s->replaying = false;
    pthread_mutex_unlock(&s->writers);
    pthread_mutex_lock(&s->manifest_lock);
    pthread_mutex_lock(&s->lock);
    /* If a full disk prevented writing a new manifest, keep the whole WAL (see store_begin_manifest). */
    fc_wal_pos needed = s->manifest ? s->log_begin : 0;
    store_schedule_compaction(s);
    pthread_mutex_unlock(&s->lock);
    pthread_mutex_unlock(&s->manifest_lock);
    fc_wal_truncate_before(s->log, needed);
    *out = s;
    return 0;
}

/* --- closing ---------------------------------------------------------------------------------------------------- */

/* Mark the store closed. Returns false if it already was. */
static bool begin_stop(fc_store *s)
{
    pthread_mutex_lock(&s->writers);
    pthread_mutex_lock(&s->lock);
    bool first = !s->closed;
    s->closed = true;
    pthread_mutex_unlock(&s->lock);
    pthread_mutex_unlock(&s->writers);
    return first;
}

int fc_store_stop(fc_store *s)
{
    bool first = begin_stop(s);
    if (first) {
        store_end(s);
        pthread_mutex_lock(&s->checkpointing); /* Wait for a running checkpoint. */
        pthread_mutex_lock(&s->manifest_lock);
        int error = fc_wal_stop(s->log);
        if (error < 0)
            store_fail(s, error);
        fc_manifest_close(s->manifest);
        s->manifest = NULL;
        fc_file_close(s->lock_file);
        s->lock_file = NULL;
        pthread_mutex_unlock(&s->manifest_lock);
        pthread_mutex_unlock(&s->checkpointing);
    }
    pthread_mutex_lock(&s->lock);
    s->stopped = s->stopped || first;
    pthread_cond_broadcast(&s->progress);
    while (!s->stopped)
        pthread_cond_wait(&s->progress, &s->lock);
    int error = s->error;
    pthread_mutex_unlock(&s->lock);
    return error;
}

int fc_store_close(fc_store *s)
{
    int error = fc_store_stop(s);
    release(s);
    return error;
}
