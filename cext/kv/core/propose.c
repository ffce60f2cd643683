/* Takes a shard's batches through their states (batch.h) and into the log. */
#include <errno.h>

#include "clock.h"
#include "commit.h"
#include "disk_space.h"
#include "eviction.h"
#include "propose.h"
#include "read_queue.h"
#include "refusal.h"
#include "write_queue.h"

batch *kvs_shard_open_batch(shard *sh)
{
    if (FC_LIKELY(sh->open_batch != NULL))
        return sh->open_batch;
    batch *b = kvs_batch_take(sh->s);
    if (!b)
        return NULL;
    b->on_follower = !shard_serves_clients(sh);
    b->settings_version = sh->s->settings_version;
    sh->open_batch = b;
    return b;
}

batch *kvs_shard_batch_for(shard *sh, const client *c, bool is_read)
{
    bool follows_write = c->pending && !c->pipeline.only_reads;
    if (is_read && shard_may_be_stale(sh) && !follows_write)
        return kvs_reads_open_batch(sh);
    return kvs_shard_open_batch(sh);
}

void kvs_shard_on_enqueued(shard *sh, batch *b, client *c)
{
    c->replies.last_seq++;
    c->pipeline.last_shard = sh->number;
    c->pending++;
    /* The batch's latency is measured from its first request, not counting internal calls and retries. */
    if (!b->read_ns && !c->call && !c->blocked)
        b->read_ns = c->pipeline.read_ns;
    c->pipeline.only_reads = b->state == BATCH_READS;
    sh->s->batches.waiting_bytes += batch_bytes(b) - b->accounted_bytes;
    b->accounted_bytes = batch_bytes(b);
    if (FC_UNLIKELY(b->accounted_bytes >= ENTRY_TARGET_BYTES) && b == sh->open_batch)
        queue_open_batch(sh);
    fc_loop_later(sh->s->loop, &sh->propose);
}

/* Appends a batch's entry to the log. A batch without one gets the position that it must wait for, and a ReadIndex
 * round if the log needs one. Returns 0 or the log's error. */
int kvs_shard_submit(shard *sh, batch *b)
{
    kv_log *log = sh->log;
    if (b->entry.len) {
        int error = kvs_disk_space_admit(sh, b);
        uint32_t flags = batch_propose_flags(b) | (sh->is_metadata ? PROPOSE_URGENT : 0);
        return error ? error : log->ops->propose(log, (fc_slice){b->entry.p, b->entry.len}, flags, &b->position);
    }
    /* Batches in the read queue wait for no log entry. Any other read must see the writes that were queued before
     * it. */
    b->position = b->state == BATCH_READS ? 0 : sh->last_proposed;
    return log->ops->read_index ? log->ops->read_index(log, &b->read_round) : 0;
}

/* Returns whether the first waiting batch needs nothing from the log: neither a commit nor a ReadIndex round. */
static bool can_run_now(const shard *sh, const batch *b)
{
    if (!sh->log)
        return true;
    if (b->entry.len || sh->proposed)
        return false;
    /* A follower that does not forward requests admits only reads that may be stale. */
    bool accepts_stale_data = b->on_follower && !sh->is_leader;
    return !shard_may_be_stale(sh) || accepts_stale_data;
}

/* Returns whether a batch may be applied before it is committed, which only a shard without replicas does, at the
 * durability level `quorum`. It is not allowed while a snapshot is requested, because that must cover only committed
 * data. */
static bool can_run_speculatively(const shard *sh, const batch *b)
{
    return !shard_may_be_stale(sh) && b->write >= FC_KV_QUORUM && b->entry.len && !sh->proposed &&
           !sh->snapshot_requested;
}

static void run_speculatively(shard *sh, batch *b)
{
    sh->speculative = b->position;
    sh->applied_bytes += b->entry.len;
    run_now(sh, b);
}

