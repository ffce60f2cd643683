/* Completes a shard's batches: executes those that are committed, and retries or rejects the others. */
#include <errno.h>

#include "apply.h"
#include "commit.h"
#include "fc/base/event.h"
#include "read_queue.h"
#include "refusal.h"
#include "write_queue.h"

/* Returns whether batch `b` may run now that the log is committed up to `position`. A read-only batch needs proof that
 * this node is still the leader: either its ReadIndex round has completed, or an entry proposed after it has
 * committed. */
static bool is_committed(const shard *sh, const batch *b, uint64_t position)
{
    return b->position < position || (b->position == position && b->read_round <= sh->confirmed_round);
}

/* Briefly delays the next batch of scripts, so that more of them share a commit. The clients of the batch that just
 * committed will probably send more scripts, which would otherwise narrowly miss the next log entry. The delay ends
 * once the new requests number 7/8 of the committed batch, and lasts no longer than the last commit took. */
static void linger_for_clients(shard *sh, const batch *committed)
{
    server *s = sh->s;
    const batch *next = first_waiting(sh);
    uint64_t took_ns = fc_monotonic_ns() - sh->effects_proposed_ns;
    uint64_t took_ms = (took_ns + FC_NS_PER_MS / 2) / FC_NS_PER_MS; /* This rounds to the nearest millisecond. */
    uint64_t wait_ms = took_ms < s->settings.linger_ms ? took_ms : s->settings.linger_ms;
    uint32_t waiting = next ? next->count : 0;
    uint32_t expected = committed->count - committed->count / 8;
    sh->awaited = waiting + expected;
    /* A delay is useless if the next batch is already closed to requests, or if only one request is expected. */
    if (wait_ms && !sh->queued && sh->awaited > 1)
        fc_loop_timer(s->loop, &sh->linger, fc_loop_now_ms(s->loop) + wait_ms);
}

/* Executes, in order, the proposed batches that may run now that the log is committed up to `position`, and then the
 * reads that waited for them. */
void kvs_shard_commit(shard *sh, uint64_t position)
{
    /* Entries that were applied before their commit have no batch left that would advance `committed`. */
    if (FC_UNLIKELY(sh->speculative > sh->committed) && position >= sh->speculative)
        sh->committed = sh->speculative;
    while (sh->proposed && is_committed(sh, sh->proposed, position)) {
        batch *b = take_proposed(sh);
        sh->progress_ms = fc_loop_now_ms(sh->s->loop);
        if (FC_UNLIKELY(b->refused)) {
            /* The leader has refused this follower's batch. If later batches have been sent meanwhile, a retry would
             * run after them, and so would reorder a client's requests. */
            bool may_retry = !sh->proposed;
            kvs_fail_refused(sh, b, b->refused, may_retry);
            if (b->entry.len) { /* Some writes remain, so the batch is proposed again. */
                push_front(sh, b);
                break;
            }
        }
        /* Never move `committed` backwards: a read-only batch may complete after a later log entry was applied. */
        if (b->position > sh->committed)
            sh->committed = b->position;
        sh->applied_bytes += b->entry.len;
        /* After the writes of scripts have committed, the same clients will probably send more scripts. */
        if (b->state == BATCH_EFFECTS && b->entry.len)
            linger_for_clients(sh, b);
        run_now(sh, b);
    }
    kvs_reads_run(sh, position);
    if (!sh->proposed && first_waiting(sh))
        fc_loop_later(sh->s->loop, &sh->propose);
    kvs_clients_release_held(sh->s);
}

void kvs_shard_confirm_reads(shard *sh, uint64_t round)
{
    sh->confirmed_round = round;
    kvs_shard_commit(sh, sh->committed);
}

/* Disposes of a waiting batch that has been rejected. If the writes of its earlier requests are still proposed, their
 * batch takes it over, because those requests may have to run again. */
static void release_rejected(shard *sh, batch *b)
{
    for (batch *p = sh->proposed; p; p = p->next)
        if (p->state == BATCH_EFFECTS && p->source == b) {
            b->count = b->first; /* This drops the requests that were just rejected. */
            p->owns_source = true;
            return;
        }
    kvs_batch_recycle(sh->s, b);
}

/* Scripts that were forwarded may have run, so their outcome is reported as unknown instead of with `reason`. */
void kvs_shard_reject_waiting(shard *sh, const char *reason)
{
    sh->s->interpreter->cancel(sh);
    kvs_reads_reject(sh, reason);
    while (first_waiting(sh)) {
        batch *b = take_waiting(sh);
        if (!b->origin)
            kvs_batch_reject(sh, b, b->state == BATCH_FORWARDED ? KV_UNKNOWN_LEADER : reason);
        else if (reason) /* It is a follower's batch. Without a refusal, that follower sends it to the next leader. */
            sh->s->topology->refuse_forwarded(sh, b, -ENOMEM);
        release_rejected(sh, b);
    }
}

/* Fails the proposed batches and any forwarded scripts with `reason`, because their outcome is unknown. */
void kvs_shard_fail_proposed(shard *sh, const char *reason)
{
    while (sh->proposed)
        reject(sh, take_proposed(sh), reason);
    if (forwarded_scripts(sh))
        reject(sh, take_waiting(sh), reason);
    if (first_waiting(sh))
        fc_loop_later(sh->s->loop, &sh->propose);
    kvs_clients_release_held(sh->s);
}

/* Gives the expensive requests of a suspect batch the result of a write whose outcome is unknown. Any of them may have
 * stopped the last leader, and would stop the next one. It is an error reply, because clients such as redis-py send a
 * command again if its connection closes. */
static void fail_expensive_requests(shard *sh, batch *b)
{
    fc_event_log(
        FC_EVENT_WARNING, sh->number,
        "the leader changed while it ran a script or an expensive command of this node's clients; that request "
        "may be the cause, so it is not repeated, and fails with UNKNOWN");
    kvs_batch_fail_requests(sh, b, kvs_is_expensive, KV_UNKNOWN_LEADER);
    b->is_suspect = false;
}

/* Closes the dismissed consumers (blocking_role.dismiss_consumers) whose pops have not been committed. */
static void close_dismissed_consumers(shard *sh, const batch *b)
{
    for (uint32_t i = b->first; i < b->count; i += 1 + b->items[i].count)
        if (b->items[i].client->closing && kvs_request_is_blocking_pop(sh->s, b, &b->items[i]))
            kvs_client_close(b->items[i].client);
}

void kvs_shard_requeue(shard *sh)
{
    server *s = sh->s;
    queue_open_batch(sh);
    /* Move the proposed batches to the front of the queue. */
    *sh->proposed_end = sh->queued;
    sh->queued = sh->proposed;
    sh->proposed = NULL;
    sh->proposed_end = &sh->proposed;
    /* Reset each batch, and remove the requests that must not be repeated. */
    batch **link = &sh->queued;
    while (*link) {
        if ((*link)->state == BATCH_EFFECTS)
            *link = restore_scripts(s, *link);
        batch *b = *link;
        b->state = BATCH_NEW;
        b->refused = 0;
        b->read_round = 0;
        if (b->is_suspect)
            fail_expensive_requests(sh, b);
        close_dismissed_consumers(sh, b);
        kvs_batch_drop_abandoned(sh, b);
        bool has_requests_left = b->first < b->count;
        if (has_requests_left) {
            link = &b->next;
        } else {
            *link = b->next;
            kvs_batch_recycle(s, b);
        }
    }
    fc_loop_later(s->loop, &sh->propose);
}
