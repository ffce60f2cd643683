/* Which nodes have which part of a space, and what becomes of parts when nodes come and go. */
#include "fc/base/crc16.h"
#include "fc/base/varint.h"
#include "fc/ds/rendezvous.h"
#include "internal.h"

#define OFFER_MS 1000u

/* --- looking ------------------------------------------------------------------------------------------------------ */

part *part_of(space *of, fc_slice key) { return &of->parts[fc_crc16_slot(key.p, key.n) * PARTS / FC_CRC16_SLOTS]; }

partner *partner_of(part *p, uint64_t id)
{
    for (uint32_t i = 0; i < p->partners_count; i++)
        if (p->partners[i].id == id)
            return &p->partners[i];
    return NULL;
}

bool holder_of(const part *p, uint64_t id)
{
    for (uint32_t i = 0; i < p->holders_count; i++)
        if (p->holders[i] == id)
            return true;
    return false;
}

node *node_of(const available *a, uint64_t id)
{
    for (uint32_t i = 0; i < a->nodes_count; i++)
        if (a->nodes[i].id == id)
            return (node *)&a->nodes[i];
    return NULL;
}

bool is_connected(const available *a, uint64_t id)
{
    const node *n = node_of(a, id);
    return n && n->connected;
}

uint32_t quorum_of(const part *p, bool writes)
{
    const fc_quorum *q = &p->of->settings->quorum;
    uint32_t needed = writes ? q->w : q->r;
    return needed < p->holders_count ? needed : p->holders_count;
}

/* --- on the disk: horizon, flags, partners ------------------------------------------------------------------------ */

enum { HOLDS = 1, JOINED = 2 };

void part_write(fc_batch *b, const part *p)
{
    char key[FC_AVAILABLE_PREFIX + 1], text[(FC_HORIZON_PEERS + 2) * FC_VARINT64_MAX];
    size_t n = strlen(p->of->settings->prefix);
    memcpy(key, p->of->settings->prefix, n);
    key[n] = (char)p->number;
    char *end = fc_put_varint(text, p->horizon.horizon);
    end = fc_put_varint(end, (p->holds ? HOLDS : 0) | (p->joined ? JOINED : 0));
    for (uint32_t i = 0; i < p->partners_count; i++)
        end = fc_put_varint(end, p->partners[i].id);
    fc_batch_put(b, 0, (fc_slice){key, n + 1}, (fc_slice){text, (size_t)(end - text)}, 0);
}

static void tell_horizon(part *p)
{
    uint64_t ids[FC_HORIZON_PEERS];
    for (uint32_t i = 0; i < p->partners_count; i++)
        ids[i] = p->partners[i].id;
    fc_horizon_set_peers(&p->horizon, ids, p->partners_count);
}

bool part_read(part *p, fc_slice text)
{
    uint64_t horizon = take_number(&text), flags = take_number(&text), id;
    fc_horizon_begin(&p->horizon, horizon);
    p->saved_horizon = horizon;
    p->holds = flags & HOLDS;
    p->joined = flags & JOINED;
    while (text.n && (id = take_number(&text)) && p->partners_count < FC_HORIZON_PEERS)
        p->partners[p->partners_count++] = (partner){.id = id};
    tell_horizon(p);
    return text.p && text.n == 0;
}

/* --- who has what ------------------------------------------------------------------------------------------------- */

static void draw(const available *a, part *p)
{
    uint64_t hashes[FC_AVAILABLE_NODES], ids[FC_AVAILABLE_NODES];
    fc_rendezvous_nodes all = {.id = hashes, .equal = true};
    fc_rendezvous_pick order[FC_QUORUM_REPLICAS];
    for (uint32_t i = 0; i < a->nodes_count; i++)
        if (!a->nodes[i].leaves) {
            ids[all.n] = a->nodes[i].id;
            hashes[all.n++] = fc_hash_mix(a->nodes[i].id);
        }
    p->holders_count = fc_rendezvous_find_n(&all, fc_hash_mix(p->number + 1), all.n, order, p->of->settings->quorum.n);
    for (uint32_t i = 0; i < p->holders_count; i++)
        p->holders[i] = ids[order[i].node];
}

/* Who had the part may know what nobody else does: he stays a partner until he has given it away. Who gets one asks all
 * nodes, as he does not know who had it. */
static bool is_partner(const part *before, const part *p, const node *n)
{
    if (holder_of(p, n->id))
        return true;
    return p->holds && (!p->joined || partner_of((part *)before, n->id));
}

static void choose_partners(available *a, part *p, bool anew)
{
    const part before = *p;
    p->partners_count = 0;
    for (uint32_t i = 0; i < a->nodes_count; i++) {
        const node *n = &a->nodes[i];
        if (n->id == a->options.id || !is_partner(&before, p, n))
            continue;
        const partner *old = anew ? NULL : partner_of((part *)&before, n->id);
        p->partners[p->partners_count++] = old ? *old : (partner){.id = n->id};
    }
    tell_horizon(p);
}