/* Puts evictions at the head of the queue, if any are needed. `next` is the batch that needs the room, or NULL. */
static void queue_evictions(shard *sh, const batch *next, bool background)
{
    batch *b = kvs_batch_take(sh->s);
    if (!b)
        return;
    if (kvs_eviction_fill(sh, b, next, background))
        push_front(sh, b);
    else
        kvs_batch_recycle(sh->s, b);
}

/* Proposes evictions if memory use exceeds the limit, unless scripts are next. Nothing may come between scripts and
 * their writes, and scripts that wait for an idle log must not be overtaken, so propose_batch evicts after them. */
void kvs_shard_evict(shard *sh, bool background)
{
    const batch *next = first_waiting(sh);
    if (next && (next->needs_trial || next->state == BATCH_EFFECTS))
        return;
    queue_evictions(sh, NULL, background);
    bool has_queued_evictions = first_waiting(sh) != next;
    if (has_queued_evictions)
        kvs_shard_propose(sh);
}

/* What to do after a step. */
typedef enum next_step {
    PROCEED,     /* Take the next step with the same batch. */
    START_OVER,  /* Another batch may be the first one now. */
    WAIT,        /* The log is busy, or has no leader. */
    RUN_SCRIPTS, /* The batch's scripts must run first. */
} next_step;

/* Queues evictions ahead of the first waiting batch, if it needs the room. */
static next_step make_room(shard *sh, batch *b)
{
    /* First free the memory by which earlier writes have exceeded the limit. */
    if ((b->grows || b->needs_trial) && kvs_eviction_is_behind(sh)) {
        queue_evictions(sh, /* next */ NULL, /* background */ true);
        bool has_queued_evictions = first_waiting(sh) != b;
        if (has_queued_evictions)
            return START_OVER;
        if (sh->proposed) /* Wait for the evictions that are already in the log. */
            return WAIT;
    }
    /* Then make room for the batch itself, once. What scripts add is not known yet, so evictions follow them
     * instead. */
    if (!b->grows || b->needs_trial || b->state == BATCH_HAS_ROOM)
        return PROCEED;
    b->state = BATCH_HAS_ROOM;
    queue_evictions(sh, b, /* background */ false);
    return START_OVER;
}

/* Removes a batch that the log has accepted from the queue. It then waits for its commit, unless it can run at once. */
static void on_submitted(shard *sh, batch *b)
{
    server *s = sh->s;
    s->stats.entries += b->entry.len > 0;
    sh->last_proposed = b->position;
    if (FC_UNLIKELY(s->settings.eviction.policy != FC_NOEVICTION))
        kvs_eviction_on_proposed(sh, b);
    take_waiting(sh);
    if (FC_UNLIKELY(b->origin)) { /* The follower replies to its clients. This node only replays the entry. */
        kvs_batch_recycle(s, b);
    } else if (can_run_speculatively(sh, b)) {
        run_speculatively(sh, b);
    } else {
        /* Only a flushed write makes the log sync by itself. Clients wait for this commit too, so it is requested. */
        if (b->entry.len && b->write != FC_KV_FLUSHED && !sh->proposed)
            sh->log->ops->request_commit(sh->log, b->position);
        add_proposed(sh, b);
    }
}

/* Passes the first waiting batch to the log, unless it can run at once. Clears *may_evict if the log refuses evictions,
 * because it would refuse the next ones too. */
static next_step submit(shard *sh, batch *b, bool *may_evict)
{
    if (can_run_now(sh, b)) {
        run_now(sh, take_waiting(sh)); /* This may queue retries for blocked clients. */
        return START_OVER;
    }
    int error = sh->s->topology->submit(sh, b);
    if (FC_LIKELY(!error)) {
        on_submitted(sh, b);
        return START_OVER;
    }
    if (error == -EAGAIN)
        return WAIT;
    if (b->evicted_bytes)
        *may_evict = false;
    if (error == -EREMOTE) { /* This node is not the leader, so the clients are redirected. */
        reject(sh, take_waiting(sh), NULL);
    } else if (!b->entry.len) { /* The ReadIndex round could not start. */
        const char *reason = kvs_note_log_error(sh->s, error);
        reject(sh, take_waiting(sh), reason);
    } else {
        kvs_shard_on_refused(sh, error);
    }
    return START_OVER;
}

