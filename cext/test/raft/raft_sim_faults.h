/* raft_world_fate.h - what clients want, and what goes wrong in a world of raft members. */
#ifndef FC_TEST_RAFT_RAFT_SIM_FAULTS_H
#define FC_TEST_RAFT_RAFT_SIM_FAULTS_H

#include "raft_sim_driver.h"

static void one_client(world *w)
{
    uint32_t free_op = 0;
    while (free_op < OPS && w->ops[free_op].id)
        free_op++;
    uint32_t id = 1 + (uint32_t)pick(w, NODES);
    if (w->nodes[id].r && happens(w, 700)) /* most have heard who leads */
        id = (uint32_t)fc_raft_status_of(w->nodes[id].r).leader;
    node *n = &w->nodes[id];
    if (!id || free_op == OPS || !n->r || n->paused_until > w->now)
        return;
    op o = {.id = ++w->next_id + (1ull << 40),
            .node = id,
            .life = n->life,
            .floor = w->floor,
            .reads = happens(w, 500),
            .quick = w->now >= w->quick_from && happens(w, w->quick)};
    if (fc_raft_has_lease(n->r, clock_of(w, id)) && n->effects.index >= fc_raft_status_of(n->r).commit) {
        w->leased++;
        if (n->effects.index < w->floor)
            complain(w, "%u read by its lease what was old", id);
    }
    if (o.reads) {
        if (fc_raft_read(n->r, &o.ticket) < 0)
            return;
    } else {
        char text[24];
        memcpy(text, &o.id, 8);
        int64_t index = fc_raft_propose(n->r, text, 8 + pick(w, 16), o.quick);
        if (index < 0)
            return;
        o.index = (uint64_t)index;
        o.term = fc_raft_status_of(n->r).term;
    }
    w->ops[free_op] = o;
    end_turn(w, id);
}

static void change_members(world *w, uint32_t id)
{
    fc_raft_members wanted = {0};
    uint32_t voters = 1 + (uint32_t)pick(w, 5);
    for (uint32_t i = 1; i <= NODES; i++) {
        bool votes = pick(w, NODES + 1 - i) < voters;
        voters -= votes;
        if (votes || happens(w, 200))
            wanted.all[wanted.len++] = (fc_raft_member){i, votes ? FC_RAFT_VOTER : FC_RAFT_LEARNER};
    }
    if (fc_raft_change(w->nodes[id].r, &wanted) == 0) {
        w->changes++;
        end_turn(w, id);
    }
}

static void cut_both(world *w, uint32_t a, uint32_t b) { w->cut[a][b] = w->cut[b][a] = true; }

/* Somebody who has not heard the leader for long, and the others right after they have: would they elect him? They may
 * even have forgotten whom they heard. */
static void plot(world *w, uint32_t leader, uint32_t rival)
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

/* FEW: as many as a group promises to bear, not counting who has everything again. */
static bool may_lose_power(world *w, uint32_t id)
{
    uint32_t others = 0;
    for (uint32_t i = 1; i <= w->voters; i++) {
        const fc_raft_state *s = &w->nodes[i].disk->state;
        others += i != id && (s->recovers || (s->boot > 1 && s->boot != w->nodes[i].boot));
    }
    bool may = w->loses_power == MANY || (w->loses_power == FEW && id <= w->voters && others < (w->voters - 1) / 2);
    w->losses += may;
    return may;
}

/* Two have what the others lack. One of them loses power, and soon after he is back the other dies: would he and the
 * others go on without it? */
static void plot_loss(world *w, uint32_t leader)
{
    uint32_t other = leader % w->voters + 1;
    memset(w->cut, 0, sizeof w->cut);
    for (uint32_t i = 1; i <= NODES; i++)
        if (i != leader && i != other) {
            cut_both(w, leader, i);
            cut_both(w, other, i);
        }
    uint64_t at = w->now + 50 + pick(w, 200);
    w->quick_from = at - pick(w, 50);
    if (happens(w, 500)) /* not even that it matters is on his disk */
        w->nodes[other].disk_stalls_until = at + 1;
    w->truce_until = at + 3 * w->election_ms;
    schedule(w, (event){.at = at, .kind = LOSS, .node = other, .from = leader});
}

static void on_loss(world *w, uint32_t id, uint32_t leader)
{
    crash(w, id, may_lose_power(w, id));
    memset(w->cut, 0, sizeof w->cut);
    start(w, id);
    schedule(w, (event){.at = w->now + pick(w, 60), .kind = PARTING, .node = leader});
}

static void on_parting(world *w, uint32_t id)
{
    crash(w, id, false);
    schedule(w, (event){.at = w->truce_until, .kind = START, .node = id});
}

static void some_chaos(world *w)
{
    uint32_t id = 1 + (uint32_t)pick(w, NODES), other = 1 + (uint32_t)pick(w, NODES);
    for (uint32_t i = 1; i <= NODES; i++) /* leaders have more to lose */
        if (w->nodes[i].r && fc_raft_status_of(w->nodes[i].r).role == FC_RAFT_LEADS && happens(w, 400))
            id = i;
    uint64_t stroke = pick(w, 11);
    if (w->hurries && stroke > 4)
        stroke = 9;
    if (w->plots)
        stroke = 10;
    else if (!(w->likes >> stroke & 1))
        stroke = pick(w, 4);
    for (uint32_t i = 1; i <= NODES && stroke == 10; i++)
        if (w->nodes[i].r && fc_raft_status_of(w->nodes[i].r).role == FC_RAFT_LEADS)
            id = i;
    node *n = &w->nodes[id];
    switch (stroke) {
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
        if (n->r && fc_raft_status_of(n->r).role == FC_RAFT_LEADS && w->loses_power == FEW) {
            plot_loss(w, id);
        } else if (n->r && fc_raft_status_of(n->r).role == FC_RAFT_LEADS) {
            const fc_raft_members *members = fc_raft_members_of(n->r);
            other = (uint32_t)members->all[pick(w, members->len)].id;
            memset(w->cut, 0, sizeof w->cut);
            cut_both(w, id, other);
            w->truce_until = w->now + w->election_ms * 9 / 10 + pick(w, w->election_ms);
            schedule(w, (event){.at = w->truce_until, .kind = PLOT, .node = id, .from = other});
            w->truce_until += w->election_ms;
        }
        break;
    case 9:
        if (n->r && happens(w, 500)) {
            fc_raft_transfer(n->r, other);
            for (uint32_t i = 1; i <= NODES && happens(w, 600); i++) /* the worst moment */
                w->cut[i][id] = true;
        } else if (n->r && !w->loses_power)
            for (int i = 0; i < (w->hurries ? 3 : 1); i++)
                change_members(w, id);
        if (n->r)
            end_turn(w, id);
        break;
    }
}

#endif
