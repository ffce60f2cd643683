/* The lifecycle of a shard and its keyspace. */
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "fc/base/thread.h"
#include "propose.h"
#include "server.h"
#include "shard.h"

#define SMALL_KEYSPACE_KEYS 1000u /* Freeing this many keys delays no client noticeably. */

static bool choose_seed(const server *s, fc_keyspace_options *options)
{
    if (s->topology->choose_seed)
        return s->topology->choose_seed(s, options);
    return getrandom(&options->seed, sizeof options->seed, 0) == sizeof options->seed;
}

fc_keyspace *kvs_keyspace_new(server *s)
{
    fc_keyspace_options options = {.soft_limit_error = s->memory.errors[OOM_FULL],
                                   .hard_limit_error = s->memory.errors[OOM_COMMAND]};
    return choose_seed(s, &options) ? fc_keyspace_new(&options) : NULL;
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
    if (fc_keyspace_stats_of(k).keys > SMALL_KEYSPACE_KEYS && fc_thread_start(&thread, free_keyspace, k) == 0)
        pthread_detach(thread);
    else
        fc_keyspace_free(k);
}

static void on_key_ready(void *owner, uint8_t db, fc_slice key)
{
    const shard *sh = owner;
    RUN_HOOK(key_ready, sh->s, db, key);
}

static void on_key_changed(void *owner, uint8_t db, fc_slice key, bool by_command)
{
    RUN_HOOK(key_changed, owner, db, key, by_command);
}

static void on_key_event(void *owner, uint8_t db, const char *event, fc_slice key)
{
    RUN_HOOK(key_event, owner, db, event, key);
}

void kvs_report_missed_key(void *owner, uint8_t db, fc_slice key)
{
    FOR_HOOKS (f, kvs_features, key_missed)
        if ((*f)->key_missed(owner, db, key))
            return;
}

void kvs_update_observed_events(server *s)
{
    uint32_t classes = 0;
    FOR_HOOKS (f, kvs_features, observed_events)
        classes |= (*f)->observed_events(s);
    FOR_SHARDS (s, sh)
        if (!sh->is_metadata)
            fc_keyspace_observe(sh->keyspace, classes);
}

/* Gives the shard the keyspace `k`, frees any previous one, and tells the features. */
void kvs_shard_set_keyspace(shard *sh, fc_keyspace *k)
{
    static const fc_keyspace_ops ops = {
        .ready = on_key_ready, .event = on_key_event, .missed = kvs_report_missed_key, .changed = on_key_changed};
    /* Cancel any running script. Its request stays queued and runs again on the new keyspace. */
    sh->s->interpreter->cancel(sh);
    bool replaces = sh->keyspace != NULL;
    release_keyspace(sh->keyspace);
    sh->keyspace = k;
    fc_keyspace_listen(k, &ops, sh);
    kvs_update_observed_events(sh->s);
    if (replaces)
        RUN_HOOK(keyspace_replaced, sh);
    else
        RUN_HOOK(shard_created, sh);
}

static void on_linger_over(fc_timer *timer, void *loop)
{
    fc_loop_later(loop, &FC_CONTAINER_OF(timer, shard, linger)->propose);
}

shard *kvs_shard_get_or_create(server *s, uint32_t number)
{
    if (s->shards[number])
        return s->shards[number];
    shard *sh = calloc(1, kvs_shard_bytes());
    fc_keyspace *k = sh ? kvs_keyspace_new(s) : NULL;
    if (!k) {
        free(sh);
        return NULL;
    }
    sh->s = s;
    sh->number = number;
    sh->follower_ceilings = NO_CEILINGS;
    sh->proposed_end = &sh->proposed;
    sh->propose.fn = kvs_shard_on_propose;
    sh->linger.fn = on_linger_over;
    s->topology->init_shard(sh);
    s->shards[number] = sh;
    if (s->shards_end <= number)
        s->shards_end = number + 1;
    kvs_shard_set_keyspace(sh, k);
    return sh;
}

static void on_free(fc_loop *loop, fc_task *task) { free(FC_CONTAINER_OF(task, shard, propose)); }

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
    RUN_HOOK(shard_removed, sh);
    release_keyspace(sh->keyspace);
    free(sh->skipped);
    /* The event loop may still have the `propose` task queued, and that task is part of the struct. So while the loop
     * runs, the task is reused to free the struct. */
    sh->propose.fn = on_free;
    if (!s->loop || s->stopped)
        free(sh);
    else if (!sh->propose.queued)
        fc_loop_later(s->loop, &sh->propose);
}

bool kvs_shard_skips(const shard *sh, uint64_t index, uint64_t term)
{
    for (uint32_t i = 0; i < sh->skipped_count; i++)
        if (sh->skipped[i].position == index && sh->skipped[i].term == term)
            return true;
    return false;
}
