/* Replicated mode (forward.h): a follower's session with the leader, and the fate of requests during a failover. */
#include <errno.h>
#include <stdlib.h>

#include "fc/base/event.h"
#include "forward.h"
#include "kv/core/commit.h"
#include "kv/core/propose.h"
#include "kv/core/read_queue.h"
#include "kv/core/refusal.h"
#include "kv/core/server.h"
#include "relay.h"

#define HOLD_ELECTIONS 6u   /* The default of settings.failover_ms, in election timeouts. */
#define STALL_ELECTIONS 40u /* Election timeouts after which a leader that completes no request is given up. */
/* Election timeouts for which a node without a leader stays ready. Otherwise a load balancer would drop all nodes, and
 * their connections, during every election. */
#define READY_ELECTIONS 3u
#define IN_FLIGHT_MAX 64u /* Batches that may await the leader. Further commands accumulate in the open batch. */
#define REFUSAL_MS 5000u  /* After the disk was last assumed to be full, another refusal is likely for this long. */
#define FIELDS(m) {&(m).type, &(m).term, &(m).session, &(m).sequence, &(m).round, &(m).index, &(m).seed, &(m).flags}

static uint64_t applied_index(const shard *sh) { return fc_raft_group_status_of(replica_of(sh)->group).last_applied; }
static bool has_remote_leader(const shard *sh)
{
    return replica_of(sh)->leader && replica_of(sh)->leader != sh->s->settings.id;
}

static bool has_requests(const shard *sh) { return shard_is_busy(sh) || sh->reads.first; }

static bool is_available(const shard *sh)
{
    return sh->is_leader || (sh->is_synced && has_remote_leader(sh) && !sh->error);
}

bool kvs_forward_is_ready(const shard *sh)
{
    const forwarder *f = forwarder_of(sh);
    uint64_t until_ms = replica_of(sh)->available_ms + READY_ELECTIONS * (uint64_t)sh->s->settings.election_ms;
    return is_available(sh) ||
           (f->has_served && !sh->is_cut_off && !sh->error && fc_loop_now_ms(sh->s->loop) < until_ms);
}

/* --- requests to the leader --------------------------------------------------------------------------------------- */

void kvs_forward_send(server *s, uint64_t to, const forward_message *m)
{
    forward_message copy = *m;
    uint64_t *fields[] = FIELDS(copy);
    kvs_peers_send_fields(s, PEER_FORWARD, to, fields, FC_ARRAY_LEN(fields), m->payload);
}

static void send_to_leader(shard *sh, forward_message m)
{
    m.term = forwarder_of(sh)->term;
    m.session = forwarder_of(sh)->session;
    if (has_remote_leader(sh))
        kvs_forward_send(sh->s, replica_of(sh)->leader, &m);
}

/* Sends the session's state, which also repairs the loss of any earlier message. `read` starts a ReadIndex round.
 * The flag tells the leader that no request has completed for a while. */
static void poll_leader(shard *sh, bool read)
{
    forwarder *f = forwarder_of(sh);
    bool overdue = f->sequence && (sh->proposed || forwarded_scripts(sh)) &&
                   fc_loop_now_ms(sh->s->loop) > sh->progress_ms + 2 * HOUSEKEEPING_MS;
    f->round += read;
    send_to_leader(sh,
                   (forward_message){
                       .type = FORWARD_POLL, .sequence = f->sequence, .round = read ? f->round : 0, .flags = overdue});
}

static void send_entry(shard *sh, const batch *b)
{
    fc_grow scripts = {.max = SIZE_MAX / 2};
    if (b->needs_trial)
        kvs_encode_scripts(&scripts, b);
    const fc_grow *payload = b->needs_trial ? &scripts : &b->entry;
    send_to_leader(sh, (forward_message){.type = b->needs_trial ? FORWARD_SCRIPTS : FORWARD_ENTRY,
                                         .sequence = b->sequence,
                                         .index = b->settings_version,
                                         .seed = b->script_seed,
                                         .flags = batch_propose_flags(b) | (b->disk_full ? FORWARD_DISK_FULL : 0),
                                         .payload = {payload->p, payload->len}});
    free(scripts.p);
}

