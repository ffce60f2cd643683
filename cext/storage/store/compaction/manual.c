/* Manual compaction. It proceeds level by level in bounded jobs that alternate with automatic compactions. */
#include <errno.h>
#include <stdlib.h>

#include "storage/store/store_internal.h"

static fc_slice slice_of(const store_key *k) { return (fc_slice){k->p ? k->p : "", k->n}; }

static void request_free(store_manual_compaction *request)
{
    free(request->begin.p);
    free(request->end.p);
    free(request->at.p);
    free(request);
}

/* Functions that run on the compaction thread */

int store_manual_pick(fc_store *s, store_manual_compaction *request, const fc_pick_level *levels,
                      const fc_pick_options *options, fc_pick *pick)
{
    for (; request->level < FC_STORE_LEVELS; request->level++, request->at.n = 0) {
        fc_slice at = slice_of(&request->at), begin = slice_of(&request->begin);
        fc_slice from = fc_key_compare(at, begin) > 0 ? at : begin;
        int error = fc_compaction_pick_range(levels, options, request->level, from, slice_of(&request->end), pick);
        if (error < 0 || pick->reason)
            return error < 0 ? error : 1;
    }
    store_manual_finish(s, request, 0);
    return 0;
}

int store_manual_advance(store_manual_compaction *request, const fc_pick *pick, const fc_pick_level *levels)
{
    if (pick->level == 0) {
        request->level = 1;
        return 0;
    }
    const fc_pick_level *l = &levels[pick->level];
    return store_key_set(&request->at, l->tables[pick->upper[pick->upper_n - 1]].meta->largest);
}

/* Release a reference to a manual compaction request, and free the request if it was the last. REQUIRES: the store's
 * `lock` is held. */
static void unref(store_manual_compaction *request)
{
    if (--request->refs)
        return;
    store_keyspace_unref(request->keyspace);
    request_free(request);
}

void store_manual_finish(fc_store *s, store_manual_compaction *request, int error)
{
    pthread_mutex_lock(&s->lock);
    store_manual_compaction **at = &s->manual_queue;
    while (*at != request)
        at = &(*at)->next;
    *at = request->next;
    request->done = true;
    request->error = error;
    pthread_cond_broadcast(&s->progress);
    unref(request);
    pthread_mutex_unlock(&s->lock);
}

/* Functions that run on the thread that calls fc_store_compact */

static store_manual_compaction *request_new(fc_slice begin, fc_slice end)
{
    store_manual_compaction *request = calloc(1, sizeof *request);
    if (request && store_key_set(&request->begin, begin) == 0 && store_key_set(&request->end, end) == 0) {
        request->refs = 2;
        return request;
    }
    if (request)
        request_free(request);
    return NULL;
}

/* Enqueue a manual compaction. REQUIRES: s->lock is held. */
static int enqueue(fc_store *s, uint32_t keyspace, store_manual_compaction *request)
{
    store_keyspace *ks = store_find(s, keyspace);
    int error = store_state(s);
    if (error == 0 && ks == NULL)
        error = FC_STORE_ENOKEYSPACE;
    if (error < 0)
        return error;
    store_keyspace_ref(ks);
    request->keyspace = ks;
    store_manual_compaction **at = &s->manual_queue;
    while (*at)
        at = &(*at)->next;
    *at = request;
    store_schedule_compaction(s);
    return 0;
}

int fc_store_compact(fc_store *s, uint32_t keyspace, fc_slice begin, fc_slice end)
{
    int error = fc_store_flush(s, keyspace);
    store_manual_compaction *request = error == 0 ? request_new(begin, end) : NULL;
    if (request == NULL)
        return error < 0 ? error : -ENOMEM;
    pthread_mutex_lock(&s->lock);
    error = enqueue(s, keyspace, request);
    if (error < 0) {
        pthread_mutex_unlock(&s->lock);
        request_free(request);
        return error;
    }
    while (error == 0 && !request->done) {
        error = store_state(s);
        if (error == 0)
            error = store_progress(s, NULL);
    }
    if (request->done)
        error = request->error;
    request->abandoned = true;
    unref(request);
    pthread_mutex_unlock(&s->lock);
    if (error == 0) {
        store_free_versions(s); /* Delete the replaced tables before returning. */
        error = store_shrink_log(s);
    }
    /* A positive result means that no step could run in single-threaded mode, because another job ran out of space. */
    return error > 0 ? -ENOSPC : error;
}
