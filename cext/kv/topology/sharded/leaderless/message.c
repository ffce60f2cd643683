/* Peer message format: a kind byte, the sender's hybrid logical time, then the fields listed in internal.h. The time is
 * no earlier than any timestamp in the message. Integers are varints, and byte strings are length-prefixed. */
#include "fc/base/varint.h"
#include "internal.h"

void leaderless_message_begin(leaderless *self, message_kind kind)
{
    self->message.len = 0;
    self->message_ok = fc_grow_add(&self->message, &(char){(char)kind}, 1);
    leaderless_put_varint(self, self->clock.last);
}

void leaderless_put_varint(leaderless *self, uint64_t v)
{
    char encoded[FC_VARINT64_MAX];
    self->message_ok &= fc_grow_add(&self->message, encoded, (size_t)(fc_put_varint(encoded, v) - encoded));
}

void leaderless_put_bytes(leaderless *self, fc_slice bytes)
{
    leaderless_put_varint(self, bytes.n);
    self->message_ok &= fc_grow_add(&self->message, bytes.p, bytes.n);
}

void leaderless_put_partition(leaderless *self, const partition *p)
{
    leaderless_put_varint(self, p->keyspace->name);
    leaderless_put_varint(self, p->number);
}

void leaderless_message_send(leaderless *self, uint64_t to)
{
    if (self->message_ok)
        self->options.send(self->options.owner, to, slice_of(&self->message));
    fc_grow_reset(&self->message, MESSAGE_KEPT);
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

uint64_t leaderless_get_varint(fc_slice *message)
{
    uint64_t value = 0;
    const char *end = message->p + message->n;
    const char *p = message->n ? fc_get_varint(message->p, end, &value) : NULL;
    if (!p) {
        *message = (fc_slice){0};
        return 0;
    }
    *message = (fc_slice){p, (size_t)(end - p)};
    return value;
}

/* Decode a length-prefixed string and advance *message. On truncated input, message->p becomes NULL. */
fc_slice leaderless_get_bytes(fc_slice *message)
{
    uint64_t n = leaderless_get_varint(message);
    if (!message->p || n > message->n) {
        *message = (fc_slice){0};
        return *message;
    }
    fc_slice bytes = {message->p, n};
    *message = (fc_slice){message->p + n, message->n - n};
    return bytes;
}

/* Decode a keyspace's name and a partition number, and advance *message. Returns NULL if this node has no such
 * partition. */
partition *leaderless_get_partition(leaderless *self, fc_slice *message)
{
    uint64_t name = leaderless_get_varint(message);
    uint64_t number = leaderless_get_varint(message);
    if (message->p && number < PARTITIONS) {
        for (uint32_t i = 0; i < self->options.spaces_count; i++)
            if (self->spaces[i].name == name || self->spaces[i].alternate_name == name)
                return &self->spaces[i].partitions[number];
    }
    self->stats.rejected_messages++;
    return NULL;
}

/* A sender with another secret uses the keyspace's alternate name, which leaderless_get_partition accepts too. So the
 * name is decoded a second time here, and must be the primary one. */
partition *leaderless_get_sync_partition(leaderless *self, fc_slice *message)
{
    fc_slice unread = *message;
    partition *p = leaderless_get_partition(self, message);
    if (!p)
        return NULL;
    uint64_t name = leaderless_get_varint(&unread);
    return name == p->keyspace->name ? p : NULL;
}

bool leaderless_validate_state(leaderless *self, const partition *p, fc_slice state)
{
    uint64_t latest = fc_hlc_latest(&self->clock, self->wall_ms); /* A later timestamp makes the state invalid. */
    bool valid = state.n == 0 || fc_crdt_check(state, p->keyspace->settings->kind, latest) == 0;
    if (!valid)
        self->stats.rejected_messages++;
    return valid;
}

/* Pass a peer's message to the handler for its kind, after advancing the clock to the sender's. */
void fc_leaderless_receive(leaderless *self, uint64_t from, fc_slice message)
{
    static void (*const HANDLERS[MSG_KIND_COUNT])(leaderless *, uint64_t, fc_slice) = {
        [MSG_READ] = leaderless_on_read,
        [MSG_READ_RESPONSE] = leaderless_on_read_response,
        [MSG_MERGE] = leaderless_on_merge,
        [MSG_MERGE_ACK] = leaderless_on_merge_ack,
        [MSG_FORWARD] = leaderless_on_forward,
        [MSG_FORWARD_REPLY] = leaderless_on_forward_reply,
        [MSG_TREE_REQUEST] = leaderless_on_tree_request,
        [MSG_TREE_RESPONSE] = leaderless_on_tree_response,
        [MSG_LEAF_REQUEST] = leaderless_on_leaf_request,
        [MSG_LEAF_RESPONSE] = leaderless_on_leaf_response,
        [MSG_HANDOFF_OFFER] = leaderless_on_handoff_offer,
        [MSG_HANDOFF_DONE] = leaderless_on_handoff_done,
    };
    uint8_t kind = message.n ? (uint8_t)message.p[0] : 0; /* The kind 0 has no handler. */
    fc_slice fields = message.n ? (fc_slice){message.p + 1, message.n - 1} : message;
    uint64_t sender_clock = leaderless_get_varint(&fields);
    if (!fields.p || kind >= MSG_KIND_COUNT || !HANDLERS[kind] || sender_clock > FC_HLC_MAX) {
        self->stats.rejected_messages++;
        return;
    }
    /* Adopt the peer's hybrid clock however far ahead it is. The peer may have persisted it while a wall clock was
     * wrong, and rejecting its messages would partition the cluster until real time caught up. */
    fc_hlc_advance(&self->clock, sender_clock);
    HANDLERS[kind](self, from, fields);
}
