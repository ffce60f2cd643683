/* The write path of a shard: commands are batched, proposed to the log, and executed once they are committed. */
#include <errno.h>
#include <openssl/hmac.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "fc/base/thread.h"
#include "kv/cluster/replica.h"
#include "kv/scripting/scripting.h"
#include "kv/server/acl/acl.h"
#include "kv/server/commands/blocking.h"
#include "kv/server/commands/tracking.h"
#include "kv/server/commands/transaction.h"
#include "kv/server/config/effective.h"
#include "notifications.h"
#include "server.h"

#define FULL_MS 1000u /* How long writes that add data are rejected after ENOSPC. */

/* --- lifecycle ---------------------------------------------------------------------------------------------------- */

/* The nodes of replicated mode share their hash seed, so that a SCAN cursor is valid on all of them. It is derived from
 * the peer secret, because the cluster ID is public, and keys that collide can be computed from the seed. */
static bool derive_seed(const fc_kv_settings *o, fc_keyspace_options *options)
{
    unsigned char digest[EVP_MAX_MD_SIZE];
    if (!HMAC(EVP_sha256(), o->secret, (int)strlen(o->secret), (const unsigned char *)o->cluster_id,
              sizeof o->cluster_id, digest, NULL))
        return false;
    memcpy(options->seed, digest, sizeof options->seed);
    return true;
}

fc_keyspace *kvs_keyspace_new(server *s)
{
    fc_keyspace_options options = {0};
    bool seeded = s->settings.replicated ? derive_seed(&s->settings, &options)
                                         : getrandom(&options.seed, sizeof options.seed, 0) == sizeof options.seed;
    return seeded ? fc_keyspace_new(&options) : NULL;
}

static void *free_keyspace(void *keyspace)
{
    fc_keyspace_free(keyspace);
    return NULL;
}

/* Frees a keyspace, on a background thread if it is large. */
static void release_keyspace(fc_keyspace *k)
{
    pthread_t thread;
    if (!k)
        return;
    if (fc_keyspace_stats_of(k).keys > 1000 && fc_thread_start(&thread, free_keyspace, k) == 0)
        pthread_detach(thread);
    else
        fc_keyspace_free(k);
}

static void on_key_ready(void *owner, uint8_t db, fc_slice key) { kvs_on_key_ready(((shard *)owner)->s, db, key); }

void kvs_shard_set_keyspace(shard *sh, fc_keyspace *k)
{
    static const fc_keyspace_ops ops = {
        .ready = on_key_ready, .event = kvs_on_key_event, .missed = kvs_on_key_missed, .changed = kvs_on_key_changed};
    /* Cancel any running script. Its request stays queued and runs again on the new keyspace. */
    kvs_scripts_cancel(sh);
    bool replaces = sh->keyspace != NULL;
    if (replaces) {
        kvs_tracking_invalidate_all(sh->s);
        kvs_watch_on_snapshot(sh);
    }
    release_keyspace(sh->keyspace);
    sh->keyspace = k;
    sh->checksum = (replica_checksum){0};
    fc_keyspace_listen(k, &ops, sh);
    kvs_update_observed_events(sh->s);
    if (replaces)
        kvs_acl_on_snapshot(sh->s);
    else
        kvs_config_refresh(sh->s);
}

static void on_propose(fc_loop *loop, fc_task *task);

static void on_linger_over(fc_timer *timer, void *loop)
{
    fc_loop_later(loop, &FC_CONTAINER_OF(timer, shard, linger)->propose);
}

shard *kvs_shard_get_or_create(server *s, uint32_t number)
{
    if (s->shards[number])
        return s->shards[number];
    shard *sh = calloc(1, sizeof *sh);
    fc_keyspace *k = sh ? kvs_keyspace_new(s) : NULL;
    if (!k) {
        free(sh);
        return NULL;
    }
    sh->s = s;
    sh->number = number;
    sh->proposed_end = &sh->proposed;
    sh->propose.fn = on_propose;
    sh->linger.fn = on_linger_over;
    s->shards[number] = sh;
    if (s->shards_end <= number)
        s->shards_end = number + 1;
    kvs_shard_set_keyspace(sh, k);
    return sh;
}

static void on_free(fc_loop *loop, fc_task *task)
{
    (void)loop;
    free(FC_CONTAINER_OF(task, shard, propose));
}

