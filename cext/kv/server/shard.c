/* Keys that are decided about together: what clients want is gathered, goes to the log, and is carried out when it
 * comes back from there. */
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/random.h>

#include "internal.h"

#define SPARES_MAX 64u
#define FULL_MS 1000u /* how long a full disk is left alone by what needs room */

/* --- life --------------------------------------------------------------------------------------------------------- */

fc_keyspace *server_make_keyspace(server *s)
{
    fc_keyspace_options options = {.memory_max = s->settings.id ? 0 : s->settings.memory_bytes};
    if (getrandom(&options.seed, sizeof options.seed, 0) != sizeof options.seed)
        return NULL;
    return fc_keyspace_new(&options);
}

static void *free_keyspace(void *keyspace)
{
    fc_keyspace_free(keyspace);
    return NULL;
}

/* Which may take long. */
static void give_keyspace(fc_keyspace *k)
{
    pthread_t thread;
    if (!k)
        return;
    if (fc_keyspace_stats_of(k).keys > 1000 && run_thread(&thread, free_keyspace, k) == 0)
        pthread_detach(thread);
    else
        fc_keyspace_free(k);
}

void shard_use_keyspace(shard *sh, fc_keyspace *k)
{
    static const fc_keyspace_ops ops = {.ready = on_key_ready};
    scripts_cancel(sh); /* Their batch stays queued, and starts again on the new keyspace. */
    give_keyspace(sh->keyspace);
    sh->keyspace = k;
    sh->checksum = (replica_checksum){0};
    fc_keyspace_listen(k, &ops, sh->s);
}

static void on_propose(fc_loop *loop, fc_task *task);

static void on_linger_over(fc_timer *timer, void *loop)
{
    fc_loop_later(loop, &FC_CONTAINER_OF(timer, shard, linger)->propose);
}

shard *shard_new(server *s, uint32_t number)
{
    shard *sh = calloc(1, sizeof *sh);
    fc_keyspace *k = sh ? server_make_keyspace(s) : NULL;
    if (!k) {
        free(sh);
        return NULL;
    }
    sh->s = s;
    sh->number = number;
    sh->proposed_end = &sh->proposed;
    sh->propose.fn = on_propose;
    sh->linger.fn = on_linger_over;
    shard_use_keyspace(sh, k);
    s->shards[number] = sh;
    if (s->shards_end <= number)
        s->shards_end = number + 1;
    return sh;
}

static void on_gone(fc_loop *loop, fc_task *task)
{
    (void)loop;
    free(FC_CONTAINER_OF(task, shard, propose));
}

void shard_free(shard *sh)
{
    server *s = sh->s;
    if (sh->log)
        sh->log->ops->free(sh->log);
    s->shards[sh->number] = NULL;
    while (s->shards_end && !s->shards[s->shards_end - 1])
        s->shards_end--;
    if (fc_timer_armed(&sh->linger))
        fc_loop_timer_cancel(s->loop, &sh->linger);
    give_keyspace(sh->keyspace);
    free(sh->skipped);
    sh->propose.fn = on_gone;
    if (!s->loop || s->stopped)
        free(sh);
    else if (!sh->propose.queued) /* else the loop has it already */
        fc_loop_later(s->loop, &sh->propose);
}

/* --- to the log --------------------------------------------------------------------------------------------------- */

static batch *take_spare(server *s)
{
    batch *b = s->spares;
    if (!b)
        return batch_new();
    s->spares = b->next;
    s->spares_count--;
    b->next = NULL;
    return b;
}

batch *shard_gathering(shard *sh)
{
    if (FC_UNLIKELY(!sh->gathering) && (sh->gathering = take_spare(sh->s)))
        sh->gathering->on_follower = sh->s->host && !sh->replica.leads;
    return sh->gathering;
}

/* The oldest batch that is not in the log yet, or NULL. */
static batch *first_waiting(const shard *sh)
{
    return sh->queued ? sh->queued : batch_has_work(sh->gathering) ? sh->gathering : NULL;
}

static batch *take_waiting(shard *sh)
{
    batch **from = sh->queued ? &sh->queued : &sh->gathering, *b = *from;
    *from = b->next;
    b->next = NULL;
    return b;
}

static void queue_gathering(shard *sh)
{
    batch **end = &sh->queued;
    while (*end)
        end = &(*end)->next;
    *end = sh->gathering;
    sh->gathering = NULL;
}

