/* Sorted set pop commands, including their blocking versions. */
#include "commands.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/zset.h"

typedef enum shape { FLAT, PAIRS } shape; /* Reply layout: a flat array, or [member, score] pairs. */

static void pop_members(edit *x, bool last, uint32_t n, shape layout, fc_resp_out *out)
{
    zset *z = x->value;
    uint32_t count = zset_count(z);
    zset_item item;
    zset_iter w = zset_from(z, last ? count - 1 : 0, last);
    for (uint32_t i = 0; i < n && zset_next(&w, &item); i++) {
        if (layout == PAIRS)
            fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
        ks_reply_text(out, item.name);
        fc_resp_put_double(out, item.score);
    }
    zset_remove_ranks(z, last ? count - n : 0, last ? count : n);
    edit_end_with_event(x, n > 0, last ? "zpopmax" : "zpopmin");
}

static uint32_t at_most(const edit *x, int64_t count)
{
    uint32_t size = zset_count(x->value);
    return count < size ? (uint32_t)count : size;
}

/* Implements `ZPOPMIN key [count]`, or ZPOPMAX if `last` is set. */
static int pop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out, bool last)
{
    int64_t count = 1;
    if (argc > 3)
        return ks_reply_syntax(out);
    if (argc == 3 && !ks_read_at_least(args[2], 0, "ERR value is out of range, must be positive", &count, out))
        return 0;
    edit x = edit_existing(k, args[1], KV_ZSET, call, out, ks_reply_empty_array);
    if (x.value == NULL)
        return 0;
    uint32_t n = at_most(&x, count);
    shape layout = argc == 3 && out->protocol > 2 ? PAIRS : FLAT;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, layout == PAIRS ? n : 2ull * n);
    pop_members(&x, last, n, layout, out);
    return 0;
}

KS_VARIANT(ks_cmd_zpopmin, pop, false);
KS_VARIANT(ks_cmd_zpopmax, pop, true);

/* Pops from the first non-empty sorted set in `keys`, and replies with its key and up to `count` (member, score) pairs.
 * A `count` of 0 selects the reply format of BZPOPMIN: the key, one member and its score. Returns 1 without a reply if
 * none of the sets exists. */
static int pop_first(fc_keyspace *k, const fc_slice *keys, uint32_t n, bool last, int64_t count, const fc_call *call,
                     fc_resp_out *out)
{
    for (uint32_t i = 0; i < n; i++) {
        entry *e = ks_find(k, keys[i], call);
        if (e == NULL || (call->waited && entry_type(e) != KV_ZSET))
            continue;
        edit x = edit_entry(k, e, KV_ZSET, call, out);
        if (x.value == NULL)
            return 0;
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, count > 0 ? 2 : 3);
        ks_reply_text(out, keys[i]);
        if (count > 0)
            fc_resp_put_aggregate(out, FC_RESP_ARRAY, at_most(&x, count));
        pop_members(&x, last, count > 0 ? at_most(&x, count) : 1, count > 0 ? PAIRS : FLAT, out);
        return 0;
    }
    return 1;
}

int ks_cmd_bzpopmin(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return ks_check_timeout(args[argc - 1], out) ? pop_first(k, args + 1, argc - 2, false, 0, call, out) : 0;
}

int ks_cmd_bzpopmax(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return ks_check_timeout(args[argc - 1], out) ? pop_first(k, args + 1, argc - 2, true, 0, call, out) : 0;
}

int ks_cmd_bzmpop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    pop_request r;
    if (!ks_read_pop_request(args, argc, 2, "min", "max", &r, out) || !ks_check_timeout(args[1], out))
        return 0;
    return pop_first(k, r.keys, r.key_n, r.second, r.count, call, out);
}

int ks_cmd_zmpop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    pop_request r;
    if (ks_read_pop_request(args, argc, 1, "min", "max", &r, out) &&
        pop_first(k, r.keys, r.key_n, r.second, r.count, call, out) == 1)
        fc_resp_put_null_array(out);
    return 0;
}