void kvs_shard_free(shard *sh)
{
    server *s = sh->s;
    if (sh->log)
        sh->log->ops->free(sh->log);
    s->shards[sh->number] = NULL;
    while (s->shards_end && !s->shards[s->shards_end - 1])
        s->shards_end--;
    if (fc_timer_armed(&sh->linger))
        fc_loop_timer_cancel(s->loop, &sh->linger);
    kvs_tracking_invalidate_all(s); /* This node will not see later changes to the shard's keys. */
    release_keyspace(sh->keyspace);
    free(sh->skipped);
    free(sh->replica.relay.outbox.p);
    free(sh->replica.relay.inbox.p);
    sh->propose.fn = on_free;
    if (!s->loop || s->stopped)
        free(sh);
    else if (!sh->propose.queued) /* Free the shard from the event loop, by reusing its `propose` task. */
        fc_loop_later(s->loop, &sh->propose);
}

/* --- proposing ---------------------------------------------------------------------------------------------------- */

batch *kvs_shard_open_batch(shard *sh)
{
    if (FC_UNLIKELY(!sh->open_batch) && (sh->open_batch = kvs_batch_take(sh->s))) {
        sh->open_batch->on_follower = is_sharded(sh->s) && !sh->replica.is_leader;
        sh->open_batch->settings_version = sh->s->settings_version;
    }
    return sh->open_batch;
}

/* Returns the oldest batch of commands that has not been proposed to the log yet, or NULL. */
static batch *first_waiting(const shard *sh)
{
    return sh->queued ? sh->queued : batch_has_work(sh->open_batch) ? sh->open_batch : NULL;
}

static batch *take_waiting(shard *sh)
{
    batch **from = sh->queued ? &sh->queued : &sh->open_batch, *b = *from;
    *from = b->next;
    b->next = NULL;
    return b;
}

static void queue_open_batch(shard *sh)
{
    batch **end = &sh->queued;
    while (*end)
        end = &(*end)->next;
    *end = sh->open_batch;
    sh->open_batch = NULL;
}

batch *kvs_shard_batch_for(shard *sh, const client *c, bool is_read)
{
    bool needs_confirmation = is_read && sh->log && sh->log->ops->read_index;
    return needs_confirmation && (!c->pending || c->only_reads) ? kvs_reads_open_batch(sh) : kvs_shard_open_batch(sh);
}

void kvs_shard_on_enqueued(shard *sh, batch *b, client *c)
{
    c->last_seq++;
    c->last_shard = sh->number;
    c->pending++;
    c->only_reads = b->state == BATCH_READS;
    sh->s->waiting_bytes += batch_bytes(b) - b->accounted_bytes;
    b->accounted_bytes = batch_bytes(b);
    if (FC_UNLIKELY(b->accounted_bytes >= ENTRY_TARGET_BYTES) && b == sh->open_batch)
        queue_open_batch(sh);
    fc_loop_later(sh->s->loop, &sh->propose);
}

static void run_now(shard *sh, batch *b)
{
    kvs_batch_run(sh, b);
    kvs_batch_recycle(sh->s, b);
}

static void reject(shard *sh, batch *b, const char *reason)
{
    kvs_batch_reject(sh, b, reason);
    kvs_batch_recycle(sh->s, b);
}

static void add_proposed(shard *sh, batch *b)
{
    *sh->proposed_end = b;
    sh->proposed_end = &b->next;
}

static void push_front(shard *sh, batch *b)
{
    b->next = sh->queued;
    sh->queued = b;
}

/* Appends a batch's writes to the log. For a read-only batch, starts a Raft ReadIndex round instead, if the log needs
 * one. Returns 0 or the log's error code (see log.h). */
static int submit_to_log(shard *sh, batch *b)
{
    kv_log *log = sh->log;
    if (is_replicated(sh) && !sh->replica.is_leader)
        return kvs_forward_submit(sh, b);
    if (b->entry.len)
        return log->ops->propose(log, (fc_slice){b->entry.p, b->entry.len}, batch_propose_flags(b), &b->position);
    b->position = sh->last_proposed;
    return log->ops->read_index ? log->ops->read_index(log, &b->read_round) : 0;
}

static bool can_run_now(const shard *sh, const batch *b)
{
    if (!sh->log)
        return true;
    return !b->entry.len && !sh->proposed && (!sh->log->ops->read_index || (b->on_follower && !sh->replica.is_leader));
}

