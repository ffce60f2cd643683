/* A report is converted into ceilings for the receiver's own memory use: what it uses on receipt, plus what the sender
 * has left. The writes and deletions in groups that both nodes hold therefore count at once, and the others with the
 * next report. */
#include "follower_memory.h"
#include "kv/core/capacity.h"
#include "kv/core/eviction.h"
#include "kv/core/feature.h"
#include "kv/topology/cluster/peers.h"

#define REPORT_INTERVAL_MS 1000u

typedef struct last_report {
    uint64_t at_ms;
    memory_ceilings ceilings;
    uint64_t used;
} last_report;

extern feature kvs_follower_memory_feature;

static void report_if_due(server *s)
{
    last_report *last = server_state(s, &kvs_follower_memory_feature);
    uint64_t now = fc_loop_now_ms(s->loop);
    uint64_t used = kvs_measure_memory(s);
    memory_ceilings own = kvs_own_ceilings(s, used);
    if (used == last->used && own.soft == last->ceilings.soft && now < last->at_ms + REPORT_INTERVAL_MS)
        return;
    *last = (last_report){.at_ms = now, .ceilings = own, .used = used};
    /* With this margin, nodes that hold the same groups never restrict each other, although their reports are late. */
    own.soft += kvs_eviction_margin(s);
    own.hard += kvs_eviction_margin(s);
    uint64_t *const fields[] = {&used, &own.soft, &own.hard};
    kvs_peers_send_fields(s, PEER_MEMORY, ALL_NODES, fields, FC_ARRAY_LEN(fields), (fc_slice){"", 0});
}

/* A follower that is down restricts nothing, because the others must stay writable without it. */
static void update_ceilings(shard *sh)
{
    const server *s = sh->s;
    const slot_group *g = &cluster_of(s)->groups[sh->number];
    memory_ceilings lowest = NO_CEILINGS;
    for (uint32_t i = 0; i < g->replica_count; i++) {
        const peer_info *peer = kvs_peers_find(s, g->replicas[i]);
        if (peer && peer->has_memory_ceilings && fc_kvserver_is_connected(s, peer->id))
            lowest = lower_ceilings(lowest, peer->memory_ceilings);
    }
    sh->follower_ceilings = lowest;
}

void kvs_follower_memory_tick(server *s)
{
    report_if_due(s);
    FOR_SHARDS (s, sh)
        update_ceilings(sh);
}

/* Returns this node's use at which a peer reaches its `ceiling`, or 0 if that peer is beyond it by more. */
static uint64_t convert_ceiling(uint64_t ceiling, uint64_t peer_used, uint64_t own_used)
{
    return ceiling + own_used > peer_used ? ceiling + own_used - peer_used : 0;
}

void kvs_follower_memory_receive(server *s, uint64_t from, fc_slice payload)
{
    uint64_t peer_used, soft, hard;
    uint64_t *const fields[] = {&peer_used, &soft, &hard};
    if (!kvs_peers_read_fields(payload, fields, FC_ARRAY_LEN(fields)).p)
        return;
    peer_info *peer = kvs_peers_get(s, from);
    if (!peer)
        return;
    uint64_t own_used = kvs_measure_memory(s);
    peer->memory_ceilings.soft = convert_ceiling(soft, peer_used, own_used);
    peer->memory_ceilings.hard = convert_ceiling(hard, peer_used, own_used);
    peer->has_memory_ceilings = true;
}

feature kvs_follower_memory_feature = {
    .server_bytes = sizeof(last_report),
};
