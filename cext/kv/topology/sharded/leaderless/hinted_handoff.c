/* Hinted handoff: writes that a replica missed are sent when it reconnects, and kept until it acknowledges them. */
#include "internal.h"

/* Length of the header of a hint's key. The header is one byte: the index of the key's prefix in options.spaces. */
#define HEAD 1u

/* Queue a write that node `id` has missed, for delivery when it is reachable. If out of memory, the hint is dropped,
 * and anti-entropy delivers the write instead. */
void leaderless_add_hint(leaderless *self, uint64_t id, const partition *p, fc_slice key, fc_slice delta)
{
    node *target = leaderless_find_node(self, id);
    if (!target)
        return;
    if (!target->hints)
        target->hints = fc_hints_new(
            &(fc_hints_options){self->options.hint_bytes, self->options.hint_age_ms, self->options.secret});
    if (!target->hints)
        return;
    /* A hint's key is the index of the keyspace, followed by the user's key. */
    char space_index = (char)(p->keyspace - self->spaces);
    self->key_buffer.len = 0;
    if (fc_grow_add(&self->key_buffer, &space_index, HEAD) && fc_grow_add(&self->key_buffer, key.p, key.n))
        fc_hints_add(target->hints, self->now_ms, slice_of(&self->key_buffer), delta);
}

/* Send a hint to its node, and keep it among those in flight until it is acknowledged. */
static void send_hint(leaderless *self, node *target, fc_hint *hint)
{
    /* A hint's key is the index of the keyspace, followed by the user's key. */
    const fc_slice key = {hint->key.p + HEAD, hint->key.n - HEAD};
    uint8_t space_index = (uint8_t)hint->key.p[0];
    const partition *p = leaderless_partition_of(&self->spaces[space_index], key);
    /* Drop the hint if its target no longer replicates the key. Anti-entropy updates the new replicas. */
    if (!leaderless_is_replica(p, target->id)) {
        fc_hint_free(hint);
        return;
    }
    uint64_t id = ++self->last_id;
    target->sent[target->sent_count++] =
        (hint_sent){.hint = hint, .id = id, .until_ms = self->now_ms + self->options.timeout_ms};
    leaderless_send_merge(self, target->id, id, p, key, hint->state);
}

/* Requeue the hints that the node has not acknowledged in time, and send as many as may be in flight. */
static void send_hints(leaderless *self, node *target)
{
    /* The loop runs backwards, because a removed element is replaced by the last one. */
    for (uint32_t i = target->sent_count; i-- > 0;)
        if (target->sent[i].until_ms <= self->now_ms) {
            fc_hints_requeue(target->hints, target->sent[i].hint);
            target->sent[i] = target->sent[--target->sent_count];
        }
    while (target->connected && target->sent_count < HINTS_IN_FLIGHT) {
        fc_hint *hint = fc_hints_pop(target->hints, self->now_ms);
        if (!hint)
            break;
        send_hint(self, target, hint);
    }
}

void leaderless_hints_tick(leaderless *self)
{
    for (uint32_t i = 0; i < self->nodes_count; i++)
        if (self->nodes[i].hints)
            send_hints(self, &self->nodes[i]);
}

bool leaderless_ack_hint(leaderless *self, uint64_t from, uint64_t id)
{
    node *target = leaderless_find_node(self, from);
    if (!target)
        return false;
    for (uint32_t i = 0; i < target->sent_count; i++)
        if (target->sent[i].id == id) {
            fc_hint_free(target->sent[i].hint);
            target->sent[i] = target->sent[--target->sent_count];
            self->stats.hints_delivered++;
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
