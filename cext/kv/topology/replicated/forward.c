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
    if (is_available(sh))
        return true;
    if (!forwarder_of(sh)->has_served || sh->is_cut_off || sh->error)
        return false;
    /* The node served until recently, so it stays ready for as long as a normal election may take. */
    uint64_t grace_ms = READY_ELECTIONS * (uint64_t)sh->s->settings.election_ms;
    return fc_loop_now_ms(sh->s->loop) < replica_of(sh)->available_ms + grace_ms;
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

/* Sends the session's state, which also repairs the loss of any earlier message. With `starts_round`, it also begins a
 * ReadIndex round. */
static void poll_leader(shard *sh, bool starts_round)
{
    forwarder *f = forwarder_of(sh);
    bool awaits_leader = f->sequence && (sh->proposed || forwarded_scripts(sh));
    /* After two ticks without progress, a refusal may have been lost. This flag makes the leader repeat its
     * refusals. */
    bool is_overdue = awaits_leader && fc_loop_now_ms(sh->s->loop) > sh->progress_ms + 2 * HOUSEKEEPING_MS;
    forward_message poll = {.type = FORWARD_POLL, .sequence = f->sequence, .flags = is_overdue};
    if (starts_round) {
        f->round++;
        poll.round = f->round;
    }
    send_to_leader(sh, poll);
}

/* Sends the batch's log entry to the leader, or the whole batch if the leader must run its scripts. */
static void send_entry(shard *sh, const batch *b)
{
    forward_message m = {.type = FORWARD_ENTRY,
                         .sequence = b->sequence,
                         .index = b->settings_version, /* The leader rejects permissions that are out of date. */
                         .seed = b->script_seed,
                         .flags = batch_propose_flags(b),
                         .payload = {b->entry.p, b->entry.len}};
    if (b->disk_full)
        m.flags |= FORWARD_DISK_FULL;
    fc_grow scripts = {.max = UNLIMITED_BYTES};
    if (b->needs_trial) {
        kvs_encode_scripts(&scripts, b);
        m.type = FORWARD_SCRIPTS;
        m.payload = (fc_slice){scripts.p, scripts.len};
    }
    send_to_leader(sh, m);
    free(scripts.p);
}

/* Asks the leader for the log index at which a read-only batch may run. Returns 0, or -EAGAIN if there is no usable
 * leader. */
static int start_read(shard *sh, batch *b)
{
    if (!is_available(sh))
        return -EAGAIN;
    poll_leader(sh, /* starts_round */ true);
    b->position = POSITION_UNKNOWN;
    b->sequence = forwarder_of(sh)->round; /* For a batch without an entry, this field holds its ReadIndex round. */
    return 0;
}

/* Returns whether another batch may be sent before the leader has completed the earlier ones. */
static bool has_room_in_flight(const shard *sh)
{
    const server *s = sh->s;
    uint32_t in_flight = 0;
    for (const batch *b = sh->proposed; b; b = b->next)
        in_flight++;
    /* While the disk may be full, batches are sent one at a time. The deletions in a refused batch can be retried only
     * if no later batch has been sent; see kvs_shard_commit. */
    bool expects_refusal = s->full_until_ms && fc_loop_now_ms(s->loop) < s->full_until_ms + REFUSAL_MS;
    return in_flight < (expects_refusal ? 1 : IN_FLIGHT_MAX);
}

int kvs_forward_submit(shard *sh, batch *b)
{
    /* The read queue is exempt from the limit on batches in flight. */
    if (b->state == BATCH_READS)
        return start_read(sh, b);
    if (!is_available(sh) || !has_room_in_flight(sh))
        return -EAGAIN;
    if (!b->entry.len)
        return start_read(sh, b);
    forwarder *f = forwarder_of(sh);
    f->sequence++;
    b->sequence = f->sequence;
    b->position = POSITION_UNKNOWN; /* kvs_forward_claim sets it when the entry appears in the log. */
    send_entry(sh, b);
    return 0;
}

