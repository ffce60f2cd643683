/* Which keys there are: part by part, in the order in which they lie on the disk. */
#include "internal.h"

#define STEP_KEYS 1000u /* looked at in one call, deleted ones too: others wait meanwhile */
#define STEP_BYTES (1u << 20)

/* 1: there may be more, behind `last`. */
static int walk(const available *a, leaf_scan *l, fc_resp_out *names, uint64_t *count, fc_grow *last)
{
    int more;
    for (size_t seen = 1, bytes = 0; (more = leaf_next(l)) == 1; seen++) {
        if (fc_crdt_exists(l->state, a->wall_ms)) {
            fc_resp_put_blob(names, l->key.p, l->key.n);
            ++*count;
        }
        if (seen == STEP_KEYS || (bytes += l->key.n + l->state.n) >= STEP_BYTES)
            return fc_grow_add(last, l->key.p, l->key.n) ? 1 : -ENOMEM;
    }
    return more;
}

int fc_available_list(available *a, const fc_available_space *of, uint32_t number, fc_slice after, fc_resp_out *out)
{
    part *p = &a->spaces[of - a->options.spaces].parts[number];
    if (!p->holds || !p->joined)
        return -EREMOTE;
    leaf_scan l;
    int result = part_open(a, p, after, &l);
    if (result)
        return result;
    fc_resp_out names = fc_resp_out_growing(2ull * STEP_BYTES + FC_KEY_MAX, 2);
    fc_grow last;
    fc_grow_init(&last, FC_KEY_MAX);
    uint64_t count = 0;
    result = walk(a, &l, &names, &count, &last);
    leaf_close(&l);
    result = names.failed ? -ENOMEM : result;
    if (result >= 0) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2 + count);
        fc_resp_put_integer(out, quorum_of(p, false));
        fc_resp_put_blob(out, result ? last.p : "", last.len);
        if (count)
            fc_resp_put_raw(out, names.p, names.n);
    }
    fc_resp_out_free(&names);
    fc_grow_reset(&last, 0);
    return result < 0 ? result : 0;
}
