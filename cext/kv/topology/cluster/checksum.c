/* Replica checksums. The leader appends an entry without commands that is marked as a checksum request. Each replica
 * starts a checksum of its keys when it applies that entry, so all results are for the same log index. The cluster
 * agent compares them.
 *
 * A replica that is writing a snapshot of the group at that moment skips the request. A later request replaces one that
 * is still running. */
#include <errno.h>

#include "cluster.h"
#include "fc/base/clock.h"
#include "kv/core/clock.h"
#include "kv/core/server.h"
#include "replica.h"

/* Marks a log entry as a request that all replicas compute a checksum of their keys. The marker is stored in the header
 * field that normally holds the random seed for the entry's commands. */
#define CHECKSUM_MARK UINT64_C(0x6d75736b63656863)
#define STEP_BYTES 32768u
/* Checksum computation runs for this many nanoseconds at a time, and then pauses for PAUSE_MS so that clients are
 * served. */
#define SLICE_NS 500000u
#define PAUSE_MS 2u

int fc_kvserver_checksum(fc_kvserver *s, uint32_t number)
{
    shard *sh = raft_host(s) && number < FC_KV_GROUPS_MAX ? s->shards[number] : NULL;
    if (!sh || !sh->is_leader)
        return -EAGAIN;
    replica_checksum *checksum = &replica_of(sh)->checksum;
    bool is_in_progress = checksum->running_index || checksum->proposed_index > sh->committed;
    if (is_in_progress)
        return -EAGAIN;
    if (sh->queued) /* Wait until queued script writes are logged, so that log timestamps stay in order. */
        return -EAGAIN;
    /* The request is an entry without commands, which has CHECKSUM_MARK in place of the random seed. */
    char entry[ENTRY_HEADER_BYTES] = {0};
    fc_put64(entry, kvs_clock_ms(s));
    fc_put64(entry + ENTRY_SEED_AT, CHECKSUM_MARK);
    if (fc_raft_group_propose(replica_of(sh)->group, entry, sizeof entry, /* flags */ 0, &checksum->proposed_index))
        return -EAGAIN;
    /* Make later reads queue behind the checksum request, as they would behind a write. Committing an entry confirms
     * leadership only for reads that arrived before it was proposed (see is_committed in commit.c). */
    sh->last_proposed = checksum->proposed_index;
    return 0;
}

static void end_checksum(shard *sh)
{
    if (replica_of(sh)->checksum.running_index)
        fc_keyspace_snapshot_end(sh->keyspace);
    replica_of(sh)->checksum.running_index = 0;
}

/* Adds the next keys to the running checksum, and records its index if they were the last. */
static void step(shard *sh)
{
    replica_checksum *checksum = &replica_of(sh)->checksum;
    bool has_more = fc_keyspace_checksum_next(sh->keyspace, STEP_BYTES, &checksum->value);
    if (has_more)
        return;
    checksum->index = checksum->running_index;
    end_checksum(sh);
}

/* Advances the running checksums for one time slice, and arms the timer again if any is unfinished. */
static void on_timer(fc_timer *timer, void *ctx)
{
    fc_loop *loop = ctx;
    server *s = server_of(FC_CONTAINER_OF(timer, cluster_state, checksum_timer));
    uint64_t until_ns = fc_monotonic_ns() + SLICE_NS;
    FOR_SHARDS (s, sh)
        while (replica_of(sh)->checksum.running_index) {
            if (s->scripting != sh) /* Skip a shard with a running script, whose writes are not committed yet. */
                step(sh);
            if (s->scripting == sh || fc_monotonic_ns() >= until_ns) {
                fc_loop_timer(loop, timer, fc_loop_now_ms(loop) + PAUSE_MS);
                return;
            }
        }
}

void kvs_checksum_if_requested(shard *sh, const fc_raft_committed_entry *e)
{
    server *s = sh->s;
    bool is_request = e->entry.n == ENTRY_HEADER_BYTES && fc_get64(e->entry.p + ENTRY_SEED_AT) == CHECKSUM_MARK;
    if (!is_request || sh->error)
        return;
    end_checksum(sh); /* The new request replaces one that is still running. */
    uint64_t entry_ms = fc_get64(e->entry.p);
    if (fc_keyspace_checksum_begin(sh->keyspace, entry_ms) < 0)
        return;
    replica_of(sh)->checksum.running_index = e->index;
    cluster_of(s)->checksum_timer.fn = on_timer;
    fc_loop_timer(s->loop, &cluster_of(s)->checksum_timer, fc_loop_now_ms(s->loop) + PAUSE_MS);
}