void kvs_forward_scripts(shard *sh)
{
    if (!is_available(sh))
        return;
    batch *b = kvs_shard_close_scripts(sh);
    b->state = BATCH_FORWARDED;
    forwarder_of(sh)->sequence++;
    b->sequence = forwarder_of(sh)->sequence;
    b->script_seed = fc_hash_next(&sh->s->rng); /* It identifies the log entry that will carry the results. */
    b->is_suspect = false;                      /* The leader reports when it begins to run them. */
    send_entry(sh, b);
}

void kvs_forward_refresh_matches(shard *sh)
{
    if (!sh->is_leader)
        poll_leader(sh, /* starts_round */ true);
}

/* --- sessions ----------------------------------------------------------------------------------------------------- */

/* Abandons the current session, and asks the leader for the index at which the new one is synced. */
static void start_session(shard *sh)
{
    forwarder *f = forwarder_of(sh);
    sh->s->interpreter->cancel(sh);
    f->term = fc_raft_group_status_of(replica_of(sh)->group).raft.term;
    f->session = fc_hash_next(&sh->s->rng) | 1; /* The ID must not be 0, which means no session. */
    f->sequence = 0;
    f->round = 0;
    f->match_count = 0;
    sh->is_synced = false;
    f->sync_index = POSITION_UNKNOWN;
    for (batch *b = sh->proposed; b; b = b->next)
        if (b->refused) { /* The next leader may have space, and its log may differ. */
            b->refused = 0;
            b->position = POSITION_UNKNOWN;
        }
    if (forwarded_scripts(sh)) /* Their refusal is forgotten for the same reason. */
        sh->queued->refused = 0;
    kvs_reads_restart(sh);
    poll_leader(sh, /* starts_round */ true);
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
    /* The next leader may commit this node's proposals or replace them, so their positions are no longer known. */
    for (batch *b = sh->proposed; b; b = b->next) {
        b->position = POSITION_UNKNOWN;
        b->read_round = 0;
    }
    start_session(sh);
    kvs_shard_drop_forwarded(sh, ALL_NODES); /* The followers send their batches to the next leader. */
}

void kvs_forward_resume(shard *sh)
{
    forwarder *f = forwarder_of(sh);
    if (sh->is_cut_off)
        fc_event_log(FC_EVENT_INFO, sh->number, "this node serves clients again");
    f->has_served = true;
    sh->is_synced = true;
    sh->is_cut_off = false;
    sh->progress_ms = fc_loop_now_ms(sh->s->loop);
    replica_of(sh)->available_ms = sh->progress_ms;
    RUN_HOOK(caught_up, sh->s);
    kvs_relay_resend(sh);
    kvs_shard_requeue(sh);
    if (sh->s->users_unconfirmed) /* Requests were held until this node knew the current users. */
        kvs_clients_release_held(sh->s);
    sh->s->users_unconfirmed = false;
}

/* --- completion --------------------------------------------------------------------------------------------------- */

/* Completes the scripts that this follower has forwarded, with the leader's `results` and the writes in `entry`. Their
 * replies are sent once log index `index` is applied. */
static void accept_results(shard *sh, uint64_t index, fc_slice entry, fc_slice results)
{
    uint32_t next_item;
    batch *output = kvs_decode_results(sh->s, sh->queued, entry, results, &next_item);
    if (!output) /* There is no way to recover, because sending the scripts again could repeat their writes. */
        fc_out_of_memory(0);
    output->position = index;
    sh->queued->is_suspect = false; /* The leader has survived the scripts. */
    sh->queued->refused = 0;
    kvs_shard_add_results(sh, output, next_item);
}

/* Returns whether a log entry has the results of the scripts that this node has forwarded. */
static bool has_own_results(const shard *sh, fc_slice entry)
{
    const batch *scripts = forwarded_scripts(sh);
    return scripts && entry.n > ENTRY_HEADER_BYTES && fc_get64(entry.p + ENTRY_SEED_AT) == scripts->script_seed;
}

/* Returns the proposed batch that a log entry came from, or NULL if it is not one of this node's. An entry is
 * recognised by its length and its random seed. */
static batch *find_own_batch(const shard *sh, fc_slice entry)
{
    if (entry.n < ENTRY_HEADER_BYTES)
        return NULL;
    for (batch *b = sh->proposed; b; b = b->next)
        if (b->entry.len == entry.n && batch_seed(b) == fc_get64(entry.p + ENTRY_SEED_AT))
            return b;
    return NULL;
}

