/* Multi-value register, which keeps concurrently written values as siblings. */
#include "members.h"

fc_slice fc_siblings_context(fc_slice state)
{
    fc_slice body = body_of(state);
    return crdt_split_context(&body);
}

uint64_t fc_siblings_latest(fc_slice seen)
{
    context known = crdt_context_read(&seen);
    uint64_t latest = known.error ? 0 : crdt_context_latest(&known);
    crdt_context_free(&known);
    return latest;
}

/* Count the stored values that would survive a write of `value`. A stored value survives if it differs from `value` and
 * the client has not read it, according to the client's causal context `seen`. */
static uint32_t count_unseen(fc_slice local, const context *seen, const fc_slice *value)
{
    fc_slice rest = body_of(local);
    crdt_split_context(&rest);
    uint32_t count = 0;
    for (member m; crdt_next_member(&rest, &m);) {
        bool unseen = false;
        for (fc_stamp dot; !unseen && crdt_next_dot(&m.dots, &dot);)
            unseen = !crdt_context_contains(seen, dot);
        if (unseen && fc_slice_compare(m.text, *value) != 0)
            count++;
    }
    return count;
}

/* Validate the client's causal context and enforce the sibling limit. `value` is NULL for a deletion. */
static int validate_write(fc_slice local, const context *seen, fc_stamp stamp, const fc_slice *value,
                          uint32_t siblings_max)
{
    if (seen->error)
        return seen->error;
    if (crdt_context_latest(seen) >= stamp.time) /* The client claims to have seen a write that is not older. */
        return FC_CRDT_EFUTURE;
    if (value && count_unseen(local, seen, value) >= siblings_max)
        return FC_CRDT_EFULL;
    return 0;
}

/* Write to `delta` an update that replaces the values that the client has seen with `value`, or deletes them if it is
 * NULL. */
static int replace(fc_slice local, fc_slice seen_text, fc_stamp stamp, const fc_slice *value, uint32_t siblings_max,
                   fc_grow *delta)
{
    size_t begin = delta->len;
    context seen = crdt_context_read(&seen_text);
    bool has_trailing_bytes = seen_text.n > 0;
    int error = has_trailing_bytes ? FC_CRDT_EFORMAT : validate_write(local, &seen, stamp, value, siblings_max);
    if (!error) {
        crdt_add_own_range(&seen, body_of(local), stamp);
        crdt_context_normalize(&seen);
        bool written = crdt_put_kind(delta, FC_CRDT_SIBLINGS) && crdt_context_write(&seen, delta);
        if (written && value)
            written = crdt_put_text(delta, *value) && crdt_put_dot(delta, stamp) && crdt_put_end(delta);
        error = written ? 0 : FC_CRDT_ENOMEM;
    }
    crdt_context_free(&seen);
    if (error)
        delta->len = begin;
    return error;
}

int fc_siblings_write(fc_slice local, fc_slice seen, fc_stamp stamp, fc_slice value, uint32_t siblings_max,
                      fc_grow *delta)
{
    return replace(local, seen, stamp, &value, siblings_max, delta);
}

int fc_siblings_delete(fc_slice local, fc_slice seen, fc_stamp stamp, fc_grow *delta)
{
    return replace(local, seen, stamp, NULL, 0, delta);
}
