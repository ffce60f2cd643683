/* Chooses the next keyspace to compact and tracks pending compaction bytes. */
#include <errno.h>
#include <stdlib.h>

#include "storage/store/store_internal.h"

#define EXPIRY_CHECK_MS 10000u /* Interval between checks for expired data. */

/* Collecting the input for the compaction picker */

static fc_pick_table *pick_levels(const store_version *v, fc_pick_level *levels)
{
    fc_pick_table *tables = calloc(v->level_start[FC_STORE_LEVELS] + 1, sizeof *tables);
    for (size_t i = 0; tables && i < v->level_start[FC_STORE_LEVELS]; i++) {
        const fc_table_properties *p = fc_table_get_properties(v->handles[i]);
        tables[i] = (fc_pick_table){&v->tables[i]->meta, p->keys, p->last_expiry};
    }
    for (unsigned i = 0; tables && i < FC_STORE_LEVELS; i++)
        levels[i] = (fc_pick_level){tables + v->level_start[i], v->level_start[i + 1] - v->level_start[i]};
    return tables;
}

static fc_pick_options pick_options(const fc_store_keyspace_options *o, uint64_t now_ms, uint64_t oldest_snapshot)
{
    return (fc_pick_options){.levels = FC_STORE_LEVELS,
                             .level0_tables = o->level0_tables,
                             .level_bytes = o->level_bytes,
                             .level_factor = o->level_factor,
                             .table_bytes = o->table_bytes,
                             .now_ms = now_ms,
                             .oldest_snapshot = oldest_snapshot};
}

void store_update_debt(fc_store *s, store_keyspace *ks)
{
    fc_pick_level levels[FC_STORE_LEVELS];
    pthread_mutex_lock(&s->lock);
    store_version *v = ks->version ? store_version_ref(ks->version) : NULL;
    pthread_mutex_unlock(&s->lock);
    fc_pick_table *tables = v ? pick_levels(v, levels) : NULL;
    fc_pick_options options = pick_options(&ks->options, 0, 0);
    if (tables)
        STORE(&ks->debt, fc_compaction_debt(levels, &options));
    free(tables);
    if (v)
        store_version_unref(s, v);
}

/* Return whether the picker must examine the keyspace again. REQUIRES: s->lock is held. */
static bool check_is_due(const fc_store *s, const store_keyspace *ks, uint64_t now_ms)
{
    return ks->needs_compaction_check || ks->releases != s->releases || now_ms >= ks->next_check_ms;
}

bool store_compact_wanted(const fc_store *s, uint64_t now_ms)
{
    bool wanted = s->job.stage != JOB_IDLE || s->manual_queue != NULL;
    for (size_t i = 0; i < s->keyspaces_n && !wanted; i++)
        wanted = check_is_due(s, s->keyspaces[i], now_ms);
    return wanted;
}

/* Job selection */

void store_job_clear(fc_store *s)
{
    store_job *j = &s->job;
    fc_compaction_close(j->merge);
    fc_pick_free(&j->pick);
    free(j->tables);
    free(j->snapshots);
    free(j->inputs);
    free(j->ranges);
    if (j->version)
        store_version_unref(s, j->version);
    *j = (store_job){0};
}

/* Store the inputs of a compaction in s->job: the keyspace's current set of tables, its options and the open snapshots.
 * Returns false if out of memory. REQUIRES: s->lock is held. */
static bool pin_inputs(fc_store *s, store_keyspace *ks)
{
    store_job *j = &s->job;
    j->version = store_version_ref(ks->version);
    j->options = ks->options;
    j->snapshots = store_snapshots(s, &j->snapshots_n);
    return j->snapshots != NULL;
}

static int levels_of_job(store_job *j, fc_pick_options *options)
{
    j->tables = pick_levels(j->version, j->levels);
    *options = pick_options(&j->options, j->now_ms, j->snapshots_n ? j->snapshots[0] : FC_SEQ_MAX);
    return j->tables ? 0 : -ENOMEM;
}

