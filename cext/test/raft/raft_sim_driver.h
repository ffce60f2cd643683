/* Drives each simulated Raft member (apply, save, send) and checks the results that clients observe. */
#pragma once

#include "raft_sim_disk.h"

static uint64_t clock_of(const simulation *w, uint32_t id)
{
    return w->now * w->nodes[id].clock_rate / 1000 + id * 100000;
}

static uint64_t sum_after(uint64_t sum, uint64_t index, uint64_t text)
{
    return fc_hash_mix(sum * 31 + index + text * 7919);
}

static uint64_t text_of(const fc_raft_entry *e)
{
    uint64_t text = e->kind + 1000 * e->term;
    if (e->kind == FC_RAFT_DATA || e->kind == FC_RAFT_DATA_UNSYNCED)
        memcpy(&text, e->p, sizeof text);
    return text;
}

static void note_applied(simulation *w, uint32_t id, uint64_t index, uint64_t text, uint64_t sum)
{
    if (index > w->applied_last) {
        w->applied_text[index] = text;
        w->applied_sum[index] = sum;
        w->applied_last = index;
    } else if (w->applied_sum[index] != sum && w->loses_power == LOSS_MAJORITY &&
               (index > w->synced_acked_index || fc_raft_status_of(w->nodes[id].r).role != FC_RAFT_LEADER)) {
        if (index <= w->synced_acked_index) /* The node has not yet learned that a quorum lost this entry. */
            return;
        w->applied_text[index] = text;
        w->applied_sum[index] = sum;
        w->applied_last = index;
    } else if (w->applied_sum[index] != sum) {
        report_violation(w, "node %u applied a different entry at index %lu", id, (unsigned long)index);
    }
}

static void apply(simulation *w, uint32_t id)
{
    node *n = &w->nodes[id];
    uint64_t commit = fc_raft_status_of(n->r).commit_index;
    while (n->applied_state.index < commit && !w->violation[0]) {
        fc_raft_entry e = fc_raft_entry_at(n->r, n->applied_state.index + 1);
        uint64_t text = text_of(&e);
        n->applied_state.sum = sum_after(n->applied_state.sum, ++n->applied_state.index, text);
        note_applied(w, id, n->applied_state.index, text, n->applied_state.sum);
    }
}

/* Record that a client has observed `index`. Later reads must not return older state. */
static void record_acked(simulation *w, uint64_t index)
{
    if (index <= w->acked_index)
        return;
    w->acked_index = index;
    for (uint32_t id = 1; id <= NODES; id++) {
        const node *n = &w->nodes[id];
        if (n->r && n->paused_until <= w->now && fc_raft_has_lease(n->r, clock_of(w, id)) &&
            fc_raft_status_of(n->r).commit_index < index)
            report_violation(w, "node %u holds a lease but has not committed acknowledged index %lu", id,
                             (unsigned long)index);
    }
}

/* Complete the node's finished client operations and check them for linearizability. */
static void complete_ops(simulation *w, uint32_t id)
{
    node *n = &w->nodes[id];
    fc_raft_status s = fc_raft_status_of(n->r);
    for (uint32_t i = 0; i < OPS; i++) {
        op *o = &w->ops[i];
        if (!o->id || o->node != id || o->incarnation != n->incarnation)
            continue;
        uint64_t seen;
        if (o->reads) {
            int rc = fc_raft_read_ready(n->r, &o->request);
            if (rc < 0)
                o->id = 0;
            if (rc <= 0 || n->applied_state.index < o->request.index)
                continue;
            seen = n->applied_state.index;
            w->read++;
        } else {
            if (s.term != o->term || s.role != FC_RAFT_LEADER) {
                o->id = 0; /* Leadership was lost, so the write's outcome is unknown. */
                continue;
            }
            if (n->applied_state.index < o->index)
                continue;
            if (!o->unsynced && o->index > w->synced_acked_index)
                w->synced_acked_index = o->index;
            if (w->applied_text[o->index] != o->id)
                report_violation(w, "node %u acknowledged a write at index %lu that was not applied", id,
                                 (unsigned long)o->index);
            seen = o->index;
            w->written++;
        }
        if (w->loses_power == LOSS_MAJORITY) {
            o->id = 0;
            continue;
        }
        if (seen < o->acked_index || (!o->reads && seen == o->acked_index))
            report_violation(w, "a %s on node %u began after index %lu was acknowledged, but saw index %lu",
                             o->reads ? "read" : "write", id, (unsigned long)o->acked_index, (unsigned long)seen);
        record_acked(w, seen);
        o->id = 0;
    }
}