/* Returns whether a batch may be applied before it is committed, which only a standalone node does, at the durability
 * level `quorum`. It is not allowed while a snapshot is requested, because that must cover only committed data. */
static bool can_run_speculatively(const shard *sh, const batch *b)
{
    return sh->s->standalone && b->write >= FC_KV_QUORUM && b->entry.len && !sh->proposed && !sh->snapshot_requested;
}

static void run_speculatively(shard *sh, batch *b)
{
    sh->speculative = b->position;
    sh->applied_bytes += b->entry.len;
    run_now(sh, b);
}

/* Records an error of the log, and returns the reply for the requests that it fails. */
static const char *note_log_error(server *s, int error)
{
    switch (error) {
    case -ENOMEM:
    case -EMSGSIZE:
    case FC_WAL_ELARGE:
    case FC_WAL_EFULL:
        return KV_NOT_LOGGED;
    case -ENOSPC:
        s->full_until_ms = fc_loop_now_ms(s->loop) + FULL_MS;
        s->stats.full = !s->host || fc_raft_host_stats_of(s->host).full; /* Other nodes' disks may be the cause. */
        return KV_DISK_FULL;
    default:
        s->stats.error = error;
        return KV_READ_ONLY;
    }
}

/* Replaces a batch of script writes with the scripts themselves. Returns the batch that takes its place. */
static batch *restore_scripts(server *s, batch *effects)
{
    batch *next = effects->next;
    effects->source->first = effects->source_first;
    if (effects->owns_source) {
        effects->source->next = next;
        next = effects->source;
    }
    effects->owns_source = false;
    kvs_batch_recycle(s, effects);
    return next;
}

/* The commands of scripts are checked when they run. */
static bool adds_data(shard *sh, const batch *b, const item *request)
{
    (void)sh, (void)b;
    for (const item *it = request; it <= request + request->count; it++)
        if (it->logged && it->command && !it->script && (!it->command->run || (it->command->flags & FC_COMMAND_GROWS)))
            return true;
    return false;
}

static bool needs_log(shard *sh, const batch *b, const item *request)
{
    for (const item *it = request; it <= request + request->count; it++) {
        uint32_t argc;
        bool is_read = it->kind != ITEM_RESULT && it->command && it->command->run;
        const fc_slice *args = is_read ? kvs_batch_args(sh->s, b, it, &argc) : NULL;
        if (it->logged || it->script || (args && kvs_has_overdue_key(sh, it->db, it->command, args, argc)))
            return true;
    }
    return false;
}

/* Fails the requests of a batch that the log has refused. Its reads remain. With `may_retry`, so do the writes that a
 * full disk still accepts, such as deletions. */
static void fail_refused(shard *sh, batch *b, int error, bool may_retry)
{
    const char *reason = note_log_error(sh->s, error);
    b->refused = 0;
    if (error == -ENOSPC && may_retry && !b->disk_full) {
        kvs_batch_fail_requests(sh, b, adds_data, reason);
        b->disk_full = true;
        b->grows = false;
        for (uint32_t i = b->first; i < b->count; i += 1 + b->items[i].count)
            if (needs_log(sh, b, &b->items[i]))
                return;
    }
    kvs_batch_fail_requests(sh, b, needs_log, reason);
    b->entry.len = 0;
    b->scripts = false;
}

void kvs_shard_on_refused(shard *sh, int error)
{
    batch *b = take_waiting(sh);
    if (b->origin) /* The follower decides what to send again. */
        kvs_forward_refuse(sh, b, error);
    if (b->origin || b->first == b->count) {
        note_log_error(sh->s, error);
        kvs_batch_recycle(sh->s, b);
        return;
    }
    push_front(sh, b);
    if (b->state == BATCH_EFFECTS)
        sh->queued = restore_scripts(sh->s, b);
    sh->queued->state = BATCH_NEW;
    fail_refused(sh, sh->queued, error, true);
}

/* Puts evictions at the head of the queue, if any are needed. `next` is the batch that needs the room, or NULL. */
static void queue_evictions(shard *sh, const batch *next, bool background)
{
    batch *b = kvs_batch_take(sh->s);
    if (b && kvs_eviction_fill(sh, b, next, background))
        push_front(sh, b);
    else if (b)
        kvs_batch_recycle(sh->s, b);
}

/* Nothing may come between scripts and their writes, and scripts that wait for an idle log must not be overtaken.
 * propose_batch evicts after them instead. */