/* Return whether a compaction would be picked if there were no snapshots. */
static bool kept_by_snapshots(const store_job *j, fc_pick_options options)
{
    fc_pick pick;
    options.oldest_snapshot = FC_SEQ_MAX;
    if (j->snapshots_n == 0 || fc_compaction_pick(j->levels, &options, &pick) < 0)
        return j->snapshots_n > 0;
    bool kept = pick.reason != FC_PICK_NOTHING;
    fc_pick_free(&pick);
    return kept;
}

/* Record that the job's keyspace needs no compaction. It is checked again when its tables change, when a snapshot that
 * kept obsolete data alive is released, or when it is time to check for expired data. */
static void mark_idle(fc_store *s, const fc_pick_options *options)
{
    store_job *j = &s->job;
    store_keyspace *ks = j->version->keyspace;
    bool expiring = false, kept = kept_by_snapshots(j, *options);
    for (size_t i = 0; i < j->version->level_start[FC_STORE_LEVELS]; i++)
        expiring = expiring || j->tables[i].meta->expiring;
    pthread_mutex_lock(&s->lock);
    if (ks->version == j->version && options->oldest_snapshot == (s->oldest ? s->oldest->seq : FC_SEQ_MAX)) {
        ks->needs_compaction_check = false;
        ks->releases = s->releases;
        ks->next_check_ms = expiring ? j->now_ms + EXPIRY_CHECK_MS : UINT64_MAX;
        s->snapshot_pins_garbage = s->snapshot_pins_garbage || kept;
    }
    pthread_mutex_unlock(&s->lock);
}

/* Choose the next automatic compaction, checking the keyspaces in round-robin order. */
int store_job_choose(fc_store *s)
{
    store_job *j = &s->job;
    fc_pick_options options;
    uint64_t now_ms = store_now_ms(s);
    int status = 0;
    for (size_t tries = 0, n = 1; status == 0 && tries < n; tries++) {
        pthread_mutex_lock(&s->lock);
        n = s->keyspaces_n;
        s->job_keyspace = s->job_keyspace + 1 < n ? s->job_keyspace + 1 : 0;
        store_keyspace *ks = n ? s->keyspaces[s->job_keyspace] : NULL;
        bool due = ks && check_is_due(s, ks, now_ms);
        bool alloc_ok = !due || pin_inputs(s, ks);
        pthread_mutex_unlock(&s->lock);
        if (!due)
            continue;
        j->now_ms = now_ms;
        status = alloc_ok ? levels_of_job(j, &options) : -ENOMEM;
        if (status == 0)
            status = fc_compaction_pick(j->levels, &options, &j->pick);
        if (status == 0 && j->pick.reason)
            return 1;
        if (status == 0)
            mark_idle(s, &options);
        store_job_clear(s);
    }
    return status;
}

int store_job_choose_manual(fc_store *s)
{
    store_job *j = &s->job;
    fc_pick_options options;
    pthread_mutex_lock(&s->lock);
    store_manual_compaction *request = s->manual_queue;
    bool cancelled = request && (request->abandoned || request->keyspace->dropped);
    bool alloc_ok = request == NULL || cancelled || pin_inputs(s, request->keyspace);
    pthread_mutex_unlock(&s->lock);
    if (request == NULL)
        return 0;
    if (cancelled) {
        store_manual_finish(s, request, FC_STORE_ENOKEYSPACE);
        return 1;
    }
    j->now_ms = store_now_ms(s);
    int status = alloc_ok ? levels_of_job(j, &options) : -ENOMEM;
    if (status == 0)
        status = store_manual_pick(s, request, j->levels, &options, &j->pick);
    if (status == 1) {
        j->request = request;
        return 1;
    }
    store_job_clear(s);
    if (status < 0)
        store_manual_finish(s, request, status);
    return 1;
}
