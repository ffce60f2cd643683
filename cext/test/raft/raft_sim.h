/* Deterministic simulation of a Raft group. A seed controls message loss, duplication and delay, network partitions,
 * slow disks, clock drift, mixed timeouts, process pauses, crashes and power losses.
 *
 * These invariants are checked after each event:
 * - Each term has at most one leader.
 * - All members apply the same entry at each index.
 * - Acknowledged writes are never lost.
 * - A read sees every write that was acknowledged before it began. */
#pragma once

#include "raft_sim_faults.h"

/* --- event handling ----------------------------------------------------------------------------------------------- */

static void on_snapshot(simulation *w, event *e)
{
    node *n = &w->nodes[e->node];
    fc_raft_message m = {.kind = FC_RAFT_INSTALL_SNAPSHOT,
                         .to = e->node,
                         .from = e->from,
                         .term = e->number,
                         .index = e->snapshot.applied_state.index};
    fc_raft_step(n->r, clock_of(w, e->node), &m);
    fc_raft_status s = fc_raft_status_of(n->r);
    uint64_t installed = 0;
    if (s.term == e->number && s.leader == e->from) {
        installed = e->snapshot.applied_state.index;
        if (fc_raft_needs_snapshot(n->r, installed, e->snapshot.term)) {
            if (installed < n->applied_state.index && w->loses_power != LOSS_MAJORITY)
                report_violation(w, "node %u moved its applied index back from %lu to %lu", e->node,
                                 (unsigned long)n->applied_state.index, (unsigned long)installed);
            fc_raft_restore(n->r, installed, e->snapshot.term, &e->snapshot.members);
            n->applied_state = e->snapshot.applied_state;
            n->new_snapshot = e->snapshot;
            n->has_new_snapshot = true;
            note_applied(w, e->node, n->applied_state.index, 0, n->applied_state.sum);
        }
    }
    schedule(w, (event){.at = w->now + 1 + pick(w, 10),
                        .kind = SNAPSHOT_DONE,
                        .node = e->from,
                        .incarnation = e->from_incarnation,
                        .from = e->node,
                        .number = installed});
}

static void handle_event(simulation *w, event *e)
{
    node *n = &w->nodes[e->node];
    if (e->node && n->paused_until > w->now) { /* Postpone the event until the node resumes. */
        e->at = n->paused_until;
        schedule(w, *e);
        e->p = NULL;
        return;
    }
    if (e->kind == CLIENT) {
        submit_client_op(w);
        schedule(w, (event){.at = w->now + 1 + pick(w, 30), .kind = CLIENT});
        return;
    }
    if (e->kind == START && !n->r)
        start(w, e->node);
    if (e->kind == CHAOS) {
        if (!w->healed) {
            if (w->now >= w->quiet_until)
                inject_fault(w);
            schedule(w, (event){.at = w->now + 1 + pick(w, w->chaos_ms), .kind = CHAOS});
        }
        return;
    }
    if (!n->r && e->kind == SNAPSHOT) /* The receiver is down, so the snapshot transfer fails. */
        schedule(w, (event){.at = w->now + 1,
                            .kind = SNAPSHOT_DONE,
                            .node = e->from,
                            .incarnation = e->from_incarnation,
                            .from = e->node});
    if (!n->r || (e->incarnation && e->incarnation != n->incarnation))
        return;
    if (e->kind == START)
        return;
    if (e->kind == LEASE_ATTACK || e->kind == POWER_LOSS || e->kind == LEADER_CRASH) {
        if (!w->healed && e->kind == LEASE_ATTACK)
            attack_lease(w, e->node, e->from);
        else if (!w->healed && e->kind == POWER_LOSS)
            on_power_loss(w, e->node, e->from);
        else if (!w->healed)
            on_leader_crash(w, e->node);
        return;
    }
    if (e->kind == KILL) {
        if (!w->healed)
            crash(w, e->node, may_lose_power(w, e->node) && happens(w, 300));
        schedule(w, (event){.at = w->now + 50 + pick(w, w->dead_ms), .kind = START, .node = e->node});
        return;
    }
    if (e->kind == TICK) {
        fc_raft_tick(n->r, clock_of(w, e->node));
        schedule(w, (event){.at = w->now + TICK_MS, .kind = TICK, .node = e->node, .incarnation = n->incarnation});
    } else if (e->kind == MESSAGE) {
        fc_raft_message m;
        if (fc_raft_message_read(&m, e->p, e->n) < 0)
            report_violation(w, "cannot decode a Raft message");
        else
            fc_raft_step(n->r, clock_of(w, e->node), &m);
    } else if (e->kind == SNAPSHOT) {
        on_snapshot(w, e);
    } else if (e->kind == SNAPSHOT_DONE) {
        fc_raft_snapshot_done(n->r, e->from, e->number);
    } else if (e->kind == WRITTEN) {
        on_written(n, e->number);
    } else if (e->kind == FLUSHED) {
        on_flushed(n, e->number);
    }
    drive_node(w, e->node);
}

static void run_until(simulation *w, uint64_t at)
{
    while (w->heap_len && w->heap[0]->at <= at && !w->violation[0]) {
        event *e = next_event(w);
        w->now = e->at;
        handle_event(w, e);
        free(e->p);
        free(e);
        if (w->heap_len > 10000)
            report_violation(w, "message storm: more than 10000 events are queued");
        if (w->applied_last + 2000 > INDEX_MAX)
            break;
    }
    w->now = at;
}

/* --- simulation setup --------------------------------------------------------------------------------------------- */

