/* Encoding of a group's persistent state and log entries as WAL records. docs/kv/peers.md describes the format. */
#include <string.h>

#include "fc/base/varint.h"
#include "internal.h"

#define MEMBERS_MAX 256u

bool raft_save_head_write(fc_grow *out, const save_head *s)
{
    if (!fc_grow_reserve(out, SAVE_HEAD))
        return false;
    char members[MEMBERS_MAX], *p = out->p + out->len;
    int n = fc_raft_members_write(&s->state.members, members, sizeof members);
    /* Pack the `recovering` flag (bit 0) and promise_ms (the higher bits) into one integer. */
    uint64_t promise_recovers = (uint64_t)s->state.promise_ms << 1 | s->state.recovering;
    const uint64_t fields[] = {s->number,
                               s->state.current_term,
                               s->state.voted_for,
                               s->state.commit_index,
                               s->state.snapshot_index,
                               s->state.snapshot_term,
                               s->first,
                               s->last,
                               s->count,
                               s->state.boot_id,
                               s->state.loss_count,
                               promise_recovers,
                               (uint64_t)n};
    for (size_t i = 0; i < FC_ARRAY_LEN(fields); i++)
        p = fc_put_varint(p, fields[i]);
    memcpy(p, members, (size_t)n);
    out->len = (size_t)(p - out->p) + (size_t)n;
    return true;
}

const char *raft_save_head_read(save_head *s, const char *p, const char *end)
{
    uint32_t n = 0, promise_recovers = 0;
    uint64_t *const fields[] = {&s->number,
                                &s->state.current_term,
                                &s->state.voted_for,
                                &s->state.commit_index,
                                &s->state.snapshot_index,
                                &s->state.snapshot_term,
                                &s->first,
                                &s->last};
    for (size_t i = 0; i < FC_ARRAY_LEN(fields); i++)
        if (!(p = fc_get_varint(p, end, fields[i])))
            return NULL;
    if (!(p = fc_get_varint32(p, end, &s->count)) || !(p = fc_get_varint(p, end, &s->state.boot_id)) ||
        !(p = fc_get_varint(p, end, &s->state.loss_count)) || !(p = fc_get_varint32(p, end, &promise_recovers)) ||
        !(p = fc_get_varint32(p, end, &n)) || n > (size_t)(end - p) ||
        fc_raft_members_read(&s->state.members, p, n) < 0 || !s->number || s->first + s->count > s->last + 1)
        return NULL;
    s->state.recovering = promise_recovers & 1;
    s->state.promise_ms = promise_recovers >> 1;
    return p + n;
}