/* Takes the first waiting batch as far as it can go. */
static next_step propose_batch(shard *sh, batch *b, bool *may_evict)
{
    if (b->state == BATCH_FORWARDED)
        return WAIT;
    if (b->state == BATCH_EFFECTS) { /* Nothing may come between scripts and their writes, so evictions follow them. */
        next_step next = submit(sh, b, may_evict);
        if (next == START_OVER && *may_evict)
            queue_evictions(sh, /* next */ NULL, /* background */ true);
        return next;
    }
    kvs_check_permissions(sh, b);
    if (FC_UNLIKELY(*may_evict)) {
        next_step next = make_room(sh, b);
        if (next != PROCEED)
            return next;
    }
    if (b->needs_trial)
        return RUN_SCRIPTS;
    /* Renew the entry's timestamp, because scripts that ran while this batch waited have logged later ones. */
    if (b->entry.len)
        fc_put64(b->entry.p, kvs_clock_ms(sh->s));
    return submit(sh, b, may_evict);
}

/* Returns whether `b` should wait for the next leader, because this node is shutting down. If the leadership moved
 * during the trial of a follower's batch, that follower would take its scripts for the cause, and fail them. */
static bool awaits_next_leader(const server *s, const batch *b)
{
    return b->origin && s->draining_ms && fc_loop_now_ms(s->loop) < s->draining_ms + s->settings.election_ms;
}

/* Returns whether the scripts of `b` may start. All earlier entries must be applied so that the scripts see their
 * writes, no other script may be running, and the group commit delay must be over. */
static bool can_run_scripts(const shard *sh, const batch *b)
{
    /* The scripts of a follower may also be waiting for a ReadIndex round that confirms this node's leadership. */
    if (sh->proposed || sh->s->scripting || b->read_round > sh->confirmed_round)
        return false;
    if (awaits_next_leader(sh->s, b))
        return false;
    /* The delay applies only to this node's own batch, and ends early once enough requests have joined that. */
    bool lingers = fc_timer_armed(&sh->linger) && !b->origin && b->count < sh->awaited;
    return !lingers;
}

/* Proposes waiting batches in order. Returns true if it stopped at one whose scripts can run now. */
static bool propose_waiting(shard *sh)
{
    bool may_evict = sh->s->settings.eviction.policy != FC_NOEVICTION;
    /* Nothing may be proposed while a script has tentative changes in this shard. */
    next_step next = sh->s->scripting == sh ? WAIT : START_OVER;
    while (next == START_OVER && first_waiting(sh))
        next = propose_batch(sh, first_waiting(sh), &may_evict);
    return next == RUN_SCRIPTS && can_run_scripts(sh, first_waiting(sh));
}

/* Scripts are left to a task, so that they never start in the middle of another command or log entry. */
void kvs_shard_propose(shard *sh)
{
    if (propose_waiting(sh))
        fc_loop_later(sh->s->loop, &sh->propose);
}

batch *kvs_shard_close_scripts(shard *sh)
{
    fc_loop_timer_cancel(sh->s->loop, &sh->linger);
    if (!sh->queued)
        queue_open_batch(sh);
    sh->effects_proposed_ns = fc_monotonic_ns();
    return sh->queued;
}

/* Runs the scripts of the oldest waiting batch, whose writes go into a new batch. If memory is exhausted, rejects all
 * waiting requests. */
