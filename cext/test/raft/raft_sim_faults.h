/* Client workload and fault injection for the Raft simulation. */
#pragma once

#include "raft_sim_driver.h"

static void submit_client_op(simulation *w)
{
    uint32_t free_op = 0;
    while (free_op < OPS && w->ops[free_op].id)
        free_op++;
    uint32_t id = 1 + (uint32_t)pick(w, NODES);
    if (w->nodes[id].r && happens(w, 700)) /* Most clients follow the redirect to the leader. */
        id = (uint32_t)fc_raft_status_of(w->nodes[id].r).leader;
    node *n = &w->nodes[id];
    if (!id || free_op == OPS || !n->r || n->paused_until > w->now)
        return;
    op o = {.id = ++w->next_id + (1ull << 40),
            .node = id,
            .incarnation = n->incarnation,
            .acked_index = w->acked_index,
            .reads = happens(w, 500),
            .unsynced = w->now >= w->unsynced_from && happens(w, w->unsynced)};
    if (fc_raft_has_lease(n->r, clock_of(w, id)) && n->applied_state.index >= fc_raft_status_of(n->r).commit_index) {
        w->leased++;
        if (n->applied_state.index < w->acked_index)
            report_violation(w, "node %u served a stale lease read", id);
    }
    if (o.reads) {
        if (fc_raft_read_index(n->r, &o.request) < 0)
            return;
    } else {
        char text[24];
        memcpy(text, &o.id, 8);
        int64_t index = fc_raft_propose(n->r, text, 8 + pick(w, 16), o.unsynced);
        if (index < 0)
            return;
        o.index = (uint64_t)index;
        o.term = fc_raft_status_of(n->r).term;
    }
    w->ops[free_op] = o;
    drive_node(w, id);
}

static void change_members(simulation *w, uint32_t id)
{
    fc_raft_members wanted = {0};
    uint32_t voters = 1 + (uint32_t)pick(w, 5);
    for (uint32_t i = 1; i <= NODES; i++) {
        bool votes = pick(w, NODES + 1 - i) < voters;
        voters -= votes;
        if (votes || happens(w, 200))
            wanted.all[wanted.len++] = (fc_raft_member){i, votes ? FC_RAFT_VOTER : FC_RAFT_LEARNER};
    }
    if (fc_raft_change_membership(w->nodes[id].r, &wanted) == 0) {
        w->changes++;
        drive_node(w, id);
    }
}

static void cut_both(simulation *w, uint32_t a, uint32_t b) { w->cut[a][b] = w->cut[b][a] = true; }

/* Try to elect `rival`, whose election timer has expired, during the leader's lease: disconnect the other followers
 * from the leader, and restart some of them. */
static void attack_lease(simulation *w, uint32_t leader, uint32_t rival)
{
    for (uint32_t i = 1; i <= NODES; i++) {
        if (i == leader || i == rival || !w->nodes[i].r)
            continue;
        cut_both(w, leader, i);
        if (happens(w, 500)) {
            crash(w, i, false);
            start(w, i);
        }
    }
}

/* Return whether the node may lose power now. In LOSS_MINORITY mode, only a minority may be unrecovered at any time. */
static bool may_lose_power(simulation *w, uint32_t id)
{
    uint32_t others = 0;
    for (uint32_t i = 1; i <= w->voters; i++) {
        const fc_raft_state *s = &w->nodes[i].disk->state;
        others += i != id && (s->recovering || (s->boot_id > 1 && s->boot_id != w->nodes[i].boot));
    }
    bool may = w->loses_power == LOSS_MAJORITY ||
               (w->loses_power == LOSS_MINORITY && id <= w->voters && others < (w->voters - 1) / 2);
    w->losses += may;
    return may;
}

/* Try to lose unsynced entries that only the leader and one follower have. The follower loses power, and the leader
 * crashes soon after the follower restarts. */
