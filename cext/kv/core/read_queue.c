/* The queue of linearizable reads (read_queue.h). */
#include <errno.h>

#include "apply.h"
#include "read_queue.h"
#include "server.h"

/* A batch whose ReadIndex round has begun takes no more reads, because that round does not cover later ones. */
batch *kvs_reads_open_batch(shard *sh)
{
    read_queue *q = &sh->reads;
    if (FC_LIKELY(q->first && q->last->state == BATCH_READS))
        return q->last;
    batch *b = kvs_batch_take(sh->s);
    if (!b)
        return NULL;
    b->state = BATCH_READS;
    b->settings_version = sh->s->settings_version;
    if (q->first)
        q->last->next = b;
    else
        q->first = b;
    q->last = b;
    return b;
}

/* Starts a ReadIndex round for each batch of reads that has none. After an error the rest wait for the next call,
 * unless this node is not the leader, in which case all reads are redirected. */
void kvs_reads_submit(shard *sh)
{
    /* Rounds start in order, so all batches have one if the last has. */
    if (!sh->reads.first || sh->reads.last->state != BATCH_READS)
        return;
    for (batch *b = sh->reads.first; b; b = b->next) {
        if (b->state != BATCH_READS)
            continue;
        b->read_round = 0;
        int error = sh->s->topology->submit(sh, b);
        if (error == -EREMOTE)
            kvs_reads_reject(sh, NULL);
        if (error)
            return;
        b->state = BATCH_CONFIRMING;
    }
}

static batch *take_first(shard *sh)
{
    batch *b = sh->reads.first;
    sh->reads.first = b->next;
    return b;
}

static bool is_confirmed(const shard *sh, const batch *b, uint64_t position)
{
    return b->state == BATCH_CONFIRMING && b->position <= position && b->read_round <= sh->confirmed_round;
}

/* Executes the confirmed reads in order; the log is applied up to `position`. They wait while a script has tentative
 * changes in the shard. */
void kvs_reads_run(shard *sh, uint64_t position)
{
    while (sh->reads.first && is_confirmed(sh, sh->reads.first, position) && sh->s->scripting != sh) {
        batch *b = take_first(sh);
        /* A read counts as progress only if no writes are waiting, or it would hide that those are stuck. */
        if (!sh->proposed && !sh->queued)
            sh->progress_ms = fc_loop_now_ms(sh->s->loop);
        kvs_batch_run(sh, b);
        kvs_batch_recycle(sh->s, b);
    }
}

void kvs_reads_restart(shard *sh)
{
    for (batch *b = sh->reads.first; b; b = b->next)
        b->state = BATCH_READS;
}

void kvs_reads_reject(shard *sh, const char *reason)
{
    while (sh->reads.first) {
        batch *b = take_first(sh);
        kvs_batch_reject(sh, b, reason);
        kvs_batch_recycle(sh->s, b);
    }
}