void kvs_shard_evict(shard *sh, bool background)
{
    const batch *next = first_waiting(sh);
    if (next && (next->scripts || next->state == BATCH_EFFECTS))
        return;
    queue_evictions(sh, NULL, background);
    if (first_waiting(sh) != next)
        kvs_shard_propose(sh);
}

static bool is_no_longer_permitted(shard *sh, const batch *b, const item *request)
{
    for (const item *it = request; it <= request + request->count; it++)
        if (kvs_acl_is_outdated(sh->s, b, it))
            return true;
    return false;
}

/* Checks the requests again if the users have changed since they were admitted. */
static void check_permissions(shard *sh, batch *b)
{
    if (FC_LIKELY(b->settings_version == sh->s->settings_version) || b->origin)
        return;
    b->settings_version = sh->s->settings_version;
    kvs_batch_fail_requests(sh, b, is_no_longer_permitted, PERMISSION_REVOKED);
}

/* What to do after a step. */
typedef enum next_step {
    PROCEED,     /* Take the next step with the same batch. */
    START_OVER,  /* Another batch may be the first one now. */
    WAIT,        /* The log is busy, or has no leader. */
    RUN_SCRIPTS, /* The batch's scripts must run first. */
} next_step;

static next_step make_room(shard *sh, batch *b)
{
    if ((b->grows || b->scripts) && kvs_eviction_is_behind(sh)) {
        queue_evictions(sh, NULL, true);
        if (first_waiting(sh) != b)
            return START_OVER;
        if (sh->proposed) /* Wait for the evictions that are already in the log. */
            return WAIT;
    }
    if (!b->grows || b->scripts || b->state == BATCH_HAS_ROOM)
        return PROCEED;
    b->state = BATCH_HAS_ROOM;
    queue_evictions(sh, b, false);
    return START_OVER;
}

/* Takes a batch that the log has accepted from the queue. */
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
        /* An entry that does not trigger an fsync by itself still has clients that wait for its commit. */
        if (b->entry.len && b->write != FC_KV_FLUSHED && !sh->proposed)
            sh->log->ops->request_commit(sh->log, b->position);
        add_proposed(sh, b);
    }
}

/* Clears *evicts if the log refuses evictions, because it would refuse the next ones too. */
static next_step submit(shard *sh, batch *b, bool *evicts)
{
    if (can_run_now(sh, b)) {
        run_now(sh, take_waiting(sh)); /* This may queue retries for blocked clients. */
        return START_OVER;
    }
    int error = submit_to_log(sh, b);
    if (error == -EAGAIN || (error == -EREMOTE && is_replicated(sh))) /* In that mode, it goes to the next leader. */
        return WAIT;
    *evicts &= !error || !b->evicted_bytes;
    if (FC_LIKELY(!error))
        on_submitted(sh, b);
    else if (error == -EREMOTE || !b->entry.len)
        reject(sh, take_waiting(sh), error == -EREMOTE ? NULL : note_log_error(sh->s, error));
    else
        kvs_shard_on_refused(sh, error);
    return START_OVER;
}

/* Takes the first waiting batch as far as it can go. */
static next_step propose_batch(shard *sh, batch *b, bool *evicts)
{
    next_step next;
    switch (b->state) {
    case BATCH_FORWARDED:
        return WAIT;
    case BATCH_EFFECTS:
        if ((next = submit(sh, b, evicts)) == START_OVER && *evicts)
            queue_evictions(sh, NULL, true);
        return next;
    default:
        check_permissions(sh, b);
        if (FC_UNLIKELY(*evicts) && (next = make_room(sh, b)) != PROCEED)
            return next;
        if (b->scripts)
            return RUN_SCRIPTS;
        if (b->entry.len) /* Scripts that ran while this batch waited have logged later timestamps. */
            fc_put64(b->entry.p, kvs_clock_ms(sh->s));
        return submit(sh, b, evicts);
    }
}

/* Returns whether the scripts of `b` may start. All earlier entries must be applied so that the scripts see their
 * writes, no other script may be running, and the group commit delay must be over. */
static bool can_run_scripts(const shard *sh, const batch *b)
{
    bool awaits_forwarded = is_replicated(sh) && sh->replica.is_leader && sh->committed < sh->last_proposed;
    return !sh->proposed && !awaits_forwarded && !sh->s->scripting && b->read_round <= sh->confirmed_round &&
           (!fc_timer_armed(&sh->linger) || b->origin || b->count >= sh->awaited);
}

