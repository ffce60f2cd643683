/* Hinted handoff: writes that a replica missed are sent when it reconnects, and kept until it acknowledges them. */
#include "internal.h"

/* Length of the header of a hint's key. The header is one byte: the index of the key's prefix in options.spaces. */
#define HEAD 1u

void leaderless_add_hint(leaderless *a, uint64_t id, const partition *p, fc_slice key, fc_slice delta)
{
    node *n = leaderless_find_node(a, id);
    if (!n)
        return;
    if (!n->hints)
        n->hints = fc_hints_new(&(fc_hints_options){a->options.hint_bytes, a->options.hint_age_ms, a->options.secret});
    a->key_buffer.len = 0;
    if (n->hints && fc_grow_add(&a->key_buffer, &(char){(char)(p->keyspace - a->spaces)}, HEAD) &&
        fc_grow_add(&a->key_buffer, key.p, key.n))
        fc_hints_add(n->hints, a->now_ms, slice_of(&a->key_buffer), delta);
}

static void send_hint(leaderless *a, node *n, fc_hint *hint)
{
    const fc_slice key = {hint->key.p + HEAD, hint->key.n - HEAD};
    const partition *p = leaderless_partition_of(&a->spaces[(uint8_t)hint->key.p[0]], key);
    /* Drop the hint if its target no longer replicates the key. Anti-entropy updates the new replicas. */
    if (!leaderless_is_replica(p, n->id)) {
        fc_hint_free(hint);
        return;
    }
    uint64_t id = ++a->last_id;
    n->sent[n->sent_count++] = (hint_sent){hint, id, a->now_ms + a->options.timeout_ms};
    leaderless_send_merge(a, n->id, id, p, key, hint->state);
}

static void send_hints(leaderless *a, node *n)
{
    fc_hint *hint;
    for (uint32_t i = n->sent_count; i-- > 0;)
        if (n->sent[i].until_ms <= a->now_ms) {
            fc_hints_requeue(n->hints, n->sent[i].hint);
            n->sent[i] = n->sent[--n->sent_count];
        }
    while (n->connected && n->sent_count < HINTS_IN_FLIGHT && (hint = fc_hints_pop(n->hints, a->now_ms)))
        send_hint(a, n, hint);
}

void leaderless_hints_tick(leaderless *a)
{
    for (uint32_t i = 0; i < a->nodes_count; i++)
        if (a->nodes[i].hints)
            send_hints(a, &a->nodes[i]);
}

bool leaderless_ack_hint(leaderless *a, uint64_t from, uint64_t id)
{
    node *n = leaderless_find_node(a, from);
    for (uint32_t i = 0; n && i < n->sent_count; i++)
        if (n->sent[i].id == id) {
            fc_hint_free(n->sent[i].hint);
            n->sent[i] = n->sent[--n->sent_count];
            a->stats.hints_delivered++;
            return true;
        }
    return false;
}

void leaderless_free_hints(node *n)
{
    while (n->sent_count)
        fc_hint_free(n->sent[--n->sent_count].hint);
    fc_hints_free(n->hints);
    n->hints = NULL;
}
