/* Runs the store's compaction jobs, one at a time and in small steps so that tests can crash between them. */
#include <errno.h>
#include <stdlib.h>

#include "fc/storage/names.h"
#include "storage/store/store_internal.h"

/* Limit on how much of the next deeper level one output table may overlap, in units of level_factor * table_bytes. */
#define GRANDPARENT_OVERLAP_FACTOR 2u

/* --- merging ---------------------------------------------------------------------------------------------------- */

static store_table *input(const store_job *j, bool lower, size_t i)
{
    unsigned level = lower ? j->pick.output_level : j->pick.level;
    return j->version->tables[j->version->level_start[level] + (lower ? j->pick.lower[i] : j->pick.upper[i])];
}

static uint64_t new_number(void *ctx) { return store_new_number(ctx); }

static void name(char out[FC_DISK_NAME_MAX + 1], uint64_t number) { store_table_name(out, number); }

static int open_inputs(store_job *j, size_t *ranges_n)
{
    size_t n = j->pick.upper_n + j->pick.lower_n;
    j->inputs = calloc(n + 1, sizeof(fc_table *));
    if (j->inputs == NULL)
        return -ENOMEM;
    *ranges_n = 0;
    for (size_t i = 0; i < n; i++) {
        bool lower = i >= j->pick.upper_n;
        j->inputs[i] = input(j, lower, lower ? i - j->pick.upper_n : i)->table;
        *ranges_n += fc_table_ranges(j->inputs[i])->n;
    }
    j->ranges = malloc((*ranges_n + 1) * sizeof *j->ranges);
    if (j->ranges == NULL)
        return -ENOMEM;
    for (size_t i = 0, at = 0; i < n; i++) {
        const fc_range_set *set = fc_table_ranges(j->inputs[i]);
        if (set->n)
            memcpy(j->ranges + at, set->ranges, set->n * sizeof *set->ranges);
        at += set->n;
    }
    fc_level_init(&j->upper, j->inputs, j->pick.upper_n);
    fc_level_init(&j->lower, j->inputs + j->pick.upper_n, j->pick.lower_n);
    return 0;
}

static int begin_merge(fc_store *s)
{
    store_job *j = &s->job;
    const fc_store_keyspace_options *o = &j->options;
    size_t ranges_n, n = 0;
    int error = open_inputs(j, &ranges_n);
    fc_source *sources = calloc(j->pick.upper_n + 2, sizeof *sources);
    if (error < 0 || sources == NULL) {
        free(sources);
        return -ENOMEM;
    }
    j->read_options = (fc_read_options){.no_fill_cache = true};
    for (size_t i = 0; j->pick.level == 0 && i < j->pick.upper_n; i++)
        sources[n++] = fc_source_table(j->inputs[i], &j->read_options);
    if (j->pick.level)
        sources[n++] = fc_source_level(&j->upper, &j->read_options);
    if (j->pick.lower_n)
        sources[n++] = fc_source_level(&j->lower, &j->read_options);
    unsigned below = j->pick.output_level + 1;
    fc_compaction_options options = {
        .disk = s->disk,
        .table = store_table_options(&s->codecs, s->hash_key, j->version->keyspace->id, o, 0),
        .table_bytes = o->table_bytes,
        .snapshots = j->snapshots,
        .snapshots_n = j->snapshots_n,
        .now_ms = j->now_ms,
        .below = &j->levels[below < FC_STORE_LEVELS ? below : 0],
        .below_n = FC_STORE_LEVELS - below,
        .below_bytes = (uint64_t)GRANDPARENT_OVERLAP_FACTOR * o->level_factor * o->table_bytes,
        .new_number = new_number,
        .name = name,
        .ctx = s};
    j->merge = fc_compaction_open(sources, n, j->ranges, ranges_n, &options);
    free(sources);
    return j->merge ? 0 : -ENOMEM;
}

static int begin(fc_store *s)
{
    store_job *j = &s->job;
    pthread_mutex_lock(&s->lock);
    bool manual = s->manual_queue && !s->job_was_manual;
    pthread_mutex_unlock(&s->lock);
    s->job_was_manual = manual;
    int status = manual ? store_job_choose_manual(s) : store_job_choose(s);
    if (status == 0 && !manual) {
        status = store_job_choose_manual(s);
        s->job_was_manual = true;
    }
    if (status <= 0 || j->pick.reason == FC_PICK_NOTHING)
        return status;
    status = j->pick.move ? 0 : begin_merge(s);
    j->stage = j->pick.move ? JOB_INSTALL : JOB_MERGE;
    return status < 0 ? status : 1;
}

/* --- installing ------------------------------------------------------------------------------------------------- */

static void remove_outputs(fc_store *s)
{
    const fc_compaction_output *outputs;
    size_t n = s->job.merge ? fc_compaction_outputs(s->job.merge, &outputs) : 0;
    for (size_t i = 0; i < n; i++)
        store_remove_table_file(s, outputs[i].number);
}

/* Fill `change` with the result of the compaction: remove the input tables and add the output tables. If the job only
 * moves tables, its inputs are added to the output level instead. */
