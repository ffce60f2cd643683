/* Add-wins observed-remove set (OR-Set). */
#include "members.h"

static int by_bytes(const void *a, const void *b)
{
    return fc_slice_compare(*(const fc_slice *)a, *(const fc_slice *)b);
}

/* Return a sorted, deduplicated copy of `members` and update `count`. Returns NULL if out of memory. */
static fc_slice *sorted(const fc_slice *members, uint32_t *count)
{
    fc_slice *copy = malloc(*count * sizeof *copy);
    if (copy == NULL)
        return NULL;
    memcpy(copy, members, *count * sizeof *copy);
    qsort(copy, *count, sizeof *copy, by_bytes);
    uint32_t kept = 1;
    for (uint32_t i = 1; i < *count; i++)
        if (fc_slice_compare(copy[i], copy[kept - 1]) != 0)
            copy[kept++] = copy[i];
    *count = kept;
    return copy;
}

/* Add to the causal context `seen` the IDs (dots) of the updates that added `members` to the set `body`. Merging a
 * delta with this context cancels those earlier additions. */
static void add_dots_of(context *seen, fc_slice body, const fc_slice *members, uint32_t count)
{
    crdt_split_context(&body); /* Skip the set's own context. */
    /* Both lists are sorted, so walk them side by side. */
    member m;
    for (bool more = crdt_next_member(&body, &m); more && count;) {
        int order = fc_slice_compare(m.text, *members);
        /* A range excludes its start, so (time - 1, time] is exactly one dot. */
        if (order == 0)
            for (fc_stamp dot; crdt_next_dot(&m.dots, &dot);)
                crdt_context_add(seen, (dot_range){dot.actor, dot.time - 1, dot.time});
        if (order <= 0)
            more = crdt_next_member(&body, &m);
        if (order >= 0) {
            members++;
            count--;
        }
    }
}

/* Write to `delta` an update that adds or removes `members`. Each added member takes one timestamp, from `stamp` on. */
static int change(fc_slice local, fc_stamp stamp, const fc_slice *members, uint32_t count, bool add, fc_grow *delta)
{
    fc_slice *unique = sorted(members, &count);
    if (unique == NULL)
        return FC_CRDT_ENOMEM;
    size_t begin = delta->len;
    context seen = crdt_context_empty();
    fc_stamp last = stamp;
    if (add)
        last.time += count - 1;
    /* The update's context covers this actor's new timestamps, and the earlier additions of `members`, which it thereby
     * cancels. */
    crdt_add_own_range(&seen, body_of(local), last);
    add_dots_of(&seen, body_of(local), unique, count);
    crdt_context_normalize(&seen);
    bool written = crdt_put_kind(delta, FC_CRDT_SET) && crdt_context_write(&seen, delta);
    for (uint32_t i = 0; add && written && i < count; i++) {
        fc_stamp dot = {stamp.time + i, stamp.actor};
        written = crdt_put_text(delta, unique[i]) && crdt_put_dot(delta, dot) && crdt_put_end(delta);
    }
    crdt_context_free(&seen);
    free(unique);
    if (written)
        return 0;
    delta->len = begin;
    return FC_CRDT_ENOMEM;
}

int fc_set_add(fc_slice local, fc_stamp stamp, const fc_slice *members, uint32_t count, fc_grow *delta)
{
    return change(local, stamp, members, count, /*add=*/true, delta);
}

int fc_set_remove(fc_slice local, fc_stamp stamp, const fc_slice *members, uint32_t count, fc_grow *delta)
{
    return change(local, stamp, members, count, /*add=*/false, delta);
}