static void give_back(server *s, batch *b)
{
    s->waiting_bytes -= b->counted;
    batch_clear(b);
    if (s->spares_count >= SPARES_MAX) {
        batch_free(b);
        return;
    }
    b->next = s->spares;
    s->spares = b;
    s->spares_count++;
}

void shard_propose_soon(shard *sh)
{
    batch *b = sh->gathering;
    sh->s->waiting_bytes += batch_bytes(b) - b->counted;
    b->counted = batch_bytes(b);
    if (b->counted >= ENTRY_STEP)
        shard_propose(sh);
    else
        fc_loop_later(sh->s->loop, &sh->propose);
}

static void run_now(shard *sh, batch *b)
{
    batch_run(sh, b);
    give_back(sh->s, b);
}

static void refuse(shard *sh, batch *b, const char *why)
{
    batch_refuse(sh, b, why);
    give_back(sh->s, b);
}

/* 0, or an error of kv_log_ops. */
static int give_to_log(shard *sh, batch *b)
{
    kv_log *log = sh->log;
    uint32_t how = (b->grows ? 0 : PROPOSE_URGENT) | (b->write != FC_KV_FLUSHED ? PROPOSE_UNFLUSHED : 0);
    if (b->entry.len)
        return log->ops->propose(log, (fc_slice){b->entry.p, b->entry.len}, how, &b->position);
    b->position = sh->last_proposed;
    return log->ops->confirm ? log->ops->confirm(log, &b->round) : 0;
}

static bool runs_now(const shard *sh, const batch *b)
{
    if (!sh->log)
        return true;
    return !b->entry.len && !sh->proposed && (!sh->log->ops->confirm || (b->on_follower && !sh->replica.leads));
}

/* Is it to be done before it is decided? Most of the nodes that have the log of one are that one. A copy is made of
 * decided state alone, so it begins when nothing is ahead any more. */
static bool runs_ahead(const shard *sh, const batch *b)
{
    return b->write >= (sh->s->alone ? FC_KV_QUORUM : FC_KV_LOCAL) && b->entry.len && !sh->proposed &&
           !sh->copy_asked && sh->checksum.proposed_index <= sh->decided;
}

static void run_ahead(shard *sh, batch *b)
{
    sh->ahead = b->position;
    sh->decided_bytes += b->entry.len;
    run_now(sh, b);
}

/* What to say of a batch that the log has not taken. NULL: ask others. */
static const char *why_not_taken(shard *sh, int error)
{
    server *s = sh->s;
    switch (error) {
    case -EREMOTE:
        return NULL;
    case -EMSGSIZE:
    case FC_WAL_ELARGE:
    case FC_WAL_EFULL:
        return KV_TOO_LONG; /* one turn has asked for more than it may */
    case -ENOSPC:
        s->full_until_ms = fc_loop_now_ms(s->loop) + FULL_MS;
        return KV_DISK_FULL;
    default:
        s->stats.error = error;
        return KV_READ_ONLY;
    }
}

/* Proposes waiting batches in order. Returns true if it stopped at one whose scripts must run first. */
static bool propose_waiting(shard *sh)
{
    server *s = sh->s;
    for (batch *b; (b = first_waiting(sh));) {
        if (FC_UNLIKELY(b->scripts || sh->queued) && sh->gathering && batch_bytes(sh->gathering) >= ENTRY_STEP)
            queue_gathering(sh);
        if (b->scripts)
            return true;
        if (b->entry.len && !b->effects) /* It may have waited for scripts, whose entries have a later time. */
            fc_put64(b->entry.p, server_clock(s));
        if (runs_now(sh, b)) {
            run_now(sh, take_waiting(sh)); /* which may gather more: commands of clients that waited for a key */
            continue;
        }
        int error = give_to_log(sh, b);
        if (error == -EAGAIN) /* more may come to it meanwhile */
            break;
        take_waiting(sh);
        if (error < 0) {
            refuse(sh, b, why_not_taken(sh, error));
            continue;
        }
        s->stats.entries += b->entry.len > 0;
        sh->last_proposed = b->position;
        if (runs_ahead(sh, b)) {
            run_ahead(sh, b);
            continue;
        }
        if (b->entry.len && b->write != FC_KV_FLUSHED && !sh->proposed) /* Nothing else would report its commit. */
            sh->log->ops->settle(sh->log, b->position);
        *sh->proposed_end = b;
        sh->proposed_end = &b->next;
    }
    return false;
}

