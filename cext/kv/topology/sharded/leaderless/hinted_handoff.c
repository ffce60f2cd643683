/* Hinted handoff: writes that a replica missed are sent when it reconnects, and kept until it acknowledges them. */
#include "internal.h"

/* Length of the header of a hint's key. The header is one byte: the index of the key's prefix in options.spaces. */
#define HEAD 1u

void leaderless_add_hint(leaderless *a, uint64_t id, const partition *p, fc_slice key, fc_slice delta)
{
    node *target = leaderless_find_node(a, id);
    if (!target)
        return;
    if (!target->hints)
        target->hints =
            fc_hints_new(&(fc_hints_options){a->options.hint_bytes, a->options.hint_age_ms, a->options.secret});
    if (!target->hints)
        return;
    char space_index = (char)(p->keyspace - a->spaces);
    a->key_buffer.len = 0;
    if (fc_grow_add(&a->key_buffer, &space_index, HEAD) && fc_grow_add(&a->key_buffer, key.p, key.n))
        fc_hints_add(target->hints, a->now_ms, slice_of(&a->key_buffer), delta);
}

static void send_hint(leaderless *a, node *target, fc_hint *hint)
{
    const fc_slice key = {hint->key.p + HEAD, hint->key.n - HEAD};
    uint8_t space_index = (uint8_t)hint->key.p[0];
    const partition *p = leaderless_partition_of(&a->spaces[space_index], key);
    /* Drop the hint if its target no longer replicates the key. Anti-entropy updates the new replicas. */
    if (!leaderless_is_replica(p, target->id)) {
        fc_hint_free(hint);
        return;
    }
    uint64_t id = ++a->last_id;
    target->sent[target->sent_count++] = (hint_sent){hint, id, a->now_ms + a->options.timeout_ms};
    leaderless_send_merge(a, target->id, id, p, key, hint->state);
}

/* Requeue the hints that the node has not acknowledged in time, and send as many as may be in flight. */
static void send_hints(leaderless *a, node *target)
{
    for (uint32_t i = target->sent_count; i-- > 0;)
        if (target->sent[i].until_ms <= a->now_ms) {
            fc_hints_requeue(target->hints, target->sent[i].hint);
            target->sent[i] = target->sent[--target->sent_count];
        }
    while (target->connected && target->sent_count < HINTS_IN_FLIGHT) {
        fc_hint *hint = fc_hints_pop(target->hints, a->now_ms);
        if (!hint)
            break;
        send_hint(a, target, hint);
    }
}

void leaderless_hints_tick(leaderless *a)
{
    for (uint32_t i = 0; i < a->nodes_count; i++)
        if (a->nodes[i].hints)
            send_hints(a, &a->nodes[i]);
}

bool leaderless_ack_hint(leaderless *a, uint64_t from, uint64_t id)
{
    node *target = leaderless_find_node(a, from);
    if (!target)
        return false;
    for (uint32_t i = 0; i < target->sent_count; i++)
        if (target->sent[i].id == id) {
            fc_hint_free(target->sent[i].hint);
            target->sent[i] = target->sent[--target->sent_count];
            a->stats.hints_delivered++;
            return true;
        }
    return false;
}

void leaderless_free_hints(node *target)
{
    while (target->sent_count)
        fc_hint_free(target->sent[--target->sent_count].hint);
    fc_hints_free(target->hints);
    target->hints = NULL;
}