static simulation *simulation_new(uint64_t seed)
{
    simulation *w = calloc(1, sizeof *w);
    w->seed = seed;
    w->overlaps_changes = seed % 16 == 8;
    w->rng = fc_hash_mix(seed);
    w->drop_rate = (uint32_t)pick(w, happens(w, 200) ? 400 : 100);
    w->duplicate_rate = (uint32_t)pick(w, 50);
    w->delay_ms = 1 + (uint32_t)pick(w, 20);
    w->election_ms = happens(w, 300) ? 1200 : 300;
    w->message_bytes = happens(w, 400) ? 1 : 256;
    w->inflight_max = happens(w, 200) ? 1 : 64;
    w->kills_leaders = happens(w, 400);
    w->dead_ms = happens(w, 500) ? 500 : 4000;
    w->chaos_ms = 30 + (uint32_t)pick(w, 400);
    w->fault_mask = (uint32_t)pick(w, 2048);
    w->scenarios_only = happens(w, 150);
    w->mixed_timeouts = seed % 8 == 4;
    if (w->mixed_timeouts) {
        w->election_ms = 1200;
        w->scenarios_only = happens(w, 500);
    }
    fc_raft_members members = {.len = happens(w, 50) ? 1 : 3 + 2 * (uint32_t)pick(w, 2)};
    for (uint32_t i = 0; i < members.len; i++)
        members.all[i] = (fc_raft_member){i + 1, FC_RAFT_VOTER};
    w->voters = members.len;
    w->unsynced = happens(w, 600) ? (uint32_t)pick(w, 1001) : 0;
    w->loses_power = w->unsynced ? (power)pick(w, 3) : LOSS_NONE;
    if (w->loses_power == LOSS_MINORITY && w->voters > 1 && happens(w, 500)) {
        w->scenarios_only = true;
        w->unsynced_from = UINT64_MAX;
    }
    for (uint32_t id = 1; id <= NODES; id++) {
        node *n = &w->nodes[id];
        n->disk = calloc(1, sizeof *n->disk);
        n->disk->state.promise_ms = w->mixed_timeouts ? 0 : w->election_ms;
        n->boot = 2;
        n->clock_rate = 960 + (uint32_t)pick(w, 80);
        n->disk_ms = happens(w, 150) ? 400 : 6;
        if (id <= members.len)
            n->disk->state.members = members;
        start(w, id);
    }
    schedule(w, (event){.at = 500, .kind = CLIENT});
    schedule(w, (event){.at = 1000, .kind = CHAOS});
    return w;
}

/* Remove all faults and restart all nodes, so that the group can recover. */
static void heal(simulation *w)
{
    w->healed = true;
    memset(w->cut, 0, sizeof w->cut);
    w->drop_rate = w->duplicate_rate = 0;
    for (uint32_t id = 1; id <= NODES; id++) {
        w->nodes[id].paused_until = w->nodes[id].disk_stalls_until = 0;
        w->nodes[id].disk_ms = 6;
        if (!w->nodes[id].r)
            start(w, id);
    }
}

static void check_recovered(simulation *w)
{
    uint32_t leader = 0;
    for (uint32_t id = 1; id <= NODES; id++)
        if (fc_raft_status_of(w->nodes[id].r).role == FC_RAFT_LEADER)
            leader = id;
    if (!leader) {
        report_violation(w, "no leader was elected after the faults ended");
        return;
    }
    const fc_raft_members *members = fc_raft_members_of(w->nodes[leader].r);
    for (uint32_t i = 0; i < members->len; i++) {
        applied_state e = w->nodes[members->all[i].id].applied_state;
        if (e.index + 200 < w->applied_last)
            report_violation(w, "node %lu still lags after the faults ended", (unsigned long)members->all[i].id);
        if (e.sum != w->applied_sum[e.index])
            report_violation(w, "node %lu has diverged after the faults ended", (unsigned long)members->all[i].id);
        if (fc_raft_status_of(w->nodes[members->all[i].id].r).recovering)
            report_violation(w, "node %lu is still recovering after the faults ended",
                             (unsigned long)members->all[i].id);
    }
    if (w->nodes[leader].applied_state.index < w->acked_index)
        report_violation(w, "an acknowledged write was lost");
}

static void simulation_free(simulation *w)
{
    while (w->heap_len) {
        event *e = next_event(w);
        free(e->p);
        free(e);
    }
    for (uint32_t id = 1; id <= NODES; id++) {
        fc_raft_free(w->nodes[id].r);
        while (w->nodes[id].writes_len)
            pop_write(&w->nodes[id]);
        free(w->nodes[id].writes);
        free(w->nodes[id].disk);
    }
    while (w->texts) {
        text *next = w->texts->next;
        free(w->texts);
        w->texts = next;
    }
    free(w->heap);
    free(w);
}

/* Run one simulation. Returns true if an invariant was violated, and describes the violation in `description`. */
static bool find_violation(uint64_t seed, uint64_t chaos_ms, char description[256], uint64_t counts[5])
{
    simulation *w = simulation_new(seed);
    run_until(w, chaos_ms);
    uint64_t before = w->written;
    if (!w->violation[0]) {
        heal(w);
        run_until(w, w->now + 8000);
    }
    if (!w->violation[0])
        check_recovered(w);
    if (!w->violation[0] && w->written == before && w->applied_last + 2000 <= INDEX_MAX)
        report_violation(w, "no write succeeded after the faults ended");
    bool violated = w->violation[0] != '\0';
    memcpy(description, w->violation, sizeof w->violation);
    counts[0] += w->written;
    counts[1] += w->read;
    counts[2] += w->leased;
    counts[3] += w->changes;
    counts[4] += w->losses;
    simulation_free(w);
    return violated;
}