/* Scripts must see the effects of all earlier entries. */
static bool can_run_scripts(const shard *sh)
{
    return !sh->proposed && !sh->s->scripting &&
           (!fc_timer_armed(&sh->linger) || first_waiting(sh)->count >= sh->awaited);
}

/* Scripts start only from the shard's task, never while another command or entry is being executed. */
void shard_propose(shard *sh)
{
    if (propose_waiting(sh) && can_run_scripts(sh))
        fc_loop_later(sh->s->loop, &sh->propose);
}

static void on_propose(fc_loop *loop, fc_task *task)
{
    shard *sh = FC_CONTAINER_OF(task, shard, propose);
    if (!propose_waiting(sh) || !can_run_scripts(sh))
        return;
    fc_loop_timer_cancel(loop, &sh->linger);
    if (!sh->queued)
        queue_gathering(sh);
    batch *output = take_spare(sh->s);
    if (output && scripts_start(sh, sh->queued, output))
        return;
    batch_free(output);
    shard_refuse_waiting(sh, "OOM No memory to run scripts");
}

void shard_scripts_ran(shard *sh, batch *output, uint32_t next_item)
{
    batch *input = sh->queued;
    output->effects = true;
    output->write = input->write;
    output->on_follower = input->on_follower;
    output->counted = batch_bytes(output);
    sh->s->waiting_bytes += output->counted;
    input->first = next_item;
    if (next_item == input->count)
        give_back(sh->s, take_waiting(sh));
    output->next = sh->queued;
    sh->queued = output;
    sh->effects_proposed_ns = fc_monotonic_ns();
    shard_propose(sh);
}

/* --- and back ----------------------------------------------------------------------------------------------------- */

static batch *take_proposed(shard *sh)
{
    batch *b = sh->proposed;
    sh->proposed = b->next;
    if (!sh->proposed)
        sh->proposed_end = &sh->proposed;
    b->next = NULL;
    return b;
}

/* Reads whose round is not through are as good when an entry behind them is decided: it was made after they came, and
 * only who leads can have it decided. */
static bool is_decided(const shard *sh, const batch *b, uint64_t position)
{
    return b->position < position || (b->position == position && b->round <= sh->confirmed);
}

/* Only one entry with script effects is in flight at a time. The clients that it answers would return just after the
 * next one has started, and wait for two commits each. So the next one waits for them, no longer than this commit took.
 */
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

void shard_decided(shard *sh, uint64_t position)
{
    if (FC_UNLIKELY(sh->ahead > sh->decided) && position >= sh->ahead)
        sh->decided = sh->ahead;
    while (sh->proposed && is_decided(sh, sh->proposed, position)) {
        batch *b = take_proposed(sh);
        if (b->position > sh->decided) /* A read can complete after a later checksum request has been applied. */
            sh->decided = b->position;
        sh->decided_bytes += b->entry.len;
        if (b->effects && b->entry.len)
            linger_for_clients(sh, b);
        run_now(sh, b);
    }
    if (!sh->proposed && first_waiting(sh))
        fc_loop_later(sh->s->loop, &sh->propose);
    clients_release_held(sh->s);
}

bool shard_skips(const shard *sh, uint64_t index, uint64_t term)
{
    for (uint32_t i = 0; i < sh->skipped_count; i++)
        if (sh->skipped[i].position == index && sh->skipped[i].term == term)
            return true;
    return false;
}

int shard_replay(shard *sh, uint64_t position, uint64_t term, fc_slice entry)
{
    volatile fc_kv_entry_id *progress = sh->s->settings.progress;
    if (progress)
        *progress = (fc_kv_entry_id){sh->number, position, term};
    int error = batch_replay(sh, entry);
    if (progress)
        *progress = (fc_kv_entry_id){0};
    return error;
}

void shard_confirmed(shard *sh, uint64_t round)
{
    sh->confirmed = round;
    shard_decided(sh, sh->decided);
}

void shard_refuse_waiting(shard *sh, const char *why)
{
    scripts_cancel(sh);
    while (first_waiting(sh))
        refuse(sh, take_waiting(sh), why);
}

void shard_lost(shard *sh, const char *why)
{
    while (sh->proposed)
        refuse(sh, take_proposed(sh), why);
    if (first_waiting(sh))
        fc_loop_later(sh->s->loop, &sh->propose);
    clients_release_held(sh->s);
}