bool kvs_forward_claim(shard *sh, const fc_raft_committed_entry *e)
{
    if (has_own_results(sh, e->entry)) {
        /* The entry has the scripts' writes, then their results, and last the offset at which the results start. */
        uint32_t results_at = fc_get32(e->entry.p + e->entry.n - RESULTS_OFFSET_BYTES);
        fc_slice writes = {e->entry.p, results_at};
        fc_slice results = {e->entry.p + results_at, e->entry.n - results_at};
        accept_results(sh, e->index, writes, results);
        return true;
    }
    batch *own = find_own_batch(sh, e->entry);
    if (!own)
        return false;
    /* Release the batches that were sent before this one. The commit confirms their reads. The leader logs entries in
     * order, so one that has not appeared by now was refused, and a full disk is assumed to be the cause. */
    for (batch *b = sh->proposed; b != own; b = b->next) {
        b->position = 0; /* The batch waits for no further entry. */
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
    return status.last_log_term == forwarder_of(sh)->term && status.last_applied <= status.raft.commit_index;
}

/* Executes the batches of a follower that the applied entries have made ready, and resumes its session once it has
 * caught up with the leader. */
void kvs_forward_advance(shard *sh)
{
    forwarder *f = forwarder_of(sh);
    if (sh->is_leader || sh->error || (sh->is_synced && !has_requests(sh)))
        return;
    uint64_t applied = applied_index(sh);
    batch *scripts = forwarded_scripts(sh);
    /* A refusal is final only once the log is applied up to its index without the scripts' entry having appeared. */
    if (scripts && scripts->refused && applied >= scripts->position) {
        int error = scripts->refused;
        scripts->state = BATCH_NEW;
        scripts->refused = 0;
        /* With -EAGAIN, the leader's response was lost. The scripts wrote nothing, so they are simply sent again. */
        if (error != -EAGAIN)
            kvs_shard_on_refused(sh, error);
    }
    kvs_shard_commit(sh, applied);
    if (!sh->is_synced && applied >= f->sync_index && matches_leader(sh))
        kvs_forward_resume(sh);
}

/* Lets the read-only batches of a list run at the leader's index, if its response covers their rounds. */
static void set_read_index(batch *first, const forward_message *m)
{
    for (batch *b = first; b; b = b->next) {
        bool only_reads = !b->entry.len && b->state != BATCH_EFFECTS;
        /* Here `sequence` is the batch's round. Any later round covers it too, so the lowest reported index is kept. */
        if (only_reads && b->sequence <= m->round && m->index < b->position)
            b->position = m->index;
    }
}

static void store_match_indexes(forwarder *f, fc_slice payload)
{
    size_t count = payload.n / MATCH_INDEX_BYTES;
    f->match_count = count < FC_RAFT_MEMBERS ? (uint32_t)count : FC_RAFT_MEMBERS;
    for (uint32_t i = 0; i < f->match_count; i++)
        f->match_indexes[i] = fc_get64(payload.p + i * MATCH_INDEX_BYTES);
}

/* Takes the leader's response to a ReadIndex round. It tells a synced session when its reads may run, and a new session
 * which index it must apply to become synced. */
static void on_read_index(shard *sh, const forward_message *m)
{
    forwarder *f = forwarder_of(sh);
    store_match_indexes(f, m->payload);
    if (sh->is_synced) {
        set_read_index(sh->proposed, m);
        set_read_index(sh->reads.first, m);
    } else if (m->index < f->sync_index) { /* Each response is sufficient, so the lowest index is kept. */
        f->sync_index = m->index;
    }
}

/* Records a FORWARD_REFUSED response in a batch that it covers. An entry that appears in the log by m->index was
 * accepted after all; see kvs_forward_claim. */
static void mark_refused(batch *b, const forward_message *m)
{
    if (b->sequence > m->sequence || b->refused)
        return;
    /* `flags` is the leader's error number, or EAGAIN if it only repeats that the entry has left its queue. Scripts may
     * then just have written nothing, so they are sent again. For other entries, a full disk is assumed. */
    bool is_cause_unknown = m->flags == EAGAIN;
    if (is_cause_unknown && b->needs_trial)
        b->refused = -EAGAIN;
    else if (is_cause_unknown || m->flags == ENOSPC)
        b->refused = -ENOSPC;
    else
        b->refused = -ENOMEM;
    b->position = m->index;
}

/* Handles a message of the leader for the current session, and then runs the batches that it has made ready. */
static void on_response(shard *sh, const forward_message *m)
{
    /* Until the session is synced, the proposed batches have the numbers of an earlier session. */
    batch *proposed = sh->is_synced ? sh->proposed : NULL;
    batch *scripts = sh->is_synced ? forwarded_scripts(sh) : NULL;
    switch (m->type) {
    case FORWARD_READ_INDEX:
        on_read_index(sh, m);
        break;
    case FORWARD_RESEND:
        for (const batch *b = proposed; b; b = b->next)
            if (b->entry.len && b->sequence > m->sequence)
                send_entry(sh, b);
        if (scripts && scripts->sequence > m->sequence)
            send_entry(sh, scripts);
        break;
    case FORWARD_REFUSED:
        for (batch *b = proposed; b; b = b->next)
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
    script_state state = SCRIPT_IDLE;
    if (s->scripting)
        state = s->interpreter->busy_error(s) ? SCRIPT_BUSY : SCRIPT_RUNNING;
    /* A running script is announced on every call, but the idle state only once after a script. */
    if (state != SCRIPT_IDLE || f->announced_script)
        kvs_forward_send(s, ALL_NODES, &(forward_message){.type = FORWARD_SCRIPT_STATE, .flags = state});
    f->announced_script = state != SCRIPT_IDLE;
}

static void set_remote_script(shard *sh, script_state state)
{
    forwarder_of(sh)->script_seen_ms = fc_loop_now_ms(sh->s->loop);
    sh->s->remote_script = state;
    kvs_clients_release_all_held(sh->s);
}

void kvs_forward_kill_script(server *s) { send_to_leader(data_shard(s), (forward_message){.type = FORWARD_KILL}); }

/* Decodes a PEER_FORWARD message, and handles it as the leader (requests) or as a follower (responses). */
void kvs_forward_receive(server *s, uint64_t from, fc_slice encoded)
{
    shard *sh = data_shard(s);
    forward_message m = {0};
    uint64_t *fields[] = FIELDS(m);
    m.payload = kvs_peers_read_fields(encoded, fields, FC_ARRAY_LEN(fields));
    if (!m.payload.p || !sh || !sh->forwards || !replica_of(sh)->group || sh->error)
        return;
    follow_term(sh);
    bool is_session_request = m.type == FORWARD_ENTRY || m.type == FORWARD_SCRIPTS || m.type == FORWARD_POLL;
    if (is_session_request) {
        kvs_forward_serve(sh, from, &m);
    } else if (m.type == FORWARD_SCRIPT_STATE) {
        if (from == replica_of(sh)->leader && m.flags <= SCRIPT_BUSY)
            set_remote_script(sh, (script_state)m.flags);
    } else if (m.type == FORWARD_TRIAL) {
        if (forwarded_scripts(sh) && sh->queued->script_seed == m.seed)
            sh->queued->is_suspect = m.flags; /* The leader has begun (1) or ended (0) the trial of these scripts. */
    } else if (m.type == FORWARD_KILL) {
        s->interpreter->stop(s);
    } else if (m.session == forwarder_of(sh)->session) {
        on_response(sh, &m);
    }
}

/* --- time limits -------------------------------------------------------------------------------------------------- */

void kvs_forward_close_listeners(server *s, bool also_blocked)
{
    /* Forget the positions of the relayed messages, because later subscribers have missed nothing. */
    for (uint32_t i = 0; i < PEERS_MAX; i++)
        cluster_of(s)->peers[i].relayed.epoch = 0;
    for (client *c = s->connections.first, *next; c; c = next) {
        next = c->next;
        if (subscription_count(c) || c->is_tracking || (also_blocked && c->blocked))
            kvs_client_close(c);
    }
}

void kvs_forward_on_snapshot(shard *sh)
{
    /* Subscribers have missed the messages of the skipped entries. Blocked clients are retried below instead. */
    kvs_forward_close_listeners(sh->s, /* also_blocked */ false);
    const batch *pending_write = sh->proposed;
    while (pending_write && !pending_write->entry.len)
        pending_write = pending_write->next;
    if (pending_write || forwarded_scripts(sh)) { /* The snapshot does not tell whether it includes the write. */
        kvs_shard_fail_proposed(sh, KV_UNKNOWN_LEADER);
        start_session(sh);
    }
    sh->s->blocking->retry_all(sh->s);
    kvs_forward_advance(sh);
}

/* Stops holding requests for a leader, and fails those whose outcome is unknown. */
static void give_up(shard *sh)
{
    fc_event_log(FC_EVENT_WARNING, sh->number,
                 "this node has no working leader, so it refuses commands until it reaches a majority of the nodes");
    sh->is_cut_off = true;
    kvs_forward_close_listeners(sh->s, /* also_blocked */ true);
    kvs_shard_fail_proposed(sh, KV_UNKNOWN_LEADER);
    start_session(sh);
}

/* Forgets the leader's script if there is no leader, or if it has stopped reporting the script. */
static void expire_remote_script(shard *sh, uint64_t now_ms)
{
    const server *s = sh->s;
    uint64_t expires_ms = forwarder_of(sh)->script_seen_ms + s->settings.election_ms + HOUSEKEEPING_MS;
    if (s->remote_script && (now_ms > expires_ms || !has_remote_leader(sh)))
        set_remote_script(sh, SCRIPT_IDLE);
}

/* Restarts the time limits of has_waited_too_long that do not apply at the moment. */
static void renew_time_limits(shard *sh, uint64_t now_ms)
{
    const server *s = sh->s;
    replica *r = replica_of(sh);
    bool awaits_leader = has_requests(sh) && !sh->is_leader && is_available(sh);
    if (!awaits_leader || s->scripting || s->remote_script)
        sh->progress_ms = now_ms;
    if (is_available(sh))
        r->available_ms = now_ms;
    /* Time that any node spends in a slow command does not count, because clients also wait for those on Redis. */
    bool was_recently_busy =
        r->leader && fc_raft_host_stats_of(raft_host(s)).busy_ms + s->settings.election_ms > now_ms;
    if (was_recently_busy) {
        sh->progress_ms = now_ms;
        r->available_ms = now_ms;
    }
}

/* Returns whether this node has had no leader for too long, or one that completes no request. */
static bool has_waited_too_long(const shard *sh, uint64_t now_ms)
{
    const fc_kv_settings *settings = &sh->s->settings;
    uint64_t election_ms = settings->election_ms;
    uint64_t hold_ms = settings->failover_ms ? settings->failover_ms : HOLD_ELECTIONS * election_ms;
    bool lacks_leader = now_ms > replica_of(sh)->available_ms + hold_ms;
    bool is_stalled = now_ms > sh->progress_ms + STALL_ELECTIONS * election_ms;
    return lacks_leader || is_stalled;
}

/* Does the periodic work of forwarding: it notices a new term, gives up on a leader that is missing or stalled, and
 * polls the leader, which repairs lost messages. */
void kvs_forward_tick(server *s)
{
    shard *sh = data_shard(s);
    if (!sh || !replica_of(sh)->group) {
        kvs_forward_close_listeners(s, /* also_blocked */ true);
        return;
    }
    uint64_t now_ms = fc_loop_now_ms(s->loop);
    follow_term(sh);
    kvs_relay_tick(sh);
    kvs_forward_announce_script(sh);
    expire_remote_script(sh, now_ms);
    kvs_forward_advance(sh);
    renew_time_limits(sh, now_ms);
    if (!sh->is_cut_off && has_waited_too_long(sh, now_ms))
        give_up(sh);
    if (sh->is_cut_off) { /* Weak read levels still let clients block, or queue scripts, which need the leader. */
        kvs_forward_close_listeners(s, /* also_blocked */ true);
        kvs_shard_reject_waiting(sh, /* reason */ NULL);
    }
    bool needs_leader = !sh->is_synced || has_requests(sh) || s->connections.held_first;
    if (!sh->is_leader && needs_leader)
        poll_leader(sh, /* starts_round */ true);
}

feature kvs_forwarder_feature = {
    .shard_bytes = sizeof(forwarder),
};
