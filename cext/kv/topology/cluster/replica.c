/* Implements kv_log on a Raft group (fc/raft/raft_host.h), and tracks whether this node is the group's leader.
 *
 * A new leader serves no clients until it has applied all entries from earlier terms. Those entries carry timestamps
 * from the previous leader's clock, which the new leader must have seen before it timestamps new writes. */
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/event.h"
#include "kv/core/apply.h"
#include "kv/core/commit.h"
#include "kv/core/data_dir.h"
#include "kv/core/feature.h"
#include "kv/core/routing.h"
#include "kv/core/server.h"
#include "kv/core/snapshot.h"
#include "kv/topology/node_files.h"
#include "leaders.h"
#include "peers.h"
#include "replica.h"
#include "snapshot_transfer.h"

#define HEARTBEATS_PER_ELECTION 8u
#define HEARTBEAT_MS_MAX 100u
#define RETAINED_BYTES (1u << 20) /* The default of fc_raft_host_options.retained_bytes, which 0 selects. */
#define RETAINED_SHARE 64u
#define RAFT_NUMBER(sh) ((sh)->number + 1ull) /* The Raft host numbers groups from 1. */
#define UNBLOCKED "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"

static const cluster_mode *mode_of(const shard *sh) { return cluster_of(sh->s)->mode; }
static shard *shard_of_log(kv_log *log) { return FC_CONTAINER_OF(log, replica, log)->sh; }

bool kvs_replica_is_electing(const shard *sh)
{
    const server *s = sh->s;
    if (!replica_of(sh)->group || sh->error || s->stats.error)
        return false;
    if (replica_of(sh)->leader) /* If that leader is down, the election has yet to begin. */
        return true;
    return fc_loop_now_ms(s->loop) < replica_of(sh)->leader_lost_ms + ELECTIONS_TO_WAIT * s->settings.election_ms;
}

/* --- leadership --------------------------------------------------------------------------------------------------- */

typedef struct read_round {
    fc_raft_pending_read reading;
    shard *sh;
    uint64_t number;
} read_round;

/* Ends a ReadIndex round, and runs the reads that waited for it. The first round of a new leader also lets it begin to
 * serve clients. */
static void on_read_index(fc_raft_pending_read *reading, int error)
{
    read_round *request = FC_CONTAINER_OF(reading, read_round, reading);
    shard *sh = request->sh;
    replica *r = replica_of(sh);
    uint64_t number = request->number;
    free(request);
    /* Ignore a ReadIndex round that failed or began before the last leader change. on_leader_changed replies to its
     * clients. */
    if (error || number < r->first_round)
        return;
    if (number == r->first_round) { /* This node has now applied all entries of earlier terms. */
        sh->is_leader = true;
        sh->last_proposed = sh->committed; /* It has proposed nothing yet for which reads must wait. */
        kvs_peers_schedule_announce(sh->s);
        if (sh->forwards)
            mode_of(sh)->became_leader(sh);
    }
    kvs_shard_confirm_reads(sh, number);
}

/* Returns the error of kv_log_ops for a shard that this node does not lead. Requests wait while it cannot redirect them
 * yet. That includes the moment between Raft's stepping down and on_leader_changed. */
static int not_leader_error(const shard *sh)
{
    bool is_stepping_down = sh->is_leader && !sh->forwards;
    return is_stepping_down || replica_of(sh)->awaits_successor ? -EAGAIN : -EREMOTE;
}

/* Asks Raft to confirm this node's leadership, and stores the round's number in *number. Returns 0, -ENOMEM, or
 * not_leader_error if Raft refuses. */
static int start_read_round(shard *sh, uint64_t *number)
{
    replica *r = replica_of(sh);
    read_round *request = malloc(sizeof *request);
    if (!request)
        return -ENOMEM;
    *request = (read_round){.reading.done = on_read_index, .sh = sh, .number = r->rounds + 1};
    if (fc_raft_group_read(r->group, &request->reading) < 0) {
        free(request);
        return not_leader_error(sh);
    }
    r->rounds++;
    *number = r->rounds;
    return 0;
}

static int read_index(kv_log *log, uint64_t *number)
{
    shard *sh = shard_of_log(log);
    return sh->is_leader ? start_read_round(sh, number) : not_leader_error(sh);
}

/* Ends the waits of the shard's blocked clients. REQUIRES: it has no pending batches, because a client with a pending
 * retry would keep a pointer to the redirect. */