static void send_snapshot(simulation *w, uint32_t id, uint32_t to)
{
    node *n = &w->nodes[id];
    fc_raft_status s = fc_raft_status_of(n->r);
    event e = {.at = w->now + 5 + pick(w, 50),
               .kind = SNAPSHOT,
               .node = to,
               .from = id,
               .from_incarnation = n->incarnation,
               .number = s.term};
    e.snapshot.applied_state = n->applied_state;
    fc_raft_snapshot_meta_at(n->r, n->applied_state.index, &e.snapshot.term, &e.snapshot.members);
    if (w->cut[id][to] || happens(w, w->drop_rate)) {
        e = (event){.at = w->now + 300, .kind = SNAPSHOT_DONE, .node = id, .incarnation = n->incarnation, .from = to};
        schedule(w, e);
        return;
    }
    schedule(w, e);
    if (happens(w, w->duplicate_rate)) { /* Deliver a delayed duplicate. */
        e.at += pick(w, 3000);
        schedule(w, e);
    }
}

static void send_all(simulation *w, uint32_t id)
{
    node *n = &w->nodes[id];
    const fc_raft_message *m;
    while ((m = fc_raft_outgoing(n->r))) {
        uint32_t to = (uint32_t)m->to;
        for (uint32_t i = 0; i < OPS && m->kind == FC_RAFT_TIMEOUT_NOW; i++)
            if (w->ops[i].id && !w->ops[i].reads && w->ops[i].node == id)
                report_violation(w, "node %u sent TimeoutNow while a write was pending", id);
        if (m->kind == FC_RAFT_INSTALL_SNAPSHOT) {
            send_snapshot(w, id, to);
            continue;
        }
        fc_grow bytes;
        fc_grow_init(&bytes, SIZE_MAX);
        fc_raft_message_write(n->r, m, &bytes);
        unsigned times = w->cut[id][to] || happens(w, w->drop_rate) ? 0 : happens(w, w->duplicate_rate) ? 2 : 1;
        for (unsigned i = 0; i < times; i++) {
            char *p = malloc(bytes.len);
            memcpy(p, bytes.p, bytes.len);
            uint64_t delay = 1 + pick(w, w->delay_ms) + (happens(w, 20) ? pick(w, w->delay_ms * 20) : 0);
            schedule(w, (event){.at = w->now + delay, .kind = MESSAGE, .node = to, .from = id, .p = p, .n = bytes.len});
        }
        free(bytes.p);
    }
}

static void check_single_leader(simulation *w, uint32_t id)
{
    fc_raft_status s = fc_raft_status_of(w->nodes[id].r);
    if (s.role != FC_RAFT_LEADER || s.term >= TERM_MAX)
        return;
    if (w->leader_of[s.term] && w->leader_of[s.term] != id)
        report_violation(w, "nodes %u and %u are both leader in term %lu", w->leader_of[s.term], id,
                         (unsigned long)s.term);
    if (!w->leader_of[s.term] && w->kills_leaders && !w->healed)
        schedule(
            w, (event){.at = w->now + pick(w, 30), .kind = KILL, .node = id, .incarnation = w->nodes[id].incarnation});
    w->leader_of[s.term] = id;
}

/* A leader must not take a member for ready that has reported nothing but its replay, or that is far behind. It must
 * prefer a ready successor. */
