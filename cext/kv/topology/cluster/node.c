/* The life of a cluster node (node.h). */
#include <errno.h>
#include <stdlib.h>

#include "kv/core/disk_space.h"
#include "kv/core/snapshot.h"
#include "kv/topology/node_files.h"
#include "leaders.h"
#include "node.h"
#include "replica.h"

static void init(server *s)
{
    cluster_of(s)->announce.fn = kvs_peers_on_announce;
    fc_grow_init(&cluster_of(s)->peer_message, UINT32_MAX);
}

int kvs_cluster_open(server *s, const cluster_mode *mode, fc_kv_diagnostic *diagnostic)
{
    cluster_state *cluster = cluster_of(s);
    cluster->mode = mode;
    int error = kvs_node_file_read(s, diagnostic);
    bool is_new_node = error == -ENOENT;
    if (error && !is_new_node)
        return error;
    cluster->groups = calloc(FC_KV_GROUPS_MAX, sizeof *cluster->groups);
    cluster->group_of = calloc(FC_CRC16_SLOTS, sizeof *cluster->group_of);
    if (!cluster->groups || !cluster->group_of)
        return -ENOMEM;
    error = kvs_open_raft_host(s, diagnostic);
    if (error)
        return error;
    error = kvs_snapshot_load_all(s, /* has_raft */ true, diagnostic);
    if (error)
        return error;
    return is_new_node ? kvs_node_file_create(s) : 0;
}

static int choose_replication_id(server *s) { return kvs_make_name(0, cluster_of(s)->replication_id); }

int kvs_cluster_start(server *s) { return fc_raft_host_start(raft_host(s), s->loop); }

void kvs_cluster_tick(server *s)
{
    FOR_SHARDS (s, sh)
        kvs_replica_tick(sh);
    fc_raft_host_set_disk_state(raft_host(s), kvs_disk_space_state(s)); /* The other leaders must know it too. */
    fc_raft_host_set_leaving(raft_host(s), s->draining_ms || cluster_of(s)->is_decommissioning);
    kvs_peers_tick(s);
    kvs_peers_send_reads(s);
}

/* --- shutdown ----------------------------------------------------------------------------------------------------- */

static bool has_drained_for(const server *s, uint64_t elections)
{
    return fc_loop_now_ms(s->loop) >= s->draining_ms + elections * s->settings.election_ms;
}

bool kvs_cluster_is_leaving(const server *s) { return s->draining_ms && has_drained_for(s, /* elections */ 1); }

/* Shutdown waits at most one election timeout for the leaderships to move, and at most two for the clients to leave.
 * Some clients never leave, such as those that read from followers. */
bool kvs_cluster_is_drained(const server *s, bool (*is_done)(const client *c))
{
    if (fc_raft_host_leader_count(raft_host(s)) && !has_drained_for(s, /* elections */ 1))
        return false;
    if (has_drained_for(s, /* elections */ 2))
        return true;
    for (const client *c = s->connections.first; c; c = c->next)
        if (!is_done(c))
            return false;
    return true;
}

int kvs_cluster_stop(server *s)
{
    if (s->stopped)
        return 0;
    int error = fc_raft_host_stop(raft_host(s));
    FOR_SHARDS (s, sh)
        kvs_replica_stop(sh);
    fc_loop_timer_cancel(s->loop, &cluster_of(s)->checksum_timer);
    return error;
}

static void free_state(server *s)
{
    cluster_state *cluster = cluster_of(s);
    if (cluster->host)
        fc_raft_host_free(cluster->host);
    cluster->host = NULL; /* Features that are freed later must send nothing. */
    for (uint32_t i = 0; i < PEERS_MAX; i++)
        free(cluster->peers[i].report);
    free(cluster->refused);
    free(cluster->groups);
    free(cluster->group_of);
    free(cluster->peer_message.p);
}

/* --- statistics --------------------------------------------------------------------------------------------------- */

/* Counts the data groups that this node hosts or leads, and those whose leader it cannot name to clients. The node is
 * ready once there are groups and all of them have such a leader. */
static void count_groups(server *s, fc_kv_stats *stats)
{
    bool has_placement = false;
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++) {
        if (!cluster_of(s)->groups[number].replica_count)
            continue;
        const shard *sh = s->shards[number];
        bool leads = sh && sh->is_leader;
        has_placement = true;
        stats->groups += sh && replica_of(sh)->group;
        stats->led_groups += leads;
        bool knows_leader_address = leads || kvs_peers_find(s, kvs_leader_of(s, number));
        stats->groups_without_leader += !knows_leader_address;
    }
    stats->ready = has_placement && !stats->groups_without_leader;
}

static void count_peers(const server *s, fc_kv_stats *stats)
{
    fc_raft_peer_status peer = {.id = 0};
    while (fc_raft_host_next_peer(raft_host(s), peer.id, &peer)) {
        stats->connected += peer.connected;
        stats->peers_waiting += peer.queued_bytes;
    }
}

void kvs_cluster_add_stats(server *s, fc_kv_stats *stats)
{
    count_groups(s, stats);
    count_peers(s, stats);
    stats->bulk = fc_raft_host_stats_of(raft_host(s)).bulk;
    stats->applying = fc_raft_host_stats_of(raft_host(s)).applying;
    stats->full |= kvs_cluster_is_own_disk_full(s);
}

void kvs_cluster_report_log(const server *s, fc_wal_report *report) { fc_raft_host_log_report(raft_host(s), report); }

bool kvs_cluster_is_own_disk_full(const server *s) { return fc_raft_host_stats_of(raft_host(s)).full; }

feature kvs_cluster_feature = {
    .server_bytes = sizeof(cluster_state),
    .shard_bytes = sizeof(replica),
    .init = init,
    .start = choose_replication_id,
    .free = free_state,
};