static void unblock_all(const shard *sh)
{
    server *s = sh->s;
    for (client *c = s->connections.first, *next; c; c = next) {
        next = c->next;
        if (!c->blocked || c->blocked->shard != sh)
            continue;
        fc_slice key = registry_entry_name(c->memberships[BLOCKING_KEYS].first->entry);
        const char *error = sh->forwards ? UNBLOCKED : s->topology->redirect_error(s, slot_of_key(s, key));
        s->blocking->unblock(c, error);
    }
}

/* Fails the requests that this node can no longer complete, so that their clients turn to the new leader. */
static void fail_requests(shard *sh, bool was_leader)
{
    bool has_handed_over = was_leader || replica_of(sh)->awaits_successor;
    replica_of(sh)->awaits_successor = false;
    kvs_shard_fail_proposed(sh, KV_UNKNOWN_LEADER);
    kvs_shard_reject_waiting(sh, NULL);
    if (!sh->forwards) /* Otherwise the blocked clients can stay, and are served through the new leader. */
        unblock_all(sh);
    /* Cluster clients subscribe again at the new leader, and would then get each message twice. */
    if (!sh->forwards && has_handed_over)
        sh->s->pubsub->unsubscribe_shard(sh);
}

static bool has_uncommitted_entry(const shard *sh)
{
    for (const batch *b = sh->proposed; b; b = b->next)
        if (b->entry.len)
            return true;
    return false;
}

/* Keeps the requests of a former leader until it can redirect them. It steps down when its successor asks for votes,
 * a moment before that one has won. A planned transfer leaves no uncommitted entry, so it fails no request. */
static void await_successor(shard *sh)
{
    replica_of(sh)->awaits_successor = true;
    sh->s->interpreter->cancel(sh);
    if (has_uncommitted_entry(sh))
        kvs_shard_fail_proposed(sh, KV_UNKNOWN_LEADER);
}

/* Records the group's new leader, which is 0 if none is known, and settles the requests that were pending. */
static void on_leader_changed(void *owner, uint64_t leader)
{
    shard *sh = owner;
    replica *r = replica_of(sh);
    server *s = sh->s;
    bool was_leader = sh->is_leader;
    sh->is_leader = false; /* Even if this node has won, it must first apply the entries of earlier terms. */
    r->leader = leader;
    if (leader && !sh->is_metadata)
        s->stats.leader_changes++;
    r->first_round = r->rounds + 1; /* The rounds that have already begun confirm nothing about the new leader. */
    r->checksum.proposed_index = 0; /* The new leader may commit another entry at that index. */
    if (!leader)
        r->leader_lost_ms = fc_loop_now_ms(s->loop);
    if (was_leader && !sh->forwards)
        RUN_HOOK(leadership_lost, sh);
    if (sh->forwards && !sh->error)
        mode_of(sh)->leader_changed(sh, was_leader);
    else if (was_leader && !leader && !sh->is_metadata && kvs_replica_is_electing(sh))
        await_successor(sh);
    else
        fail_requests(sh, was_leader);
    if (leader == s->settings.id && !sh->error) {
        uint64_t round;
        start_read_round(sh, &round); /* This node serves clients once the round completes; see on_read_index. */
    }
    kvs_peers_schedule_announce(s);
    kvs_clients_release_held(s);
}

/* --- committed entries -------------------------------------------------------------------------------------------- */

/* Stops this replica after a fatal error. The other replicas continue. */
static void fail_replica(shard *sh, int error)
{
    sh->error = error;
    sh->s->stats.error = error;
    on_leader_changed(sh, 0);
}

/* Returns whether a committed entry belongs to one of this node's batches, whose clients are waiting for it. */
static bool claim_entry(shard *sh, const fc_raft_committed_entry *e)
{
    if (sh->forwards && !sh->is_leader)
        return mode_of(sh)->claim_entry(sh, e);
    if (!e->is_local)
        return false;
    /* Entries commit in order, so only the oldest batch that has an entry can match. Read-only batches have none. */
    const batch *oldest_write = sh->proposed;
    while (oldest_write && !oldest_write->entry.len)
        oldest_write = oldest_write->next;
    return oldest_write && oldest_write->position == e->index;
}

/* Applies a committed entry for which no local client waits, unless it is marked to be skipped. An entry that cannot be
 * decoded stops the replica. */