static void start_power_loss_scenario(simulation *w, uint32_t leader)
{
    uint32_t other = leader % w->voters + 1;
    memset(w->cut, 0, sizeof w->cut);
    for (uint32_t i = 1; i <= NODES; i++)
        if (i != leader && i != other) {
            cut_both(w, leader, i);
            cut_both(w, other, i);
        }
    uint64_t at = w->now + 50 + pick(w, 200);
    w->unsynced_from = at - pick(w, 50);
    if (happens(w, 500)) /* Stall the follower's disk, so that even its boot ID is not saved. */
        w->nodes[other].disk_stalls_until = at + 1;
    w->quiet_until = at + 3 * w->election_ms;
    schedule(w, (event){.at = at, .kind = POWER_LOSS, .node = other, .from = leader});
}

static void on_power_loss(simulation *w, uint32_t id, uint32_t leader)
{
    crash(w, id, may_lose_power(w, id));
    memset(w->cut, 0, sizeof w->cut);
    start(w, id);
    schedule(w, (event){.at = w->now + pick(w, 60), .kind = LEADER_CRASH, .node = leader});
}

static void on_leader_crash(simulation *w, uint32_t id)
{
    crash(w, id, false);
    schedule(w, (event){.at = w->quiet_until, .kind = START, .node = id});
}

static void inject_fault(simulation *w)
{
    uint32_t id = 1 + (uint32_t)pick(w, NODES), other = 1 + (uint32_t)pick(w, NODES);
    for (uint32_t i = 1; i <= NODES; i++) /* Prefer the leader as the target of the fault. */
        if (w->nodes[i].r && fc_raft_status_of(w->nodes[i].r).role == FC_RAFT_LEADER && happens(w, 400))
            id = i;
    uint64_t fault = pick(w, 11);
    if (w->overlaps_changes && fault > 4)
        fault = 9;
    if (w->scenarios_only)
        fault = 10;
    else if (!(w->fault_mask >> fault & 1))
        fault = pick(w, 4);
    for (uint32_t i = 1; i <= NODES && fault == 10; i++)
        if (w->nodes[i].r && fc_raft_status_of(w->nodes[i].r).role == FC_RAFT_LEADER)
            id = i;
    node *n = &w->nodes[id];
    switch (fault) {
    case 0:
    case 1:
        if (n->r)
            crash(w, id, may_lose_power(w, id) && happens(w, 500));
        break;
    case 2:
    case 3:
        if (!n->r)
            start(w, id);
        break;
    case 4:
        w->cut[id][other] = true;
        break;
    case 5:
        for (uint32_t i = 1; i <= NODES; i++)
            w->cut[id][i] = w->cut[i][id] = happens(w, 700);
        break;
    case 6:
        memset(w->cut, 0, sizeof w->cut);
        break;
    case 7:
        n->paused_until = w->now + pick(w, 1200);
        break;
    case 8:
        n->disk_stalls_until = w->now + pick(w, 1000);
        break;
    case 10:
        if (n->r && fc_raft_status_of(n->r).role == FC_RAFT_LEADER && w->loses_power == LOSS_MINORITY) {
            start_power_loss_scenario(w, id);
        } else if (n->r && fc_raft_status_of(n->r).role == FC_RAFT_LEADER) {
            const fc_raft_members *members = fc_raft_members_of(n->r);
            other = (uint32_t)members->all[pick(w, members->len)].id;
            memset(w->cut, 0, sizeof w->cut);
            cut_both(w, id, other);
            w->quiet_until = w->now + w->election_ms * 9 / 10 + pick(w, w->election_ms);
            schedule(w, (event){.at = w->quiet_until, .kind = LEASE_ATTACK, .node = id, .from = other});
            w->quiet_until += w->election_ms;
        }
        break;
    case 9:
        if (n->r && happens(w, 500)) {
            fc_raft_transfer_leadership(n->r, other);
            /* Drop messages to the leader in the middle of the transfer. */
            for (uint32_t i = 1; i <= NODES && happens(w, 600); i++)
                w->cut[i][id] = true;
        } else if (n->r && !w->loses_power)
            for (int i = 0; i < (w->overlaps_changes ? 3 : 1); i++)
                change_members(w, id);
        if (n->r)
            drive_node(w, id);
        break;
    }
}
