/* raft_world_owner.h - what owners of raft members do at the end of a turn, and whether clients were told the truth. */
#ifndef FC_TEST_RAFT_RAFT_SIM_DRIVER_H
#define FC_TEST_RAFT_RAFT_SIM_DRIVER_H

#include "raft_sim_disk.h"

static uint64_t clock_of(const world *w, uint32_t id) { return w->now * w->nodes[id].clock_rate / 1000 + id * 100000; }

static uint64_t sum_after(uint64_t sum, uint64_t index, uint64_t text)
{
    return fc_hash_mix(sum * 31 + index + text * 7919);
}

static uint64_t text_of(const fc_raft_entry *e)
{
    uint64_t text = e->kind + 1000 * e->term;
    if (e->kind == FC_RAFT_DATA || e->kind == FC_RAFT_QUICK)
        memcpy(&text, e->p, sizeof text);
    return text;
}

static void note_applied(world *w, uint32_t id, uint64_t index, uint64_t text, uint64_t sum)
{
    if (index > w->applied_last) {
        w->applied_text[index] = text;
        w->applied_sum[index] = sum;
        w->applied_last = index;
    } else if (w->applied_sum[index] != sum && w->loses_power == MANY &&
               (index > w->flushed_floor || fc_raft_status_of(w->nodes[id].r).role != FC_RAFT_LEADS)) {
        if (index <= w->flushed_floor) /* he has not heard yet that the others have forgotten this, and gone on */
            return;
        w->applied_text[index] = text;
        w->applied_sum[index] = sum;
        w->applied_last = index;
    } else if (w->applied_sum[index] != sum) {
        complain(w, "%u has applied something else at %lu", id, (unsigned long)index);
    }
}

static void apply(world *w, uint32_t id)
{
    node *n = &w->nodes[id];
    uint64_t commit = fc_raft_status_of(n->r).commit;
    while (n->effects.index < commit && !w->wrong[0]) {
        fc_raft_entry e = fc_raft_entry_at(n->r, n->effects.index + 1);
        uint64_t text = text_of(&e);
        n->effects.sum = sum_after(n->effects.sum, ++n->effects.index, text);
        note_applied(w, id, n->effects.index, text, n->effects.sum);
    }
}

/* Somebody has been told of `index`: nobody may read what is older now. */
static void raise_floor(world *w, uint64_t index)
{
    if (index <= w->floor)
        return;
    w->floor = index;
    for (uint32_t id = 1; id <= NODES; id++) {
        const node *n = &w->nodes[id];
        if (n->r && n->paused_until <= w->now && fc_raft_has_lease(n->r, clock_of(w, id)) &&
            fc_raft_status_of(n->r).commit < index)
            complain(w, "%u may read by its lease what is older than %lu", id, (unsigned long)index);
    }
}

/* Clients are told what has come true. */
static void answer(world *w, uint32_t id)
{
    node *n = &w->nodes[id];
    fc_raft_status s = fc_raft_status_of(n->r);
    for (uint32_t i = 0; i < OPS; i++) {
        op *o = &w->ops[i];
        if (!o->id || o->node != id || o->life != n->life)
            continue;
        uint64_t seen;
        if (o->reads) {
            int rc = fc_raft_readable(n->r, &o->ticket);
            if (rc < 0)
                o->id = 0;
            if (rc <= 0 || n->effects.index < o->ticket.index)
                continue;
            seen = n->effects.index;
            w->read++;
        } else {
            if (s.term != o->term || s.role != FC_RAFT_LEADS) {
                o->id = 0; /* nobody knows: he is told so */
                continue;
            }
            if (n->effects.index < o->index)
                continue;
            if (!o->quick && o->index > w->flushed_floor)
                w->flushed_floor = o->index;
            if (w->applied_text[o->index] != o->id)
                complain(w, "%u said that %lu is written, and it is not", id, (unsigned long)o->index);
            seen = o->index;
            w->written++;
        }
        if (w->loses_power == MANY) {
            o->id = 0;
            continue;
        }
        if (seen < o->floor || (!o->reads && seen == o->floor))
            complain(w, "a %s at %u that began after %lu was told saw %lu", o->reads ? "read" : "write", id,
                     (unsigned long)o->floor, (unsigned long)seen);
        raise_floor(w, seen);
        o->id = 0;
    }
}

static void send_copy(world *w, uint32_t id, uint32_t to)
{
    node *n = &w->nodes[id];
    fc_raft_status s = fc_raft_status_of(n->r);
    event e = {
        .at = w->now + 5 + pick(w, 50), .kind = COPY, .node = to, .from = id, .from_life = n->life, .number = s.term};
    e.copy.effects = n->effects;
    fc_raft_place(n->r, n->effects.index, &e.copy.term, &e.copy.members);
    if (w->cut[id][to] || happens(w, w->loses)) {
        e = (event){.at = w->now + 300, .kind = COPY_DONE, .node = id, .life = n->life, .from = to};
        schedule(w, e);
        return;
    }
    schedule(w, e);
    if (happens(w, w->doubles)) { /* and once more, much later */
        e.at += pick(w, 3000);
        schedule(w, e);
    }
}