static void replay_entry(shard *sh, const fc_raft_committed_entry *e)
{
    if (FC_UNLIKELY(sh->skipped_count) && kvs_shard_skips(sh, e->index, e->term)) {
        fc_event_log(FC_EVENT_WARNING, sh->number, "skipped log entry %u:%" PRIu64 ":%" PRIu64 ", as all replicas do",
                     sh->number, e->index, e->term);
        sh->snapshot_requested = true; /* A snapshot lets the log discard the entry. */
    } else if (kvs_shard_replay(sh, e->index, e->term, e->entry) < 0) {
        fc_event_log(
            FC_EVENT_CRITICAL, sh->number,
            "log entry %u:%" PRIu64 ":%" PRIu64 " is malformed or has an unknown command. If it comes from a "
            "newer version, upgrade this node; otherwise stop it and run `fastcore kv repair` with its settings",
            sh->number, e->index, e->term);
        fail_replica(sh, -EILSEQ);
        return;
    }
    sh->committed = e->index;
}

static void on_committed(void *owner, const fc_raft_committed_entry *e)
{
    shard *sh = owner;
    if (sh->error)
        return;
    if (claim_entry(sh, e))
        kvs_shard_commit(sh, e->index);
    else
        replay_entry(sh, e);
    kvs_checksum_if_requested(sh, e);
    /* An entry that this leader proposed for a checksum or for a follower has no local batch, so it was only replayed.
     * Reads that were queued behind it still have to run. */
    bool is_checksum = e->index == replica_of(sh)->checksum.proposed_index;
    if (e->is_local && (is_checksum || sh->forwards) && !sh->error)
        kvs_shard_commit(sh, e->index);
    if (sh->forwards)
        mode_of(sh)->entry_applied(sh);
    /* Held requests may have been waiting for this entry. */
    if (sh->s->connections.held_first)
        kvs_clients_release_held(sh->s);
}

static void on_failed(void *owner, int error) { fail_replica(owner, error); }

static void on_snapshot_requested(void *owner) { ((shard *)owner)->snapshot_requested = true; }

/* --- kv_log operations -------------------------------------------------------------------------------------------- */

/* Appends an entry to the Raft log, and translates Raft's errors into those of kv_log_ops.propose. */
static int propose(kv_log *log, fc_slice entry, uint32_t flags, uint64_t *position)
{
    const shard *sh = shard_of_log(log);
    if (!sh->is_leader)
        return not_leader_error(sh);
    int error = fc_raft_group_propose(replica_of(sh)->group, entry.p, entry.n, flags, position);
    switch (error) {
    case FC_RAFT_ENOTLEADER:
        return not_leader_error(sh);
    case FC_RAFT_ENOMEM:
    case FC_RAFT_EBUSY: /* A leadership transfer is in progress. */
    case FC_RAFT_EFULL:
        return -EAGAIN;
    default:
        return error;
    }
}

/* Does nothing: Raft commits every entry within a second without being asked. */
static void request_commit(kv_log *log, uint64_t position) {}

static void pause_log(kv_log *log, bool paused) { fc_raft_group_pause(replica_of(shard_of_log(log))->group, paused); }

static void free_log(kv_log *log) {}

static const kv_log_ops log_ops = {.propose = propose,
                                   .read_index = read_index,
                                   .request_commit = request_commit,
                                   .pause = pause_log,
                                   .free = free_log};

static const fc_raft_group_ops group_ops = {.apply = on_committed,
                                            .leader_changed = on_leader_changed,
                                            .failed = on_failed,
                                            .snapshot_needed = on_snapshot_requested,
                                            .snapshot_open = kvs_snapshot_send_open,
                                            .snapshot_read = kvs_snapshot_send_read,
                                            .snapshot_close = kvs_snapshot_send_close,
                                            .receive_begin = kvs_snapshot_receive_begin,
                                            .receive_chunk = kvs_snapshot_receive_chunk};

/* --- lifecycle ---------------------------------------------------------------------------------------------------- */