static int fill_change(fc_store *s, store_level_table *add, store_level_table *removed, store_change *change)
{
    store_job *j = &s->job;
    const fc_compaction_output *outputs;
    size_t n = j->merge ? fc_compaction_outputs(j->merge, &outputs) : 0;
    int error = 0;
    *change = (store_change){.add = add, .remove = removed};
    for (size_t i = 0; i < j->pick.upper_n; i++) {
        removed[change->remove_n++] = (store_level_table){j->pick.level, input(j, false, i)};
        if (j->pick.move)
            add[change->add_n++] = (store_level_table){j->pick.output_level, input(j, false, i)};
    }
    for (size_t i = 0; i < j->pick.lower_n; i++)
        removed[change->remove_n++] = (store_level_table){j->pick.output_level, input(j, true, i)};
    for (size_t i = 0; i < n && error == 0; i++) {
        fc_damage damage = {0};
        store_table *t;
        error = store_table_open(s, outputs[i].number, &damage, &t);
        if (error == FC_STORE_ECORRUPT)
            store_record_damage(s, &damage);
        if (error == 0)
            add[change->add_n++] = (store_level_table){j->pick.output_level, t};
    }
    return error;
}

static void update_stats(const store_job *j)
{
    store_keyspace *ks = j->version->keyspace;
    fc_compaction_counts counts = {0};
    if (j->pick.move) {
        COUNT(&ks->moved, j->pick.upper_n);
        return;
    }
    fc_compaction_get_counts(j->merge, &counts);
    COUNT(&ks->compactions, 1);
    COUNT(&ks->read_bytes, j->pick.bytes);
    COUNT(&ks->written_bytes, counts.bytes_written);
}

/* Install the compaction results. Sets *tried if the manifest may have been written. */
static int install(fc_store *s, bool *tried)
{
    store_job *j = &s->job;
    const fc_compaction_output *outputs;
    size_t n = j->merge ? fc_compaction_outputs(j->merge, &outputs) : 0;
    store_level_table *add = calloc(n + j->pick.upper_n + 1, sizeof *add);
    store_level_table *removed = calloc(j->pick.upper_n + j->pick.lower_n, sizeof *removed);
    store_change change = {0};
    int error = add && removed ? fill_change(s, add, removed, &change) : -ENOMEM;
    if (error == 0) {
        error = store_install(s, j->version->keyspace, &change);
        *tried = error != FC_STORE_ENOKEYSPACE;
    }
    if (error == 0)
        update_stats(j);
    for (size_t i = 0; i < change.add_n && !j->pick.move; i++) {
        if (error == 0)
            store_table_unref(s, add[i].table);
        else
            store_table_drop(s, add[i].table, false);
    }
    free(add);
    free(removed);
    return error;
}

static void finish(fc_store *s)
{
    store_job *j = &s->job;
    store_manual_compaction *request = j->request;
    int error = request ? store_manual_advance(request, &j->pick, j->levels) : 0;
    store_job_clear(s);
    if (error < 0)
        store_manual_finish(s, request, error);
}

/* --- steps ------------------------------------------------------------------------------------------------------ */

/* Run one job stage. The outputs and their directory entries must be durable before the manifest is updated. */
static int step(fc_store *s, bool *tried)
{
    store_job *j = &s->job;
    int status = 0;
    switch (j->stage) {
    case JOB_IDLE:
        return begin(s);
    case JOB_MERGE:
        status = fc_compaction_step(j->merge, STORE_STEP_BYTES);
        j->stage = status == 0 ? JOB_SYNC_DIR : JOB_MERGE;
        break;
    case JOB_SYNC_DIR:
        status = fc_names_sync(s->disk);
        j->stage = JOB_INSTALL;
        break;
    case JOB_INSTALL:
        status = install(s, tried);
        if (status == 0)
            finish(s);
        break;
    }
    return status < 0 ? status : 1;
}

int store_compact_step(fc_store *s)
{
    bool tried = false;
    int status = store_alive(s) ? step(s, &tried) : -EIO;
    if (status >= 0)
        return status;
    store_manual_compaction *request = s->job.request;
    bool retryable = store_error_is_transient(status) && LOAD(&s->error) == 0;
    /* Delete the failed job's output files, unless they may already be recorded in the manifest. */
    if (retryable || !tried)
        remove_outputs(s);
    store_job_clear(s);
    if (request)
        store_manual_finish(s, request, store_error_of(status));
    if (status == FC_STORE_ENOKEYSPACE)
        return 1;
    if (!retryable)
        return store_fail(s, store_error_of(status));
    pthread_mutex_lock(&s->lock);
    s->compact_backoff = true;
    pthread_mutex_unlock(&s->lock);
    return 0; /* The error is transient, so stay idle until the retry. */
}

void store_compact_abandon(fc_store *s)
{
    if (s->job.stage != JOB_IDLE)
        remove_outputs(s);
    store_job_clear(s);
    pthread_mutex_lock(&s->lock);
    int error = s->error ? s->error : FC_STORE_ECLOSED;
    store_manual_compaction *request = s->manual_queue;
    pthread_mutex_unlock(&s->lock);
    for (store_manual_compaction *next; request; request = next) {
        next = request->next;
        store_manual_finish(s, request, error);
    }
}