static int start_read(shard *sh, batch *b)
{
    if (!is_available(sh))
        return -EAGAIN;
    poll_leader(sh, true);
    b->position = POSITION_UNKNOWN;
    b->sequence = forwarder_of(sh)->round;
    return 0;
}

int kvs_forward_submit(shard *sh, batch *b)
{
    forwarder *f = forwarder_of(sh);
    uint32_t in_flight = 0;
    if (b->state == BATCH_READS)
        return start_read(sh, b);
    for (const batch *other = sh->proposed; other; other = other->next)
        in_flight++;
    /* The deletions of a refused batch are retried only if no later batch has been sent; see kvs_shard_commit. */
    bool expects_refusal = sh->s->full_until_ms && fc_loop_now_ms(sh->s->loop) < sh->s->full_until_ms + REFUSAL_MS;
    if (!is_available(sh) || in_flight >= (expects_refusal ? 1 : IN_FLIGHT_MAX))
        return -EAGAIN;
    if (!b->entry.len)
        return start_read(sh, b);
    b->position = POSITION_UNKNOWN;
    b->sequence = ++f->sequence;
    send_entry(sh, b);
    return 0;
}

void kvs_forward_scripts(shard *sh)
{
    if (!is_available(sh))
        return;
    batch *b = kvs_shard_close_scripts(sh);
    b->state = BATCH_FORWARDED;
    b->sequence = ++forwarder_of(sh)->sequence;
    b->script_seed = fc_hash_next(&sh->s->rng);
    b->is_suspect = false;
    send_entry(sh, b);
}

void kvs_forward_refresh_matches(shard *sh)
{
    if (!sh->is_leader)
        poll_leader(sh, true);
}

/* --- sessions ----------------------------------------------------------------------------------------------------- */

static void start_session(shard *sh)
{
    forwarder *f = forwarder_of(sh);
    sh->s->interpreter->cancel(sh);
    f->term = fc_raft_group_status_of(replica_of(sh)->group).raft.term;
    f->session = fc_hash_next(&sh->s->rng) | 1;
    f->sequence = f->round = f->match_count = 0;
    sh->is_synced = false;
    f->sync_index = POSITION_UNKNOWN;
    for (batch *b = sh->proposed; b; b = b->next)
        if (b->refused) { /* The next leader may have space, and its log may differ. */
            b->refused = 0;
            b->position = POSITION_UNKNOWN;
        }
    if (forwarded_scripts(sh))
        sh->queued->refused = 0;
    kvs_reads_restart(sh);
    poll_leader(sh, true);
}

/* Starts a new session if the term has changed. Raft does not report a term in which the same node is re-elected. */
static void follow_term(shard *sh)
{
    if (!sh->is_leader && fc_raft_group_status_of(replica_of(sh)->group).raft.term != forwarder_of(sh)->term)
        start_session(sh);
}

void kvs_forward_on_leader_changed(shard *sh, bool was_leader)
{
    if (!was_leader) {
        /* Even if the same leader returns, clients may have left meanwhile. A new session discards their requests. */
        if (replica_of(sh)->leader)
            start_session(sh);
        else
            follow_term(sh);
        return;
    }
    sh->s->blocking->dismiss_consumers(sh);
    /* The next leader may commit this node's proposals, or other entries at their indexes. */
    for (batch *b = sh->proposed; b; b = b->next) {
        b->position = POSITION_UNKNOWN;
        b->read_round = 0;
    }
    start_session(sh);
    kvs_shard_drop_forwarded(sh, 0);
}