int kvs_open_raft_host(server *s, fc_kv_diagnostic *diagnostic)
{
    fc_kv_settings *settings = &s->settings;
    fc_wal_report recovery = {0};
    uint32_t heartbeat_ms = settings->election_ms / HEARTBEATS_PER_ELECTION;
    if (heartbeat_ms > HEARTBEAT_MS_MAX)
        heartbeat_ms = HEARTBEAT_MS_MAX;
    fc_raft_host_options options = {.id = settings->id,
                                    .heartbeat_ms = heartbeat_ms,
                                    .election_ms = settings->election_ms,
                                    .stall_ms = settings->stall_ms,
                                    /* Enable leader leases. Only FC_KV_LEASE reads rely on them. */
                                    .lease = true,
                                    .peers_max = PEERS_MAX,
                                    /* Forwarded entries share the send queue with Raft's messages. */
                                    .queue_bytes = 64u << 20,
                                    .log = kvs_wal_options(s, &recovery),
                                    .outgoing = settings->outgoing,
                                    .incoming = settings->incoming,
                                    .on_message = kvs_peers_receive,
                                    .owner = s};
    /* The entries that the groups retain keep their segments on disk, so together they must fit well into the margin.
     */
    if (s->disk_space.base_margin / RETAINED_SHARE < RETAINED_BYTES)
        options.retained_bytes = s->disk_space.base_margin / RETAINED_SHARE;
    /* The last byte of each secret stays NUL. */
    memcpy(options.secret, settings->secret, sizeof options.secret - 1);
    memcpy(options.alternate_secret, settings->alternate_secret, sizeof options.alternate_secret - 1);
    int error = fc_raft_host_open(s->disk, &options, &cluster_of(s)->host);
    kvs_data_dir_report_log(error, &recovery, diagnostic);
    return error;
}

void kvs_replica_init_shard(shard *sh) { sh->is_metadata = sh->number == 0; }

int kvs_replica_open(shard *sh, const fc_raft_members *initial_members)
{
    server *s = sh->s;
    replica *r = replica_of(sh);
    fc_raft_group_options options = {.ops = &group_ops,
                                     .owner = sh,
                                     .members = *initial_members,
                                     .snapshot = sh->snapshot.raft,
                                     .event_group = sh->number,
                                     /* Clients wait for a follower only if it forwards their requests. */
                                     .lazy_commit = !sh->forwards && !sh->is_metadata};
    *r = (replica){.log.ops = &log_ops, .sh = sh, .leader_lost_ms = fc_loop_now_ms(s->loop), .first_round = 1};
    /* The timeouts for finding a leader and for making progress count from now. */
    r->available_ms = r->leader_lost_ms;
    sh->progress_ms = r->leader_lost_ms;
    int error = fc_raft_group_open(raft_host(s), RAFT_NUMBER(sh), &options, &r->group);
    if (!error)
        sh->log = &r->log;
    return error;
}

void kvs_replica_tick(shard *sh)
{
    /* Across a broken link, this node learns of its successor only from other nodes. */
    if (replica_of(sh)->awaits_successor && (kvs_leader_of(sh->s, sh->number) || !kvs_replica_is_electing(sh)))
        fail_requests(sh, /* was_leader */ true);
    if (replica_of(sh)->group && (sh->open_batch || sh->queued || sh->reads.first))
        fc_loop_later(sh->s->loop, &sh->propose);
}

void kvs_replica_stop(shard *sh)
{
    kvs_snapshot_receive_cancel(sh);
    replica_of(sh)->awaits_successor = false;
    kvs_shard_fail_proposed(sh, KV_UNKNOWN_LEADER);
    kvs_shard_reject_waiting(sh, NULL);
}

void kvs_replica_drop(shard *sh)
{
    server *s = sh->s;
    if (sh->is_leader && !sh->forwards)
        RUN_HOOK(leadership_lost, sh);
    /* Delete the group even if it is not open, because the Raft log may still contain it after a restart. */
    fc_raft_host_delete_group(raft_host(s), RAFT_NUMBER(sh));
    /* Mark the shard as failed, so that callbacks that are still pending do nothing. */
    sh->error = -ENOENT;
    sh->is_leader = false;
    replica_of(sh)->leader = 0;
    kvs_replica_stop(sh);
    if (sh->forwards)
        mode_of(sh)->replica_dropped(sh);
    else /* A client with an old list of nodes may have subscribed here again, and this node may be leaving. */
        s->pubsub->unsubscribe_shard(sh);
    unblock_all(sh);
}

/* --- snapshots ---------------------------------------------------------------------------------------------------- */

bool kvs_replica_locate_snapshot(const shard *sh, snapshot_header *header)
{
    header->raft = fc_raft_group_snapshot_meta(replica_of(sh)->group);
    header->position = header->raft.index;
    /* The index is 0 if the group has applied nothing yet, or if its state is being replaced. */
    return header->raft.index && !kvs_snapshot_is_installing(sh);
}

void kvs_replica_compact_log(shard *sh) { fc_raft_group_snapshot_saved(replica_of(sh)->group, &sh->snapshot.raft); }
