/* Peer message format: a kind byte, the sender's hybrid logical time, then the fields listed in internal.h. The time is
 * no earlier than any timestamp in the message. Integers are varints, and byte strings are length-prefixed. */
#include "fc/base/varint.h"
#include "internal.h"

void leaderless_message_begin(leaderless *a, message_kind kind)
{
    a->message.len = 0;
    a->message_ok = fc_grow_add(&a->message, &(char){(char)kind}, 1);
    leaderless_put_varint(a, a->clock.last);
}

void leaderless_put_varint(leaderless *a, uint64_t v)
{
    char text[FC_VARINT64_MAX];
    a->message_ok &= fc_grow_add(&a->message, text, (size_t)(fc_put_varint(text, v) - text));
}

void leaderless_put_bytes(leaderless *a, fc_slice bytes)
{
    leaderless_put_varint(a, bytes.n);
    a->message_ok &= fc_grow_add(&a->message, bytes.p, bytes.n);
}

void leaderless_put_partition(leaderless *a, const partition *p)
{
    leaderless_put_varint(a, p->keyspace->name);
    leaderless_put_varint(a, p->number);
}

void leaderless_message_send(leaderless *a, uint64_t to)
{
    if (a->message_ok)
        a->options.send(a->options.owner, to, slice_of(&a->message));
    fc_grow_reset(&a->message, MESSAGE_KEPT);
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

uint64_t leaderless_get_varint(fc_slice *text)
{
    uint64_t value = 0;
    const char *end = text->p + text->n;
    const char *p = text->n ? fc_get_varint(text->p, end, &value) : NULL;
    if (!p) {
        *text = (fc_slice){0};
        return 0;
    }
    *text = (fc_slice){p, (size_t)(end - p)};
    return value;
}

fc_slice leaderless_get_bytes(fc_slice *text)
{
    uint64_t n = leaderless_get_varint(text);
    if (!text->p || n > text->n) {
        *text = (fc_slice){0};
        return *text;
    }
    fc_slice bytes = {text->p, n};
    *text = (fc_slice){text->p + n, text->n - n};
    return bytes;
}

partition *leaderless_get_partition(leaderless *a, fc_slice *text)
{
    uint64_t name = leaderless_get_varint(text);
    uint64_t number = leaderless_get_varint(text);
    if (text->p && number < PARTITIONS) {
        for (uint32_t i = 0; i < a->options.spaces_count; i++)
            if (a->spaces[i].name == name || a->spaces[i].alternate_name == name)
                return &a->spaces[i].partitions[number];
    }
    a->stats.rejected_messages++;
    return NULL;
}

partition *leaderless_get_sync_partition(leaderless *a, fc_slice *text)
{
    fc_slice front = *text;
    partition *p = leaderless_get_partition(a, text);
    if (!p)
        return NULL;
    uint64_t name = leaderless_get_varint(&front);
    return name == p->keyspace->name ? p : NULL;
}

bool leaderless_validate_state(leaderless *a, const partition *p, fc_slice state)
{
    uint64_t latest = fc_hlc_latest(&a->clock, a->wall_ms);
    bool valid = state.n == 0 || fc_crdt_check(state, p->keyspace->settings->kind, latest) == 0;
    if (!valid)
        a->stats.rejected_messages++;
    return valid;
}

void fc_leaderless_receive(leaderless *a, uint64_t from, fc_slice text)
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
    uint8_t kind = text.n ? (uint8_t)text.p[0] : 0;
    fc_slice rest = text.n ? (fc_slice){text.p + 1, text.n - 1} : text;
    uint64_t time = leaderless_get_varint(&rest);
    if (!rest.p || kind >= MSG_KIND_COUNT || !HANDLERS[kind] || time > FC_HLC_MAX) {
        a->stats.rejected_messages++;
        return;
    }
    /* Adopt the peer's hybrid clock however far ahead it is. The peer may have persisted it while a wall clock was
     * wrong, and rejecting its messages would partition the cluster until real time caught up. */
    fc_hlc_advance(&a->clock, time);
    HANDLERS[kind](a, from, rest);
}