static void send_all(world *w, uint32_t id)
{
    node *n = &w->nodes[id];
    const fc_raft_message *m;
    while ((m = fc_raft_outgoing(n->r))) {
        uint32_t to = (uint32_t)m->to;
        for (uint32_t i = 0; i < OPS && m->kind == FC_RAFT_CAMPAIGN; i++)
            if (w->ops[i].id && !w->ops[i].reads && w->ops[i].node == id)
                complain(w, "%u hands over, and leaves a write in doubt", id);
        if (m->kind == FC_RAFT_SNAPSHOT) {
            send_copy(w, id, to);
            continue;
        }
        fc_grow bytes;
        fc_grow_init(&bytes, SIZE_MAX);
        fc_raft_message_write(n->r, m, &bytes);
        unsigned times = w->cut[id][to] || happens(w, w->loses) ? 0 : happens(w, w->doubles) ? 2 : 1;
        for (unsigned i = 0; i < times; i++) {
            char *p = malloc(bytes.len);
            memcpy(p, bytes.p, bytes.len);
            uint64_t delay = 1 + pick(w, w->delay_ms) + (happens(w, 20) ? pick(w, w->delay_ms * 20) : 0);
            schedule(w, (event){.at = w->now + delay, .kind = MESSAGE, .node = to, .from = id, .p = p, .n = bytes.len});
        }
        free(bytes.p);
    }
}

static void look(world *w, uint32_t id)
{
    fc_raft_status s = fc_raft_status_of(w->nodes[id].r);
    if (s.role != FC_RAFT_LEADS || s.term >= TERM_MAX)
        return;
    if (w->leader_of[s.term] && w->leader_of[s.term] != id)
        complain(w, "%u and %u lead in term %lu", w->leader_of[s.term], id, (unsigned long)s.term);
    if (!w->leader_of[s.term] && w->kills_leaders && !w->calm)
        schedule(w, (event){.at = w->now + pick(w, 30), .kind = KILL, .node = id, .life = w->nodes[id].life});
    w->leader_of[s.term] = id;
}

/* What an owner does at the end of a turn. */
static void end_turn(world *w, uint32_t id)
{
    node *n = &w->nodes[id];
    fc_raft_flush(n->r);
    look(w, id);
    apply(w, id);
    answer(w, id);
    fc_raft_status s = fc_raft_status_of(n->r);
    uint64_t safe = n->effects.index < s.durable ? n->effects.index : s.durable;
    if (safe == n->effects.index && safe > s.base + 60 && happens(w, 100)) {
        n->fresh.effects = n->effects;
        fc_raft_place(n->r, safe, &n->fresh.term, &n->fresh.members);
        n->has_fresh = true;
        send_all(w, id); /* messages refer to entries */
        fc_raft_compact(n->r, safe);
    }
    save_all(w, id);
    send_all(w, id);
}

static void start(world *w, uint32_t id)
{
    node *n = &w->nodes[id];
    disk *d = n->disk;
    fc_raft_options o = {.id = id,
                         .heartbeat_ms = 50,
                         .election_ms = w->election_ms,
                         .lease = true,
                         .inflight_max = w->inflight_max,
                         .message_bytes = w->message_bytes,
                         .boot = w->quick ? n->boot : 0,
                         .patience_ms = w->loses_power == MANY ? 1500 : UINT32_MAX,
                         .seed = fc_hash_next(&w->chance)};
    if (w->mixed_timeouts) { /* The longest heartbeat interval exceeds the shortest election timeout. */
        o.election_ms = (uint32_t[]){150, 300, w->election_ms}[pick(w, 3)];
        o.heartbeat_ms = o.election_ms == w->election_ms ? 200 : 50;
    }
    n->life++;
    n->r = fc_raft_new(&o, &d->state, clock_of(w, id));
    n->effects = d->copy.effects;
    for (uint64_t i = d->state.base + 1; d->state.base && i <= d->last; i++)
        fc_raft_load(n->r, &d->entries[i]);
    if (!n->effects.index && d->state.members.len)
        n->effects.index = 1; /* a new group begins behind an entry that did nothing */
    schedule(w, (event){.at = w->now + 1 + pick(w, TICK_MS), .kind = TICK, .node = id, .life = n->life});
    end_turn(w, id);
}

static void crash(world *w, uint32_t id, bool power)
{
    node *n = &w->nodes[id];
    end_writes(w, n, power);
    fc_raft_free(n->r);
    n->r = NULL;
    n->has_fresh = false;
    n->life++;
    for (uint32_t i = 0; i < OPS; i++)
        if (w->ops[i].node == id)
            w->ops[i].id = 0;
}

#endif