void kvs_forward_resume(shard *sh)
{
    forwarder *f = forwarder_of(sh);
    if (sh->is_cut_off)
        fc_event_log(FC_EVENT_INFO, sh->number, "this node serves clients again");
    sh->is_synced = f->has_served = true;
    sh->is_cut_off = false;
    replica_of(sh)->available_ms = sh->progress_ms = fc_loop_now_ms(sh->s->loop);
    RUN_HOOK(caught_up, sh->s);
    kvs_relay_resend(sh);
    kvs_shard_requeue(sh);
    if (sh->s->users_unconfirmed)
        kvs_clients_release_held(sh->s);
    sh->s->users_unconfirmed = false;
}

/* --- completion --------------------------------------------------------------------------------------------------- */

/* Completes the forwarded scripts at log index `index`. */
static void accept_results(shard *sh, uint64_t index, fc_slice entry, fc_slice results)
{
    uint32_t next_item;
    batch *output = kvs_decode_results(sh->s, sh->queued, entry, results, &next_item);
    if (!output) /* Sending the scripts again could repeat their writes. */
        fc_out_of_memory(0);
    output->position = index;
    sh->queued->is_suspect = false;
    sh->queued->refused = 0;
    kvs_shard_add_results(sh, output, next_item);
}

bool kvs_forward_claim(shard *sh, const fc_raft_committed_entry *e)
{
    if (forwarded_scripts(sh) && e->entry.n > ENTRY_HEADER_BYTES &&
        fc_get64(e->entry.p + 8) == sh->queued->script_seed) {
        uint32_t n = fc_get32(e->entry.p + e->entry.n - 4);
        accept_results(sh, e->index, (fc_slice){e->entry.p, n}, (fc_slice){e->entry.p + n, e->entry.n - n});
        return true;
    }
    batch *own = e->entry.n >= ENTRY_HEADER_BYTES ? sh->proposed : NULL;
    while (own && (own->entry.len != e->entry.n || batch_seed(own) != fc_get64(e->entry.p + 8)))
        own = own->next;
    if (!own)
        return false;
    /* The commit confirms the reads that preceded the entry. An earlier entry that has not appeared was refused. */
    for (batch *b = sh->proposed; b != own; b = b->next) {
        b->position = 0;
        if (b->entry.len && !b->refused)
            b->refused = -ENOSPC;
    }
    own->refused = 0;
    own->position = e->index;
    fc_put64(own->entry.p, fc_get64(e->entry.p)); /* The leader assigned the timestamp. */
    return true;
}

/* Returns whether every entry that this node has applied is in the leader's log. That need not be so after a majority
 * has lost unsynced entries in a power failure, and the applied index then says nothing about the keyspace. */
static bool matches_leader(const shard *sh)
{
    fc_raft_group_status status = fc_raft_group_status_of(replica_of(sh)->group);
    return status.raft.last_log_term == forwarder_of(sh)->term && status.last_applied <= status.raft.commit_index;
}

void kvs_forward_advance(shard *sh)
{
    forwarder *f = forwarder_of(sh);
    if (sh->is_leader || sh->error || (sh->is_synced && !has_requests(sh)))
        return;
    uint64_t applied = applied_index(sh);
    batch *scripts = forwarded_scripts(sh);
    if (scripts && scripts->refused && applied >= scripts->position) {
        int error = scripts->refused;
        scripts->state = BATCH_NEW;
        scripts->refused = 0;
        if (error != -EAGAIN) /* Otherwise the leader's response was lost, and the scripts wrote nothing. */
            kvs_shard_on_refused(sh, error);
    }
    kvs_shard_commit(sh, applied);
    if (!sh->is_synced && applied >= f->sync_index && matches_leader(sh))
        kvs_forward_resume(sh);
}

static void set_read_index(batch *first, const forward_message *m)
{
    for (batch *b = first; b; b = b->next)
        if (!b->entry.len && b->state != BATCH_EFFECTS && b->sequence <= m->round && m->index < b->position)
            b->position = m->index;
}

