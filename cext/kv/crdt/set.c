/* Sets, of whose members an addition that a removal has not seen stays. */
#include "members.h"

static int by_bytes(const void *a, const void *b) { return compare_bytes(*(const fc_slice *)a, *(const fc_slice *)b); }

/* In order, each once. NULL: no memory. */
static fc_slice *sorted(const fc_slice *members, uint32_t *count)
{
    fc_slice *all = malloc(*count * sizeof *all);
    if (all == NULL)
        return NULL;
    memcpy(all, members, *count * sizeof *all);
    qsort(all, *count, sizeof *all, by_bytes);
    uint32_t kept = 1;
    for (uint32_t i = 1; i < *count; i++)
        if (compare_bytes(all[i], all[kept - 1]) != 0)
            all[kept++] = all[i];
    *count = kept;
    return all;
}

/* Both take the place of what is known of these members: so a removal wins over additions it has seen, and an addition
 * leaves one dot where there were many. */
static void add_dots_of(context *seen, fc_slice body, const fc_slice *members, uint32_t count)
{
    take_context(&body);
    member m;
    for (bool more = next_member(&body, &m); more && count;) {
        int order = compare_bytes(m.text, *members);
        if (order == 0)
            for (fc_stamp dot; next_dot(&m.dots, &dot);)
                context_add(seen, (known){dot.actor, dot.time - 1, dot.time});
        if (order <= 0)
            more = next_member(&body, &m);
        if (order >= 0) {
            members++;
            count--;
        }
    }
}

static int change(fc_slice mine, fc_stamp stamp, const fc_slice *members, uint32_t count, bool add, fc_grow *delta)
{
    fc_slice *all = sorted(members, &count);
    if (all == NULL)
        return FC_CRDT_ENOMEM;
    size_t begin = delta->len;
    context seen;
    context_begin(&seen);
    add_own(&seen, body_of(mine), (fc_stamp){stamp.time + (add ? count - 1 : 0), stamp.actor});
    add_dots_of(&seen, body_of(mine), all, count);
    context_settle(&seen);
    bool written = put_kind(delta, FC_CRDT_SET) && context_write(&seen, delta);
    for (uint32_t i = 0; add && written && i < count; i++)
        written =
            put_text(delta, all[i]) && put_dot(delta, (fc_stamp){stamp.time + i, stamp.actor}) && put_number(delta, 0);
    context_end(&seen);
    free(all);
    if (written)
        return 0;
    delta->len = begin;
    return FC_CRDT_ENOMEM;
}

int fc_set_add(fc_slice mine, fc_stamp stamp, const fc_slice *members, uint32_t count, fc_grow *delta)
{
    return change(mine, stamp, members, count, true, delta);
}

int fc_set_remove(fc_slice mine, fc_stamp stamp, const fc_slice *members, uint32_t count, fc_grow *delta)
{
    return change(mine, stamp, members, count, false, delta);
}
