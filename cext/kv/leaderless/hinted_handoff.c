/* Hints: what a node has missed is sent to it when it is there again, and kept until it says that it has it. */
#include "internal.h"

/* A hint's key is that of its space's place in the options, and the key. */
#define HEAD 1u

static void begin_hints(available *a, node *n)
{
    const fc_hints_options options = {a->options.hint_bytes, a->options.hint_age_ms, a->options.secret};
    if (!n->hints)
        n->hints = fc_hints_new(&options);
}

void hint_for(available *a, uint64_t id, const part *p, fc_slice key, fc_slice delta)
{
    node *n = node_of(a, id);
    if (!n)
        return;
    begin_hints(a, n);
    a->place.len = 0;
    if (n->hints && fc_grow_add(&a->place, &(char){(char)(p->of - a->spaces)}, HEAD) &&
        fc_grow_add(&a->place, key.p, key.n))
        fc_hints_add(n->hints, a->now_ms, slice_of(&a->place), delta);
}

static void send_hint(available *a, node *n, fc_hint *hint)
{
    const fc_slice key = {hint->key.p + HEAD, hint->key.n - HEAD};
    const part *p = part_of(&a->spaces[(uint8_t)hint->key.p[0]], key);
    if (!holder_of(p, n->id)) { /* any more: those who are have been told, or compare */
        fc_hint_free(hint);
        return;
    }
    uint64_t id = ++a->last_id;
    n->sent[n->sent_count++] = (hint_sent){hint, id, a->now_ms + a->options.answer_ms};
    message_begin(a, MERGE);
    say_number(a, id);
    say_place(a, p);
    say_bytes(a, key);
    say_bytes(a, hint->state);
    message_send(a, n->id);
}

static void send_some(available *a, node *n)
{
    fc_hint *hint;
    for (uint32_t i = n->sent_count; i-- > 0;)
        if (n->sent[i].until_ms <= a->now_ms) {
            fc_hints_give_back(n->hints, n->sent[i].hint);
            n->sent[i] = n->sent[--n->sent_count];
        }
    while (n->connected && n->sent_count < HINTS_SENT && (hint = fc_hints_take(n->hints, a->now_ms)))
        send_hint(a, n, hint);
}

void hand_off_turn(available *a)
{
    for (uint32_t i = 0; i < a->nodes_count; i++)
        if (a->nodes[i].hints)
            send_some(a, &a->nodes[i]);
}

bool hint_merged(available *a, uint64_t from, uint64_t id)
{
    node *n = node_of(a, from);
    for (uint32_t i = 0; n && i < n->sent_count; i++)
        if (n->sent[i].id == id) {
            fc_hint_free(n->sent[i].hint);
            n->sent[i] = n->sent[--n->sent_count];
            a->stats.hints_delivered++;
            return true;
        }
    return false;
}

void node_end(node *n)
{
    while (n->sent_count)
        fc_hint_free(n->sent[--n->sent_count].hint);
    fc_hints_free(n->hints);
    n->hints = NULL;
}
