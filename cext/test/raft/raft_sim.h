/* raft_world.h - members of a group (fc/raft/raft.h) in a world that is decided by a seed: a network that loses,
 * doubles, delays and cuts, disks that are slow and forget what they had not finished, clocks and timeouts that differ,
 * processes that pause and die, machines that lose power.
 * After each event the world looks whether anything is wrong (`wrong` says what), by what only an onlooker can know:
 *
 *   one leader a term; what is applied at an index is the same everywhere, for ever; what a client was told is written
 *   is there; a read that begins after something was told sees it.
 */
#ifndef FC_TEST_RAFT_RAFT_SIM_H
#define FC_TEST_RAFT_RAFT_SIM_H

#include "raft_sim_faults.h"

/* --- events that happen to them ----------------------------------------------------------------------------------- */

static void on_copy(world *w, event *e)
{
    node *n = &w->nodes[e->node];
    fc_raft_message m = {
        .kind = FC_RAFT_SNAPSHOT, .to = e->node, .from = e->from, .term = e->number, .index = e->copy.effects.index};
    fc_raft_step(n->r, clock_of(w, e->node), &m);
    fc_raft_status s = fc_raft_status_of(n->r);
    uint64_t has = 0;
    if (s.term == e->number && s.leader == e->from) {
        has = e->copy.effects.index;
        if (fc_raft_wants(n->r, has)) {
            if (has < n->effects.index && w->loses_power != MANY)
                complain(w, "%u went back from %lu to %lu", e->node, (unsigned long)n->effects.index,
                         (unsigned long)has);
            fc_raft_restore(n->r, has, e->copy.term, &e->copy.members);
            n->effects = e->copy.effects;
            n->fresh = e->copy;
            n->has_fresh = true;
            note_applied(w, e->node, n->effects.index, 0, n->effects.sum);
        }
    }
    schedule(w, (event){.at = w->now + 1 + pick(w, 10),
                        .kind = COPY_DONE,
                        .node = e->from,
                        .life = e->from_life,
                        .from = e->node,
                        .number = has});
}

static void happen(world *w, event *e)
{
    node *n = &w->nodes[e->node];
    if (e->node && n->paused_until > w->now) { /* its time comes later */
        e->at = n->paused_until;
        schedule(w, *e);
        e->p = NULL;
        return;
    }
    if (e->kind == CLIENT) {
        one_client(w);
        schedule(w, (event){.at = w->now + 1 + pick(w, 30), .kind = CLIENT});
        return;
    }
    if (e->kind == START && !n->r)
        start(w, e->node);
    if (e->kind == CHAOS) {
        if (!w->calm) {
            if (w->now >= w->truce_until)
                some_chaos(w);
            schedule(w, (event){.at = w->now + 1 + pick(w, w->chaos_ms), .kind = CHAOS});
        }
        return;
    }
    if (!n->r && e->kind == COPY) /* the connection breaks */
        schedule(w,
                 (event){.at = w->now + 1, .kind = COPY_DONE, .node = e->from, .life = e->from_life, .from = e->node});
    if (!n->r || (e->life && e->life != n->life))
        return;
    if (e->kind == START)
        return;
    if (e->kind == PLOT || e->kind == LOSS || e->kind == PARTING) {
        if (!w->calm && e->kind == PLOT)
            plot(w, e->node, e->from);
        else if (!w->calm && e->kind == LOSS)
            on_loss(w, e->node, e->from);
        else if (!w->calm)
            on_parting(w, e->node);
        return;
    }
    if (e->kind == KILL) {
        if (!w->calm)
            crash(w, e->node, may_lose_power(w, e->node) && happens(w, 300));
        schedule(w, (event){.at = w->now + 50 + pick(w, w->dead_ms), .kind = START, .node = e->node});
        return;
    }
    if (e->kind == TICK) {
        fc_raft_tick(n->r, clock_of(w, e->node));
        schedule(w, (event){.at = w->now + TICK_MS, .kind = TICK, .node = e->node, .life = n->life});
    } else if (e->kind == MESSAGE) {
        fc_raft_message m;
        if (fc_raft_message_read(&m, e->p, e->n) < 0)
            complain(w, "a message that cannot be read");
        else
            fc_raft_step(n->r, clock_of(w, e->node), &m);
    } else if (e->kind == COPY) {
        on_copy(w, e);
    } else if (e->kind == COPY_DONE) {
        fc_raft_snapshot_done(n->r, e->from, e->number);
    } else if (e->kind == WRITTEN) {
        on_written(n, e->number);
    } else if (e->kind == FLUSHED) {
        on_flushed(n, e->number);
    }
    end_turn(w, e->node);
}