/* Proposes waiting batches in order. Returns true if it stopped at one whose scripts can run now. */
static bool propose_waiting(shard *sh)
{
    bool evicts = sh->s->settings.eviction.policy != FC_NOEVICTION;
    next_step next = sh->s->scripting == sh ? WAIT : START_OVER;
    while (next == START_OVER && first_waiting(sh))
        next = propose_batch(sh, first_waiting(sh), &evicts);
    return next == RUN_SCRIPTS && can_run_scripts(sh, first_waiting(sh));
}

/* Scripts are deferred to an event loop task, so that they never start in the middle of another command or log entry.
 */
void kvs_shard_propose(shard *sh)
{
    if (propose_waiting(sh))
        fc_loop_later(sh->s->loop, &sh->propose);
}

static void start_scripts(shard *sh, const batch *b)
{
    batch *output = kvs_batch_take(sh->s);
    if (output && kvs_batch_begin_entry(sh->s, output)) {
        if (b->origin)
            fc_put64(output->entry.p + 8, b->script_seed);
        if (kvs_scripts_start(sh, b, output))
            return;
    }
    kvs_batch_free(output);
    kvs_shard_reject_waiting(sh, "OOM No memory to run scripts");
}

static void on_propose(fc_loop *loop, fc_task *task)
{
    shard *sh = FC_CONTAINER_OF(task, shard, propose);
    kvs_reads_submit(sh);
    kvs_reads_run(sh, 0); /* A script may have delayed them. */
    if (!propose_waiting(sh))
        return;
    fc_loop_timer_cancel(loop, &sh->linger);
    if (!sh->queued)
        queue_open_batch(sh);
    sh->effects_proposed_ns = fc_monotonic_ns();
    if (is_replicated(sh) && !sh->replica.is_leader)
        kvs_forward_scripts(sh, sh->queued);
    else
        start_scripts(sh, sh->queued);
}

/* Makes `output` the result of the first queued batch's items before `next_item`. */
static void link_effects(shard *sh, batch *output, uint32_t next_item)
{
    batch *input = sh->queued;
    output->state = BATCH_EFFECTS;
    output->write = input->write;
    output->on_follower = input->on_follower;
    output->settings_version = input->settings_version;
    output->accounted_bytes = batch_bytes(output);
    sh->s->waiting_bytes += output->accounted_bytes;
    output->source = input;
    output->source_first = input->first;
    input->first = next_item;
    input->state = BATCH_NEW;
    output->owns_source = next_item == input->count || input->origin; /* A follower sends the rest again. */
    if (output->owns_source)
        take_waiting(sh);
}

void kvs_shard_scripts_done(shard *sh, batch *output, uint32_t next_item)
{
    link_effects(sh, output, next_item);
    if (is_replicated(sh))
        kvs_forward_announce_script(sh);
    if (output->source->origin && !kvs_forward_return_results(sh, output))
        kvs_batch_recycle(sh->s, output);
    else
        push_front(sh, output);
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
    /* Followers may overtake the open batch only while another local batch is queued. This node's clients then neither
     * starve nor end up in many small batches. */
    batch **end = &sh->queued;
    bool has_local = false;
    for (; *end; end = &(*end)->next)
        has_local |= !(*end)->origin;
    if (!has_local && batch_has_work(sh->open_batch)) {
        queue_open_batch(sh);
        end = &(*end)->next;
    }
    fc_loop_later(sh->s->loop, &sh->propose);
    *end = b;
}

void kvs_shard_drop_forwarded(shard *sh, uint64_t origin)
{
    for (batch **at = &sh->queued, *b; (b = *at);) {
        if (!b->origin || (origin && b->origin != origin)) {
            at = &b->next;
            continue;
        }
        if (at == &sh->queued)
            kvs_scripts_cancel(sh);
        *at = b->next;
        kvs_batch_recycle(sh->s, b);
        fc_loop_later(sh->s->loop, &sh->propose);
    }
}

