/* Values of which concurrent ones stay side by side. */
#include "members.h"

fc_slice fc_siblings_seen(fc_slice state)
{
    fc_slice body = body_of(state);
    return take_context(&body);
}

uint64_t fc_siblings_latest(fc_slice seen)
{
    context known;
    context_begin(&known);
    context_read(&known, &seen);
    uint64_t latest = known.error ? 0 : context_latest(&known);
    context_end(&known);
    return latest;
}

/* How many values of mine were not seen, and are not this one. */
static uint32_t count_unseen(fc_slice mine, const context *seen, const fc_slice *value)
{
    fc_slice rest = body_of(mine);
    take_context(&rest);
    uint32_t count = 0;
    for (member m; next_member(&rest, &m);) {
        bool unseen = false;
        for (fc_stamp dot; !unseen && next_dot(&m.dots, &dot);)
            unseen = !context_knows(seen, dot);
        count += unseen && compare_bytes(m.text, *value) != 0;
    }
    return count;
}

/* value: NULL for a deletion. */
static int refuse(fc_slice mine, const context *seen, fc_stamp stamp, const fc_slice *value, uint32_t siblings_max)
{
    if (seen->error)
        return seen->error;
    if (context_latest(seen) >= stamp.time)
        return FC_CRDT_EFUTURE;
    return value && count_unseen(mine, seen, value) >= siblings_max ? FC_CRDT_EFULL : 0;
}

static int replace(fc_slice mine, fc_slice seen_text, fc_stamp stamp, const fc_slice *value, uint32_t siblings_max,
                   fc_grow *delta)
{
    size_t begin = delta->len;
    context seen;
    context_begin(&seen);
    context_read(&seen, &seen_text);
    int error = seen_text.n ? FC_CRDT_EFORMAT : refuse(mine, &seen, stamp, value, siblings_max);
    if (!error) {
        add_own(&seen, body_of(mine), stamp);
        context_settle(&seen);
        bool written = put_kind(delta, FC_CRDT_SIBLINGS) && context_write(&seen, delta) &&
                       (!value || (put_text(delta, *value) && put_dot(delta, stamp) && put_number(delta, 0)));
        error = written ? 0 : FC_CRDT_ENOMEM;
    }
    context_end(&seen);
    if (error)
        delta->len = begin;
    return error;
}

int fc_siblings_write(fc_slice mine, fc_slice seen, fc_stamp stamp, fc_slice value, uint32_t siblings_max,
                      fc_grow *delta)
{
    return replace(mine, seen, stamp, &value, siblings_max, delta);
}

int fc_siblings_delete(fc_slice mine, fc_slice seen, fc_stamp stamp, fc_grow *delta)
{
    return replace(mine, seen, stamp, NULL, 0, delta);
}