static void check_successor(simulation *w, uint32_t id)
{
    const fc_raft *r = w->nodes[id].r;
    const fc_raft_members *members = fc_raft_members_of(r);
    fc_raft_peer best;
    if (!fc_raft_peer_of(r, fc_raft_best_successor(r), &best))
        return;
    for (uint32_t i = 0; i < members->len; i++) {
        fc_raft_peer peer;
        uint32_t other = (uint32_t)members->all[i].id;
        if (other == id || !fc_raft_peer_of(r, other, &peer) || !peer.is_ready)
            continue;
        if (!w->nodes[other].has_replayed || peer.needs_snapshot)
            report_violation(w, "node %u takes node %u for ready, which has not applied its log", id, other);
        bool has_just_responded = peer.since_contact_ms <= TICK_MS;
        if ((members->all[i].role & FC_RAFT_VOTER) && has_just_responded && !best.is_ready)
            report_violation(w, "node %u prefers a successor that is not ready to node %u", id, other);
    }
}

/* Do the work of a Raft caller at the end of an event loop iteration. */
static void drive_node(simulation *w, uint32_t id)
{
    node *n = &w->nodes[id];
    bool is_replaying = w->now < n->replays_until;
    n->has_replayed |= !is_replaying;
    fc_raft_set_handicaps(n->r, is_replaying ? FC_RAFT_APPLYING : 0);
    fc_raft_flush(n->r);
    check_single_leader(w, id);
    check_successor(w, id);
    apply(w, id);
    complete_ops(w, id);
    fc_raft_status s = fc_raft_status_of(n->r);
    uint64_t safe = n->applied_state.index < s.durable_index ? n->applied_state.index : s.durable_index;
    if (safe == n->applied_state.index && safe > s.snapshot_index + 60 && happens(w, 100)) {
        n->new_snapshot.applied_state = n->applied_state;
        fc_raft_snapshot_meta_at(n->r, safe, &n->new_snapshot.term, &n->new_snapshot.members);
        n->has_new_snapshot = true;
        send_all(w, id); /* Send first: queued messages refer to entries that compaction frees. */
        fc_raft_compact(n->r, safe);
    }
    save_all(w, id);
    send_all(w, id);
}

static void start(simulation *w, uint32_t id)
{
    node *n = &w->nodes[id];
    disk *d = n->disk;
    fc_raft_options o = {.id = id,
                         .heartbeat_ms = 50,
                         .election_ms = w->election_ms,
                         .lease = true,
                         .lazy_commit = id % 2 == 0,
                         .inflight_max = w->inflight_max,
                         .message_bytes = w->message_bytes,
                         .boot_id = w->unsynced ? n->boot : 0,
                         .recovery_timeout_ms = w->loses_power == LOSS_MAJORITY ? 1500 : UINT32_MAX,
                         .seed = fc_hash_next(&w->rng)};
    if (w->mixed_timeouts) { /* The longest heartbeat interval exceeds the shortest election timeout. */
        o.election_ms = (uint32_t[]){150, 300, w->election_ms}[pick(w, 3)];
        o.heartbeat_ms = o.election_ms == w->election_ms ? 200 : 50;
    }
    n->incarnation++;
    n->replays_until = w->now + o.seed % REPLAY_MS;
    n->r = fc_raft_new(&o, &d->state, clock_of(w, id));
    n->applied_state = d->snapshot.applied_state;
    for (uint64_t i = d->state.snapshot_index + 1; d->state.snapshot_index && i <= d->last; i++)
        fc_raft_load(n->r, &d->entries[i]);
    if (!n->applied_state.index && d->state.members.len)
        n->applied_state.index = 1; /* A new group starts with index 1 already compacted. */
    schedule(w, (event){.at = w->now + 1 + pick(w, TICK_MS), .kind = TICK, .node = id, .incarnation = n->incarnation});
    drive_node(w, id);
}

static void crash(simulation *w, uint32_t id, bool power)
{
    node *n = &w->nodes[id];
    end_writes(w, n, power);
    fc_raft_free(n->r);
    n->r = NULL;
    n->has_new_snapshot = false;
    n->incarnation++;
    for (uint32_t i = 0; i < OPS; i++)
        if (w->ops[i].node == id)
            w->ops[i].id = 0;
}