static void run_until(world *w, uint64_t at)
{
    while (w->heap_len && w->heap[0]->at <= at && !w->wrong[0]) {
        event *e = next_event(w);
        w->now = e->at;
        happen(w, e);
        free(e->p);
        free(e);
        if (w->heap_len > 10000)
            complain(w, "messages beget messages");
        if (w->applied_last + 2000 > INDEX_MAX)
            break;
    }
    w->now = at;
}

/* --- a world ------------------------------------------------------------------------------------------------------ */

static world *world_new(uint64_t seed)
{
    world *w = calloc(1, sizeof *w);
    w->seed = seed;
    w->hurries = seed % 16 == 8;
    w->chance = fc_hash_mix(seed);
    w->loses = (uint32_t)pick(w, happens(w, 200) ? 400 : 100);
    w->doubles = (uint32_t)pick(w, 50);
    w->delay_ms = 1 + (uint32_t)pick(w, 20);
    w->election_ms = happens(w, 300) ? 1200 : 300;
    w->message_bytes = happens(w, 400) ? 1 : 256;
    w->inflight_max = happens(w, 200) ? 1 : 64;
    w->kills_leaders = happens(w, 400);
    w->dead_ms = happens(w, 500) ? 500 : 4000;
    w->chaos_ms = 30 + (uint32_t)pick(w, 400);
    w->likes = (uint32_t)pick(w, 2048);
    w->plots = happens(w, 150);
    w->mixed_timeouts = seed % 8 == 4;
    if (w->mixed_timeouts) {
        w->election_ms = 1200;
        w->plots = happens(w, 500);
    }
    fc_raft_members members = {.len = happens(w, 50) ? 1 : 3 + 2 * (uint32_t)pick(w, 2)};
    for (uint32_t i = 0; i < members.len; i++)
        members.all[i] = (fc_raft_member){i + 1, FC_RAFT_VOTER};
    w->voters = members.len;
    w->quick = happens(w, 600) ? (uint32_t)pick(w, 1001) : 0;
    w->loses_power = w->quick ? (power)pick(w, 3) : NOBODY;
    if (w->loses_power == FEW && w->voters > 1 && happens(w, 500)) {
        w->plots = true;
        w->quick_from = UINT64_MAX;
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

/* Everything is well again: the group must be, too. */
static void heal(world *w)
{
    w->calm = true;
    memset(w->cut, 0, sizeof w->cut);
    w->loses = w->doubles = 0;
    for (uint32_t id = 1; id <= NODES; id++) {
        w->nodes[id].paused_until = w->nodes[id].disk_stalls_until = 0;
        w->nodes[id].disk_ms = 6;
        if (!w->nodes[id].r)
            start(w, id);
    }
}

static void must_be_well(world *w)
{
    uint32_t leader = 0;
    for (uint32_t id = 1; id <= NODES; id++)
        if (fc_raft_status_of(w->nodes[id].r).role == FC_RAFT_LEADS)
            leader = id;
    if (!leader) {
        complain(w, "nobody leads after all has healed");
        return;
    }
    const fc_raft_members *members = fc_raft_members_of(w->nodes[leader].r);
    for (uint32_t i = 0; i < members->len; i++) {
        effects e = w->nodes[members->all[i].id].effects;
        if (e.index + 200 < w->applied_last)
            complain(w, "%lu lags behind after all has healed", (unsigned long)members->all[i].id);
        if (e.sum != w->applied_sum[e.index])
            complain(w, "%lu has something else after all has healed", (unsigned long)members->all[i].id);
        if (fc_raft_status_of(w->nodes[members->all[i].id].r).recovers)
            complain(w, "%lu still recovers after all has healed", (unsigned long)members->all[i].id);
    }
    if (w->nodes[leader].effects.index < w->floor)
        complain(w, "what was told is lost");
}

static void world_free(world *w)
{
    while (w->heap_len) {
        event *e = next_event(w);
        free(e->p);
        free(e);
    }
    for (uint32_t id = 1; id <= NODES; id++) {
        fc_raft_free(w->nodes[id].r);
        while (w->nodes[id].writes_len)
            forget_write(&w->nodes[id]);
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

/* A world's whole story. True: something was wrong, and `what` says so. */
static bool goes_wrong(uint64_t seed, uint64_t chaos_ms, char what[256], uint64_t counts[5])
{
    world *w = world_new(seed);
    run_until(w, chaos_ms);
    uint64_t before = w->written;
    if (!w->wrong[0]) {
        heal(w);
        run_until(w, w->now + 8000);
    }
    if (!w->wrong[0])
        must_be_well(w);
    if (!w->wrong[0] && w->written == before && w->applied_last + 2000 <= INDEX_MAX)
        complain(w, "nothing is written after all has healed");
    bool was = w->wrong[0] != '\0';
    memcpy(what, w->wrong, sizeof w->wrong);
    counts[0] += w->written;
    counts[1] += w->read;
    counts[2] += w->leased;
    counts[3] += w->changes;
    counts[4] += w->losses;
    world_free(w);
    return was;
}

#endif
