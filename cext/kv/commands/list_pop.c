/* List pop and move commands, including their blocking versions. */
#include <stdlib.h>

#include "commands.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/list.h"

static void pop_items(edit *x, bool back, uint64_t count, fc_resp_out *out)
{
    for (; count > 0; count--) {
        ks_reply_text(out, list_end(x->value, back));
        list_drop_end(x->value, back);
    }
    edit_end_with_event(x, true, back ? "rpop" : "lpop");
}

static uint64_t at_most(const edit *x, int64_t count)
{
    uint64_t length = ((const list *)x->value)->count;
    return (uint64_t)count < length ? (uint64_t)count : length;
}

/* Implements `LPOP key [count]`, or RPOP if `back` is set. */
static int pop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out, bool back)
{
    int64_t count = 1;
    if (argc > 3)
        return ks_reply_error(out, back ? "ERR wrong number of arguments for 'rpop' command"
                                        : "ERR wrong number of arguments for 'lpop' command");
    if (argc == 3 && !ks_read_at_least(args[2], 0, "ERR value is out of range, must be positive", &count, out))
        return 0;
    edit x = edit_existing(k, args[1], KV_LIST, call, out, argc == 3 ? fc_resp_put_null_array : fc_resp_put_null);
    if (x.value == NULL)
        return 0;
    if (argc == 3)
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, at_most(&x, count));
    if (count > 0)
        pop_items(&x, back, at_most(&x, count), out);
    return 0;
}

KS_VARIANT(ks_cmd_lpop, pop, false);
KS_VARIANT(ks_cmd_rpop, pop, true);

/* --- popping from the first non-empty list ------------------------------------------------------------------------ */

/* Pops from the first non-empty list in `keys`, and replies with its key and an array of up to `count` items. A `count`
 * of 0 selects the reply format of BLPOP: the key and one item. Returns 1 without a reply if none of the lists
 * exists. */
static int pop_first(fc_keyspace *k, const fc_slice *keys, uint32_t n, bool back, int64_t count, const fc_call *call,
                     fc_resp_out *out)
{
    for (uint32_t i = 0; i < n; i++) {
        entry *e = ks_find(k, keys[i], call);
        if (e == NULL || (call->waited && entry_type(e) != KV_LIST))
            continue;
        edit x = edit_entry(k, e, KV_LIST, call, out);
        if (x.value == NULL)
            return 0;
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
        ks_reply_text(out, keys[i]);
        if (count > 0)
            fc_resp_put_aggregate(out, FC_RESP_ARRAY, at_most(&x, count));
        pop_items(&x, back, count > 0 ? at_most(&x, count) : 1, out);
        return 0;
    }
    return 1;
}

int ks_cmd_blpop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return ks_check_timeout(args[argc - 1], out) ? pop_first(k, args + 1, argc - 2, false, 0, call, out) : 0;
}

int ks_cmd_brpop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return ks_check_timeout(args[argc - 1], out) ? pop_first(k, args + 1, argc - 2, true, 0, call, out) : 0;
}

int ks_cmd_blmpop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    pop_request r;
    if (!ks_read_pop_request(args, argc, 2, "left", "right", &r, out) || !ks_check_timeout(args[1], out))
        return 0;
    return pop_first(k, r.keys, r.key_n, r.second, r.count, call, out);
}

int ks_cmd_lmpop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    pop_request r;
    if (ks_read_pop_request(args, argc, 1, "left", "right", &r, out) &&
        pop_first(k, r.keys, r.key_n, r.second, r.count, call, out) == 1)
        fc_resp_put_null_array(out);
    return 0;
}

/* --- moving items between lists ----------------------------------------------------------------------------------- */

/* Moves one item between lists. Returns 1 without a reply if the source list does not exist. */
static int move(fc_keyspace *k, fc_slice from, fc_slice to, bool from_back, bool to_back, const fc_call *call,
                fc_resp_out *out)
{
    entry *e = ks_find(k, from, call);
    if (e == NULL || (call->waited && entry_type(e) != KV_LIST))
        return 1;
    edit source = edit_entry(k, e, KV_LIST, call, out);
    if (source.value == NULL)
        return 0;
    const entry *existing = ks_find(k, to, call);
    if (!ks_check_type(existing, KV_LIST, out))
        return 0;
    fc_slice item = list_end(source.value, from_back);
    char *copy = ks_malloc(item.n + 1);
    memcpy(copy, item.p, item.n);
    item.p = copy;
    ks_reply_text(out, item);
    list_drop_end(source.value, from_back);
    /* Push the item before the source's edit ends. That is the order of Redis's events, and a one-item list that is
     * also the destination would otherwise be deleted and lose its TTL. */
    const char *push = to_back ? "rpush" : "lpush";
    if (existing == e) {
        list_push(source.value, to_back, item);
        ks_notify(k, FC_NOTIFY_LIST, push, to);
    } else {
        edit target = edit_begin(k, to, KV_LIST, call, out);
        list_push(target.value, to_back, item);
        edit_end_with_event(&target, true, push);
    }
    edit_end_with_event(&source, true, from_back ? "rpop" : "lpop");
    free(copy);
    return 0;
}

static bool read_sides(const fc_slice *args, bool *from_back, bool *to_back, fc_resp_out *out)
{
    *from_back = fc_arg_is(args[0], "right");
    *to_back = fc_arg_is(args[1], "right");
    if ((*from_back || fc_arg_is(args[0], "left")) && (*to_back || fc_arg_is(args[1], "left")))
        return true;
    return ks_reply_syntax(out);
}

int ks_cmd_blmove(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    bool from_back, to_back;
    if (!read_sides(args + 3, &from_back, &to_back, out) || !ks_check_timeout(args[5], out))
        return 0;
    return move(k, args[1], args[2], from_back, to_back, call, out);
}

int ks_cmd_brpoplpush(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    return ks_check_timeout(args[3], out) ? move(k, args[1], args[2], true, false, call, out) : 0;
}

int ks_cmd_lmove(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    bool from_back, to_back;
    if (read_sides(args + 3, &from_back, &to_back, out) &&
        move(k, args[1], args[2], from_back, to_back, call, out) == 1)
        fc_resp_put_null(out);
    return 0;
}

int ks_cmd_rpoplpush(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    if (move(k, args[1], args[2], true, false, call, out) == 1)
        fc_resp_put_null(out);
    return 0;
}