static void on_read_index(shard *sh, const forward_message *m)
{
    forwarder *f = forwarder_of(sh);
    f->match_count = 0;
    for (size_t at = 0; at + 8 <= m->payload.n && f->match_count < FC_RAFT_MEMBERS; at += 8)
        f->match_indexes[f->match_count++] = fc_get64(m->payload.p + at);
    if (!sh->is_synced && m->index < f->sync_index)
        f->sync_index = m->index;
    if (sh->is_synced) {
        set_read_index(sh->proposed, m);
        set_read_index(sh->reads.first, m);
    }
}

/* An entry that appears in the log by m->index was accepted after all; see kvs_forward_claim. */
static void mark_refused(batch *b, const forward_message *m)
{
    if (b->sequence > m->sequence || b->refused)
        return;
    b->refused = m->flags == EAGAIN && b->needs_trial       ? -EAGAIN
                 : m->flags == EAGAIN || m->flags == ENOSPC ? -ENOSPC
                                                            : -ENOMEM;
    b->position = m->index;
}

static void on_response(shard *sh, const forward_message *m)
{
    /* Until the session is synced, the proposed batches have the numbers of an earlier session. */
    batch *first = sh->is_synced ? sh->proposed : NULL, *scripts = sh->is_synced ? forwarded_scripts(sh) : NULL;
    switch (m->type) {
    case FORWARD_READ_INDEX:
        on_read_index(sh, m);
        break;
    case FORWARD_RESEND:
        for (const batch *b = first; b; b = b->next)
            if (b->entry.len && b->sequence > m->sequence)
                send_entry(sh, b);
        if (scripts && scripts->sequence > m->sequence)
            send_entry(sh, scripts);
        break;
    case FORWARD_REFUSED:
        for (batch *b = first; b; b = b->next)
            if (b->entry.len)
                mark_refused(b, m);
        if (scripts)
            mark_refused(scripts, m);
        break;
    case FORWARD_RESULTS:
        if (scripts && scripts->sequence == m->sequence)
            accept_results(sh, m->index, (fc_slice){"", 0}, m->payload);
        break;
    case FORWARD_OUTDATED:
        start_session(sh); /* The new session catches up before it submits the batches again. */
        break;
    default:
        break;
    }
    kvs_forward_advance(sh);
}

/* --- the leader's scripts ----------------------------------------------------------------------------------------- */

void kvs_forward_announce_script(shard *sh)
{
    server *s = sh->s;
    forwarder *f = forwarder_of(sh);
    script_state state = !s->scripting ? SCRIPT_IDLE : s->interpreter->busy_error(s) ? SCRIPT_BUSY : SCRIPT_RUNNING;
    if (state != SCRIPT_IDLE || f->announced_script)
        kvs_forward_send(s, 0, &(forward_message){.type = FORWARD_SCRIPT_STATE, .flags = state});
    f->announced_script = state != SCRIPT_IDLE;
}

static void set_remote_script(shard *sh, script_state state)
{
    forwarder_of(sh)->script_seen_ms = fc_loop_now_ms(sh->s->loop);
    sh->s->remote_script = state;
    kvs_clients_release_all_held(sh->s);
}

void kvs_forward_kill_script(server *s) { send_to_leader(data_shard(s), (forward_message){.type = FORWARD_KILL}); }

void kvs_forward_receive(server *s, uint64_t from, fc_slice text)
{
    shard *sh = data_shard(s);
    forward_message m = {0};
    uint64_t *fields[] = FIELDS(m);
    m.payload = kvs_peers_read_fields(text, fields, FC_ARRAY_LEN(fields));
    if (!m.payload.p || !sh || !sh->forwards || !replica_of(sh)->group || sh->error)
        return;
    follow_term(sh);
    if (m.type <= FORWARD_POLL) {
        kvs_forward_serve(sh, from, &m);
    } else if (m.type == FORWARD_SCRIPT_STATE) {
        if (from == replica_of(sh)->leader && m.flags <= SCRIPT_BUSY)
            set_remote_script(sh, (script_state)m.flags);
    } else if (m.type == FORWARD_TRIAL) {
        if (forwarded_scripts(sh) && sh->queued->script_seed == m.seed)
            sh->queued->is_suspect = m.flags;
    } else if (m.type == FORWARD_KILL) {
        s->interpreter->stop(s);
    } else if (m.session == forwarder_of(sh)->session) {
        on_response(sh, &m);
    }
}