void kvs_shard_requeue(shard *sh)
{
    server *s = sh->s;
    queue_open_batch(sh);
    *sh->proposed_end = sh->queued;
    sh->queued = sh->proposed;
    sh->proposed = NULL;
    sh->proposed_end = &sh->proposed;
    for (batch **at = &sh->queued; *at;) {
        batch *b = *at = (*at)->state == BATCH_EFFECTS ? restore_scripts(s, *at) : *at;
        b->state = BATCH_NEW;
        b->refused = 0;
        b->read_round = 0;
        kvs_batch_drop_abandoned(sh, b);
        if (b->first < b->count) {
            at = &b->next;
        } else {
            *at = b->next;
            kvs_batch_recycle(s, b);
        }
    }
    fc_loop_later(s->loop, &sh->propose);
}

/* --- committing --------------------------------------------------------------------------------------------------- */

static batch *take_proposed(shard *sh)
{
    batch *b = sh->proposed;
    sh->proposed = b->next;
    if (!sh->proposed)
        sh->proposed_end = &sh->proposed;
    b->next = NULL;
    return b;
}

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
    uint64_t took_ms = (fc_monotonic_ns() - sh->effects_proposed_ns + FC_NS_PER_MS / 2) / FC_NS_PER_MS;
    uint64_t wait_ms = took_ms < s->settings.linger_ms ? took_ms : s->settings.linger_ms;
    sh->awaited = (next ? next->count : 0) + committed->count - committed->count / 8;
    if (wait_ms && !sh->queued && sh->awaited > 1)
        fc_loop_timer(s->loop, &sh->linger, fc_loop_now_ms(s->loop) + wait_ms);
}

void kvs_shard_commit(shard *sh, uint64_t position)
{
    if (FC_UNLIKELY(sh->speculative > sh->committed) && position >= sh->speculative)
        sh->committed = sh->speculative;
    while (sh->proposed && is_committed(sh, sh->proposed, position)) {
        batch *b = take_proposed(sh);
        sh->replica.forwarder.progress_ms = fc_loop_now_ms(sh->s->loop);
        if (FC_UNLIKELY(b->refused)) {
            /* A follower learns of a refusal late. A retry must not follow its clients' later requests. */
            fail_refused(sh, b, b->refused, !sh->proposed);
            if (b->entry.len) {
                push_front(sh, b);
                break;
            }
        }
        /* Never move `committed` backwards: a read-only batch may complete after a later log entry was applied. */
        if (b->position > sh->committed)
            sh->committed = b->position;
        sh->applied_bytes += b->entry.len;
        if (b->state == BATCH_EFFECTS && b->entry.len)
            linger_for_clients(sh, b);
        run_now(sh, b);
    }
    kvs_reads_run(sh, position);
    if (!sh->proposed && first_waiting(sh))
        fc_loop_later(sh->s->loop, &sh->propose);
    kvs_clients_release_held(sh->s);
}

bool kvs_shard_skips(const shard *sh, uint64_t index, uint64_t term)
{
    for (uint32_t i = 0; i < sh->skipped_count; i++)
        if (sh->skipped[i].position == index && sh->skipped[i].term == term)
            return true;
    return false;
}

int kvs_shard_replay(shard *sh, uint64_t position, uint64_t term, fc_slice entry)
{
    volatile fc_kv_entry_id *progress = sh->s->settings.progress;
    if (progress)
        *progress = (fc_kv_entry_id){sh->number, position, term};
    int error = kvs_batch_replay(sh, entry);
    if (progress)
        *progress = (fc_kv_entry_id){0};
    return error;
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
            b->count = b->first;
            p->owns_source = true;
            return;
        }
    kvs_batch_recycle(sh->s, b);
}

void kvs_shard_reject_waiting(shard *sh, const char *reason)
{
    kvs_scripts_cancel(sh);
    kvs_reads_reject(sh, reason);
    while (first_waiting(sh)) {
        batch *b = take_waiting(sh);
        if (!b->origin)
            kvs_batch_reject(sh, b, b->state == BATCH_FORWARDED ? KV_UNKNOWN_LEADER : reason);
        else if (reason) /* Otherwise the follower sends it to the next leader. */
            kvs_forward_refuse(sh, b, -ENOMEM);
        release_rejected(sh, b);
    }
}

void kvs_shard_fail_proposed(shard *sh, const char *reason)
{
    while (sh->proposed) {
        batch *b = take_proposed(sh);
        reject(sh, b, b->entry.len || !is_replicated(sh) ? reason : NULL);
    }
    if (forwarded_scripts(sh))
        reject(sh, take_waiting(sh), reason);
    if (first_waiting(sh))
        fc_loop_later(sh->s->loop, &sh->propose);
    kvs_clients_release_held(sh->s);
}
