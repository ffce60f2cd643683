/* The lists through which a shard's batches pass (shard.h), for propose.c, refusal.c and commit.c. */
#pragma once

#include "apply.h"
#include "server.h"

/* Returns the oldest batch of commands that has not been proposed to the log yet, or NULL. */
static inline batch *first_waiting(const shard *sh)
{
    if (sh->queued)
        return sh->queued;
    return batch_has_work(sh->open_batch) ? sh->open_batch : NULL;
}

/* Unlinks and returns the batch that first_waiting returns. REQUIRES: there is one. */
static inline batch *take_waiting(shard *sh)
{
    batch **from = sh->queued ? &sh->queued : &sh->open_batch;
    batch *b = *from;
    *from = b->next;
    b->next = NULL;
    return b;
}

static inline void push_front(shard *sh, batch *b)
{
    b->next = sh->queued;
    sh->queued = b;
}

/* Closes the open batch to new commands, by moving it to the end of the shard's queue. */
static inline void queue_open_batch(shard *sh)
{
    batch **end = &sh->queued;
    while (*end)
        end = &(*end)->next;
    *end = sh->open_batch;
    sh->open_batch = NULL;
}

static inline void add_proposed(shard *sh, batch *b)
{
    *sh->proposed_end = b;
    sh->proposed_end = &b->next;
}

/* Unlinks and returns the oldest proposed batch. REQUIRES: there is one. */
static inline batch *take_proposed(shard *sh)
{
    batch *b = sh->proposed;
    sh->proposed = b->next;
    if (!sh->proposed)
        sh->proposed_end = &sh->proposed;
    b->next = NULL;
    return b;
}

static inline void run_now(shard *sh, batch *b)
{
    kvs_batch_run(sh, b);
    kvs_batch_recycle(sh->s, b);
}

static inline void reject(shard *sh, batch *b, const char *reason)
{
    kvs_batch_reject(sh, b, reason);
    kvs_batch_recycle(sh->s, b);
}

/* Discards a batch of script writes that will not commit, so that its scripts run again. Returns the batch that takes
 * its place in the list: the source if `effects` owned it, and otherwise the following batch. */
static inline batch *restore_scripts(server *s, batch *effects)
{
    batch *next = effects->next;
    effects->source->first = effects->source_first;
    if (effects->owns_source) {
        effects->source->next = next;
        next = effects->source;
    }
    /* The source must not be recycled along with its effects. */
    effects->owns_source = false;
    kvs_batch_recycle(s, effects);
    return next;
}