/* --- time limits -------------------------------------------------------------------------------------------------- */

void kvs_forward_close_listeners(server *s, bool blocked)
{
    for (peer_info *peer = cluster_of(s)->peers; peer < cluster_of(s)->peers + PEERS_MAX;
         peer++) /* Later subscribers have missed nothing. */
        peer->relayed.epoch = 0;
    for (client *c = s->connections.first, *next; c; c = next) {
        next = c->next;
        if (subscription_count(c) || c->is_tracking || (blocked && c->blocked))
            kvs_client_close(c);
    }
}

void kvs_forward_on_snapshot(shard *sh)
{
    kvs_forward_close_listeners(sh->s, false);
    const batch *write = sh->proposed;
    while (write && !write->entry.len)
        write = write->next;
    if (write || forwarded_scripts(sh)) { /* The snapshot does not tell whether it includes the write. */
        kvs_shard_fail_proposed(sh, KV_UNKNOWN_LEADER);
        start_session(sh);
    }
    sh->s->blocking->retry_all(sh->s);
    kvs_forward_advance(sh);
}

static void give_up(shard *sh)
{
    fc_event_log(FC_EVENT_WARNING, sh->number,
                 "this node has no working leader, so it refuses commands until it reaches a majority of the nodes");
    sh->is_cut_off = true;
    kvs_forward_close_listeners(sh->s, true);
    kvs_shard_fail_proposed(sh, KV_UNKNOWN_LEADER);
    start_session(sh);
}

void kvs_forward_tick(server *s)
{
    shard *sh = data_shard(s);
    if (!sh || !replica_of(sh)->group) {
        kvs_forward_close_listeners(s, true);
        return;
    }
    forwarder *f = forwarder_of(sh);
    uint64_t now_ms = fc_loop_now_ms(s->loop), election_ms = s->settings.election_ms;
    uint64_t hold_ms = s->settings.failover_ms ? s->settings.failover_ms : HOLD_ELECTIONS * election_ms;
    follow_term(sh);
    kvs_relay_tick(sh);
    kvs_forward_announce_script(sh);
    if (s->remote_script && (now_ms > f->script_seen_ms + election_ms + HOUSEKEEPING_MS || !has_remote_leader(sh)))
        set_remote_script(sh, SCRIPT_IDLE);
    kvs_forward_advance(sh);
    if (!has_requests(sh) || s->scripting || s->remote_script || sh->is_leader || !is_available(sh))
        sh->progress_ms = now_ms;
    if (is_available(sh))
        replica_of(sh)->available_ms = now_ms;
    /* Time that any node spends in a slow command does not count, because clients wait for those as they do on Redis.
     */
    if (replica_of(sh)->leader && fc_raft_host_stats_of(raft_host(s)).busy_ms + election_ms > now_ms)
        replica_of(sh)->available_ms = sh->progress_ms = now_ms;
    if (!sh->is_cut_off &&
        (now_ms > replica_of(sh)->available_ms + hold_ms || now_ms > sh->progress_ms + STALL_ELECTIONS * election_ms))
        give_up(sh);
    if (sh->is_cut_off) { /* Weak read levels still let clients block, or queue scripts, which need the leader. */
        kvs_forward_close_listeners(s, true);
        kvs_shard_reject_waiting(sh, NULL);
    }
    if (!sh->is_leader && (!sh->is_synced || has_requests(sh) || s->connections.held_first))
        poll_leader(sh, true);
}

feature kvs_forwarder_feature = {
    .shard_bytes = sizeof(forwarder),
};