static void assign(available *a, part *p)
{
    bool held = p->holds;
    draw(a, p);
    p->holds = holder_of(p, a->options.id);
    if (!p->holds && !p->tree)
        return;
    if (!p->tree)
        p->tree = fc_hash_tree_new(LEVELS, a->options.secret);
    if (!p->tree) { /* no memory: as if it were somewhere else, until nodes change again */
        p->holds = false;
        return;
    }
    if (p->holds && !(held && p->joined))
        p->joined = a->nodes_count == 1;
    choose_partners(a, p, held != p->holds);
    data_save_part(a, p);
}

static void compare_soon(available *a, uint64_t with)
{
    for (uint32_t s = 0; s < a->options.spaces_count; s++)
        for (uint32_t i = 0; i < PARTS; i++) {
            partner *q = partner_of(&a->spaces[s].parts[i], with);
            if (q)
                q->compare_ms = a->now_ms;
        }
}

/* The node as it was, with what waits for it. */
static node take_node(available *a, uint64_t id)
{
    node *old = node_of(a, id), n = {.id = id};
    if (old) {
        n = *old;
        old->hints = NULL;
        old->sent_count = 0;
    }
    return n;
}

void fc_available_nodes(available *a, const fc_available_node *nodes, uint32_t count)
{
    node next[FC_AVAILABLE_NODES];
    bool same = count == a->nodes_count;
    for (uint32_t i = 0; i < count; i++) {
        const node *old = node_of(a, nodes[i].id);
        same = same && old && old->leaves == nodes[i].leaves;
    }
    for (uint32_t i = 0; i < count; i++) {
        bool was_connected = is_connected(a, nodes[i].id);
        next[i] = take_node(a, nodes[i].id);
        next[i].connected = nodes[i].connected || nodes[i].id == a->options.id;
        next[i].leaves = nodes[i].leaves;
        if (next[i].connected && !was_connected)
            compare_soon(a, next[i].id);
        if (!a->wall_checked_ms && next[i].connected && (next[i].id != a->options.id || count == 1))
            a->wall_checked_ms = a->now_ms + a->options.ahead_ms;
    }
    for (uint32_t i = 0; i < a->nodes_count; i++)
        node_end(&a->nodes[i]);
    memcpy(a->nodes, next, count * sizeof *next);
    a->nodes_count = count;
    if (same)
        return;
    for (uint32_t s = 0; s < a->options.spaces_count; s++)
        for (uint32_t i = 0; i < PARTS; i++)
            assign(a, &a->spaces[s].parts[i]);
}

/* --- parts that move ---------------------------------------------------------------------------------------------- */

static bool all_met(const part *p)
{
    for (uint32_t i = 0; i < p->partners_count; i++)
        if (!p->partners[i].met)
            return false;
    return true;
}

void partner_met(available *a, part *p, uint64_t id, bool gives)
{
    partner *q = partner_of(p, id);
    if (!q || !p->holds)
        return;
    q->met = true;
    bool joins = !p->joined && all_met(p);
    p->joined |= joins;
    if (gives && !holder_of(p, id)) {
        message_begin(a, TAKEN);
        say_place(a, p);
        message_send(a, id);
        if (p->joined && !joins)
            *q = p->partners[--p->partners_count];
    }
    for (uint32_t i = p->partners_count; joins && i-- > 0;)
        if (!holder_of(p, p->partners[i].id))
            p->partners[i] = p->partners[--p->partners_count];
    if (joins || gives) {
        tell_horizon(p);
        data_save_part(a, p);
    }
}

void hear_taken(available *a, uint64_t from, fc_slice text)
{
    part *p = take_place(a, &text);
    partner *q = p && !p->holds ? partner_of(p, from) : NULL;
    if (q)
        q->met = true;
}

/* Of who is to give away a part of which we do not know that he has it. */
void hear_offer(available *a, uint64_t from, fc_slice text)
{
    part *p = take_place(a, &text);
    if (!p || !p->holds || !node_of(a, from) || partner_of(p, from) || p->partners_count == FC_HORIZON_PEERS)
        return;
    p->partners[p->partners_count++] = (partner){.id = from};
    tell_horizon(p);
    data_save_part(a, p);
}

static void offer(available *a, part *p)
{
    for (uint32_t i = 0; i < p->partners_count; i++)
        if (!p->partners[i].met && is_connected(a, p->partners[i].id)) {
            message_begin(a, OFFER);
            say_place(a, p);
            message_send(a, p->partners[i].id);
        }
}

void placement_turn(available *a)
{
    if (a->now_ms < a->offer_ms)
        return;
    a->offer_ms = a->now_ms + OFFER_MS;
    for (uint32_t s = 0; s < a->options.spaces_count; s++)
        for (uint32_t i = 0; i < PARTS; i++) {
            part *p = &a->spaces[s].parts[i];
            if (p->holds || !p->tree || !p->partners_count)
                continue;
            if (all_met(p))
                data_drop(a, p);
            else
                offer(a, p);
        }
}
