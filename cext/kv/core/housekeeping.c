/* The periodic work of the server. */
#include "housekeeping.h"
#include "clock.h"
#include "disk_space.h"
#include "eviction.h"
#include "expiry.h"
#include "propose.h"
#include "reclaim.h"
#include "snapshot.h"

#define OUT_RETAINED_BYTES (1u << 20)

/* Returns a counter's increase per second since the previous housekeeping run, whose value is in *before. */
static uint64_t sample_rate(uint64_t count, uint64_t *before)
{
    uint64_t increase = count - *before;
    *before = count;
    return increase * 1000 / HOUSEKEEPING_MS;
}

/* Proposes a log entry that has only a timestamp. If memory is exhausted, the next tick tries again. */
static void log_time(shard *sh)
{
    batch *b = kvs_shard_open_batch(sh);
    if (!b || !kvs_batch_begin_entry(sh->s, b))
        return;
    b->write = FC_KV_FLUSHED;
    fc_loop_later(sh->s->loop, &sh->propose);
}

/* Does the server's periodic work, and arms its timer again. */
void kvs_on_housekeeping(fc_timer *timer, void *ctx)
{
    fc_loop *loop = ctx;
    server *s = FC_CONTAINER_OF(timer, server, housekeeping);
    kvs_clock_tick(s);
    RUN_HOOK(tick, s);
    kvs_update_active_features(s);
    bool was_full = s->disk_space.is_full;
    kvs_disk_space_measure(s);
    FOR_SHARDS (s, sh) {
        if (kvs_shard_must_log_time(sh) && !shard_is_busy(sh))
            log_time(sh);
        fc_keyspace_set_access_time(sh->keyspace, kvs_clock_ms(s));
        /* During shutdown, forwarded scripts wait for the next leader. If none takes over, this retry lets them run.
         * On a full disk, it resumes the writes that have waited for a snapshot. */
        if ((s->draining_ms || was_full) && shard_is_busy(sh))
            fc_loop_later(loop, &sh->propose);
    }
    kvs_eviction_configure(s);
    kvs_reclaim_step(s);
    if (s->topology->tick)
        s->topology->tick(s);
    kvs_clients_release_held(s);
    s->rates.commands_per_second = sample_rate(s->stats.commands, &s->rates.commands_before);
    s->rates.bytes_in_per_second = sample_rate(s->stats.bytes_in, &s->rates.bytes_in_before);
    s->rates.bytes_out_per_second = sample_rate(s->stats.bytes_out, &s->rates.bytes_out_before);
    if (s->out.capacity > OUT_RETAINED_BYTES) /* A large reply has grown the buffer, which is empty now. */
        fc_resp_out_free(&s->out);
    kvs_snapshot_start_next(s);
    /* A node without clients has no urgent work, unless its topology has. */
    s->is_dozing = !s->topology->tick && !s->connections.first && !s->rates.commands_per_second && !s->snapshots.writer;
    uint64_t delay_ms = s->is_dozing ? fc_ms_until_full_second() : HOUSEKEEPING_MS;
    fc_loop_timer(loop, timer, fc_loop_now_ms(loop) + delay_ms);
}
