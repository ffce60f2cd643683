/* Keys that are decided about together: what clients want is gathered, goes to the log, and is carried out when it comes
 * back from there. */
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/random.h>

#include "internal.h"

#define ENTRY_STEP (1u << 20) /* an entry that is so long does not wait for the turn's end */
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
    give_keyspace(sh->keyspace);
    sh->keyspace = k;
    sh->checksum = (replica_checksum){0};
    fc_keyspace_listen(k, &ops, sh->s);
}

static void on_propose(fc_loop *loop, fc_task *task)
{
    (void)loop;
    shard_propose(FC_CONTAINER_OF(task, shard, propose));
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
    give_keyspace(sh->keyspace);
    sh->propose.fn = on_gone;
    if (!s->loop || s->stopped)
        free(sh);
    else if (!sh->propose.queued) /* else the loop has it already */
        fc_loop_later(s->loop, &sh->propose);
}

/* --- to the log --------------------------------------------------------------------------------------------------- */

batch *shard_gathering(shard *sh)
{
    server *s = sh->s;
    if (FC_LIKELY(sh->gathering != NULL))
        return sh->gathering;
    if (!s->spares)
        return sh->gathering = batch_new();
    sh->gathering = s->spares;
    s->spares = s->spares->next;
    s->spares_count--;
    sh->gathering->next = NULL;
    return sh->gathering;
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
    return !sh->log || (!b->entry.len && !sh->proposed && !sh->log->ops->confirm);
}

/* Is it to be done before it is decided? Most of the nodes that have the log of one are that one. A copy is made of
 * decided state alone, so it begins when nothing is ahead any more. */
static bool runs_ahead(const shard *sh, const batch *b)
{
    return b->write >= (sh->s->alone ? FC_KV_QUORUM : FC_KV_LOCAL) && b->entry.len && !sh->proposed && !sh->copy_asked &&
           sh->checksum.proposed_index <= sh->decided;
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
    case -EREMOTE: return NULL;
    case -EMSGSIZE:
    case FC_WAL_ELARGE:
    case FC_WAL_EFULL: return KV_TOO_LONG; /* one turn has asked for more than it may */
    case -ENOSPC: s->full_until_ms = fc_loop_now_ms(s->loop) + FULL_MS; return KV_DISK_FULL;
    default: s->stats.error = error; return KV_READ_ONLY;
    }
}

void shard_propose(shard *sh)
{
    server *s = sh->s;
    while (batch_has_work(sh->gathering)) {
        batch *b = sh->gathering;
        sh->gathering = NULL;
        if (runs_now(sh, b)) {
            run_now(sh, b); /* which may gather more: commands of clients that waited for a key */
            continue;
        }
        int error = give_to_log(sh, b);
        if (error == -EAGAIN) { /* more may come to it meanwhile */
            sh->gathering = b;
            return;
        }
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
        *sh->proposed_end = b;
        sh->proposed_end = &b->next;
    }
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

void shard_decided(shard *sh, uint64_t position)
{
    if (FC_UNLIKELY(sh->ahead > sh->decided) && position >= sh->ahead)
        sh->decided = sh->ahead;
    while (sh->proposed && is_decided(sh, sh->proposed, position)) {
        batch *b = take_proposed(sh);
        sh->decided = b->position;
        sh->decided_bytes += b->entry.len;
        run_now(sh, b);
    }
    clients_release_held(sh->s);
}

void shard_confirmed(shard *sh, uint64_t round)
{
    sh->confirmed = round;
    shard_decided(sh, sh->decided);
}

void shard_send_on(shard *sh)
{
    while (batch_has_work(sh->gathering)) {
        batch *b = sh->gathering;
        sh->gathering = NULL;
        refuse(sh, b, NULL);
    }
}

void shard_lost(shard *sh, const char *why)
{
    while (sh->proposed)
        refuse(sh, take_proposed(sh), why);
    clients_release_held(sh->s);
}