void kvs_shard_start_scripts(shard *sh)
{
    batch *b = kvs_shard_close_scripts(sh);
    batch *output = kvs_batch_take(sh->s);
    if (output && kvs_batch_begin_entry(sh->s, output)) {
        if (b->origin) /* The follower recognises the entry by this seed. */
            fc_put64(output->entry.p + ENTRY_SEED_AT, b->script_seed);
        if (sh->s->interpreter->start(sh, b, output))
            return;
    }
    /* The scripts could not start, for lack of memory. */
    kvs_batch_free(output);
    kvs_shard_reject_waiting(sh, "OOM No memory to run scripts");
}

/* Runs at the end of the loop iteration: submits the shard's reads and waiting batches, and starts any scripts. */
void kvs_shard_on_propose(fc_loop *loop, fc_task *task)
{
    shard *sh = FC_CONTAINER_OF(task, shard, propose);
    kvs_reads_submit(sh);
    kvs_reads_run(sh, /* position */ 0); /* Reads that are already confirmed may have been waiting for a script. */
    if (propose_waiting(sh))
        sh->s->topology->start_scripts(sh);
}

/* Makes `output` the result of the first queued batch's items before `next_item`. */
static void link_effects(shard *sh, batch *output, uint32_t next_item)
{
    batch *input = sh->queued;
    output->state = BATCH_EFFECTS;
    output->write = input->write;
    output->on_follower = input->on_follower;
    output->read_ns = input->read_ns;
    output->settings_version = input->settings_version;
    output->accounted_bytes = batch_bytes(output);
    sh->s->batches.waiting_bytes += output->accounted_bytes;
    /* The link lets restore_scripts run the items again if their writes are not committed. */
    output->source = input;
    output->source_first = input->first;
    input->first = next_item;
    input->state = BATCH_NEW; /* Its remaining items start over. */
    /* The input leaves the queue once all of its items have run. A follower's batch always leaves it, because that
     * follower sends the remaining items again. */
    output->owns_source = next_item == input->count || input->origin;
    if (output->owns_source)
        take_waiting(sh);
}

void kvs_shard_scripts_done(shard *sh, batch *output, uint32_t next_item)
{
    link_effects(sh, output, next_item);
    const topology *t = sh->s->topology;
    /* If a follower's scripts wrote nothing, the topology sends it the results directly, and nothing is left to
     * propose. */
    bool is_needed = !t->finish_scripts || t->finish_scripts(sh, output);
    if (is_needed)
        push_front(sh, output);
    else
        kvs_batch_recycle(sh->s, output);
    sh->effects_proposed_ns = fc_monotonic_ns();
    kvs_shard_propose(sh);
}

/* --- forwarding --------------------------------------------------------------------------------------------------- */

void kvs_shard_add_results(shard *sh, batch *output, uint32_t next_item)
{
    link_effects(sh, output, next_item);
    add_proposed(sh, output);
}

void kvs_shard_add_forwarded(shard *sh, batch *b)
{
    /* If no batch of this node's clients is queued, their open batch goes first, so that followers cannot starve them.
     * Otherwise it stays open, so that their requests are not split into many small batches. */
    batch **queue_end = &sh->queued;
    bool has_local = false;
    for (; *queue_end; queue_end = &(*queue_end)->next)
        has_local |= !(*queue_end)->origin;
    if (!has_local && batch_has_work(sh->open_batch)) {
        queue_open_batch(sh);
        queue_end = &(*queue_end)->next;
    }
    fc_loop_later(sh->s->loop, &sh->propose);
    *queue_end = b;
}

void kvs_shard_drop_forwarded(shard *sh, uint64_t origin)
{
    batch **link = &sh->queued;
    while (*link) {
        batch *b = *link;
        bool is_dropped = b->origin && (!origin || b->origin == origin);
        if (!is_dropped) {
            link = &b->next;
            continue;
        }
        if (link == &sh->queued) /* Only the first batch can have running scripts. */
            sh->s->interpreter->cancel(sh);
        *link = b->next;
        kvs_batch_recycle(sh->s, b);
        fc_loop_later(sh->s->loop, &sh->propose);
    }
}
