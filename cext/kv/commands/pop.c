/* Commands that pop from lists and sorted sets or move between lists, including their blocking versions. */
#include <stdlib.h>

#include "commands.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/list.h"
#include "kv/keyspace/zset.h"

static void pop_items(edit *change, bool back, uint64_t count, fc_resp_out *out)
{
    for (; count > 0; count--) {
        ks_reply_text(out, list_end(change->value, back));
        list_drop_end(change->value, back);
    }
    edit_end_with_event(change, /*is_changed=*/true, back ? "rpop" : "lpop");
}

typedef enum shape { FLAT, PAIRS } shape; /* Reply layout: a flat array, or [member, score] pairs. */

/* Pops `count` members with the lowest scores, or with the highest if `last` is set, and ends the edit. */
static void pop_members(edit *change, bool last, uint32_t count, shape layout, fc_resp_out *out)
{
    zset *z = change->value;
    uint32_t size = zset_count(z);
    zset_item item;
    zset_iter iter = zset_from(z, last ? size - 1 : 0, last);
    for (uint32_t i = 0; i < count && zset_next(&iter, &item); i++) {
        if (layout == PAIRS)
            fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
        ks_reply_text(out, item.name);
        fc_resp_put_double(out, item.score);
    }
    uint32_t first_rank = last ? size - count : 0;
    zset_remove_ranks(z, first_rank, first_rank + count);
    edit_end_with_event(change, count > 0, last ? "zpopmax" : "zpopmin");
}

/* Limits `count` to the size of the collection. */
static uint64_t at_most(const edit *change, int64_t count)
{
    uint64_t length = ks_collection_count(change->type, change->value);
    return (uint64_t)count < length ? (uint64_t)count : length;
}

/* Implements `LPOP key [count]`, or RPOP if `back` is set. */
static int pop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out, bool back)
{
    int64_t count = 1;
    if (argc > 3)
        return ks_reply_error(out, back ? "ERR wrong number of arguments for 'rpop' command"
                                        : "ERR wrong number of arguments for 'lpop' command");
    if (argc == 3 && !ks_read_at_least(args[2], /*min=*/0, "ERR value is out of range, must be positive", &count, out))
        return 0;
    edit change = edit_existing(k, args[1], KV_LIST, call, out, argc == 3 ? fc_resp_put_null_array : fc_resp_put_null);
    if (change.value == NULL)
        return 0;
    if (argc == 3)
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, at_most(&change, count));
    if (count > 0)
        pop_items(&change, back, at_most(&change, count), out);
    return 0;
}

KS_VARIANT(ks_cmd_lpop, pop, false);
KS_VARIANT(ks_cmd_rpop, pop, true);

/* Implements `ZPOPMIN key [count]`, or ZPOPMAX if `last` is set. */
static int zpop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out, bool last)
{
    int64_t count = 1;
    if (argc > 3)
        return ks_reply_syntax(out);
    if (argc == 3 && !ks_read_at_least(args[2], /*min=*/0, "ERR value is out of range, must be positive", &count, out))
        return 0;
    edit change = edit_existing(k, args[1], KV_ZSET, call, out, ks_reply_empty_array);
    if (change.value == NULL)
        return 0;
    uint32_t popped = (uint32_t)at_most(&change, count);
    /* As in Redis, the pairs are nested only in RESP3, and only if a count is given. */
    shape layout = argc == 3 && out->protocol > 2 ? PAIRS : FLAT;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, layout == PAIRS ? popped : 2ull * popped);
    pop_members(&change, last, popped, layout, out);
    return 0;
}

KS_VARIANT(ks_cmd_zpopmin, zpop, false);
KS_VARIANT(ks_cmd_zpopmax, zpop, true);

/* --- popping from the first non-empty collection ------------------------------------------------------------------ */

typedef struct pop_request {
    const fc_slice *keys;
    uint32_t key_n;
    bool last; /* The direction is RIGHT or MAX, rather than LEFT or MIN. */
    int64_t count;
} pop_request;

/* Pops from the first non-empty list or sorted set, and replies with its key and an array of up to r.count items or
 * (member, score) pairs. A count of 0 selects the reply format of BLPOP and BZPOPMIN: the key, and one item or one
 * member and its score. Returns 1 without a reply if none of the keys exists. */
static int pop_first(fc_keyspace *k, kv_type type, pop_request r, const fc_call *call, fc_resp_out *out)
{
    for (uint32_t i = 0; i < r.key_n; i++) {
        entry *e = ks_find(k, r.keys[i], call);
        /* A client that is already blocked keeps waiting if a key now has another type. */
        if (e == NULL || (call->waited && entry_type(e) != type))
            continue;
        edit change = edit_entry(k, e, type, call, out);
        if (change.value == NULL)
            return 0;
        uint64_t popped = r.count > 0 ? at_most(&change, r.count) : 1;
        bool is_key_member_score = type == KV_ZSET && r.count == 0;
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, is_key_member_score ? 3 : 2);
        ks_reply_text(out, r.keys[i]);
        if (r.count > 0)
            fc_resp_put_aggregate(out, FC_RESP_ARRAY, popped);
        if (type == KV_LIST)
            pop_items(&change, r.last, popped, out);
        else
            pop_members(&change, r.last, (uint32_t)popped, r.count > 0 ? PAIRS : FLAT, out);
        return 0;
    }
    return 1;
}

/* Implements BLPOP, BRPOP, BZPOPMIN and BZPOPMAX. Returns 1 without a reply if the client must block. */
static int pop_one(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                   kv_type type, bool last)
{
    /* The count 0 pops one element and selects the reply format of these commands. */
    pop_request r = {.keys = args + 1, .key_n = argc - 2, .last = last, .count = 0};
    if (!ks_check_timeout(args[argc - 1], out))
        return 0;
    return pop_first(k, type, r, call, out);
}

KS_VARIANT(ks_cmd_blpop, pop_one, KV_LIST, false);
KS_VARIANT(ks_cmd_brpop, pop_one, KV_LIST, true);
KS_VARIANT(ks_cmd_bzpopmin, pop_one, KV_ZSET, false);
KS_VARIANT(ks_cmd_bzpopmax, pop_one, KV_ZSET, true);

/* Implements LMPOP and ZMPOP, and their blocking versions: `[timeout] numkeys key [key ...] direction [COUNT n]`.
 * Returns 1 without a reply if the client must block. */
static int pop_many(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                    kv_type type, bool blocks)
{
    int64_t numkeys;
    uint32_t numkeys_at = blocks ? 2 : 1;
    if (!ks_read_at_least(args[numkeys_at], /*min=*/1, "ERR numkeys should be greater than 0", &numkeys, out))
        return 0;
    if (numkeys >= argc - numkeys_at - 1) /* One argument must remain for the direction. */
        return ks_reply_syntax(out);
    uint32_t direction_at = numkeys_at + 1 + (uint32_t)numkeys;
    const char *first_end = type == KV_LIST ? "left" : "min";
    const char *last_end = type == KV_LIST ? "right" : "max";
    pop_request r = {.keys = args + numkeys_at + 1,
                     .key_n = (uint32_t)numkeys,
                     .last = fc_arg_is(args[direction_at], last_end),
                     .count = 1};
    bool has_count = argc >= direction_at + 3 && fc_arg_is(args[direction_at + 1], "count");
    if (!r.last && !fc_arg_is(args[direction_at], first_end))
        return ks_reply_syntax(out);
    if (has_count &&
        !ks_read_at_least(args[direction_at + 2], /*min=*/1, "ERR count should be greater than 0", &r.count, out))
        return 0;
    if (argc > direction_at + (has_count ? 3 : 1))
        return ks_reply_syntax(out);
    if (blocks)
        return ks_check_timeout(args[1], out) ? pop_first(k, type, r, call, out) : 0;
    bool all_missing = pop_first(k, type, r, call, out) == 1;
    if (all_missing)
        fc_resp_put_null_array(out);
    return 0;
}

KS_VARIANT(ks_cmd_lmpop, pop_many, KV_LIST, false);
KS_VARIANT(ks_cmd_blmpop, pop_many, KV_LIST, true);
KS_VARIANT(ks_cmd_zmpop, pop_many, KV_ZSET, false);
KS_VARIANT(ks_cmd_bzmpop, pop_many, KV_ZSET, true);

/* --- moving items between lists ----------------------------------------------------------------------------------- */

/* Moves one item between lists. Returns 1 without a reply if the source list does not exist. */
static int move(fc_keyspace *k, fc_slice from, fc_slice to, bool from_back, bool to_back, const fc_call *call,
                fc_resp_out *out)
{
    entry *e = ks_find(k, from, call);
    /* A client that is already blocked keeps waiting if the key now has another type. */
    if (e == NULL || (call->waited && entry_type(e) != KV_LIST))
        return 1;
    edit source = edit_entry(k, e, KV_LIST, call, out);
    if (source.value == NULL)
        return 0;
    const entry *destination = ks_find(k, to, call);
    if (!ks_check_type(destination, KV_LIST, out))
        return 0;
    fc_slice item = list_end(source.value, from_back);
    /* The item must be copied, because dropping it invalidates the slice. */
    char *copy = ks_malloc(item.n + 1);
    memcpy(copy, item.p, item.n);
    item.p = copy;
    ks_reply_text(out, item);
    list_drop_end(source.value, from_back);
    /* Push the item before the source's edit ends. That is the order of Redis's events, and a one-item list that is
     * also the destination would otherwise be deleted and lose its TTL. */
    const char *push_event = to_back ? "rpush" : "lpush";
    if (destination == e) {
        list_push(source.value, to_back, item);
        ks_notify(k, FC_NOTIFY_LIST, push_event, to);
    } else {
        edit target = edit_begin(k, to, KV_LIST, call, out);
        list_push(target.value, to_back, item);
        edit_end_with_event(&target, /*is_changed=*/true, push_event);
    }
    edit_end_with_event(&source, /*is_changed=*/true, from_back ? "rpop" : "lpop");
    free(copy);
    return 0;
}

static bool read_sides(const fc_slice *args, bool *from_back, bool *to_back, fc_resp_out *out)
{
    *from_back = fc_arg_is(args[0], "right");
    *to_back = fc_arg_is(args[1], "right");
    if (!*from_back && !fc_arg_is(args[0], "left"))
        return ks_reply_syntax(out);
    if (!*to_back && !fc_arg_is(args[1], "left"))
        return ks_reply_syntax(out);
    return true;
}

int ks_cmd_blmove(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    bool from_back, to_back;
    if (!read_sides(args + 3, &from_back, &to_back, out) || !ks_check_timeout(args[5], out))
        return 0;
    return move(k, args[1], args[2], from_back, to_back, call, out);
}

int ks_cmd_brpoplpush(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    if (!ks_check_timeout(args[3], out))
        return 0;
    return move(k, args[1], args[2], /*from_back=*/true, /*to_back=*/false, call, out);
}

int ks_cmd_lmove(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    bool from_back, to_back;
    if (!read_sides(args + 3, &from_back, &to_back, out))
        return 0;
    /* `move` returns 1 where BLMOVE would block, and has then written no reply. */
    bool source_is_missing = move(k, args[1], args[2], from_back, to_back, call, out) == 1;
    if (source_is_missing)
        fc_resp_put_null(out);
    return 0;
}

int ks_cmd_rpoplpush(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    bool source_is_missing = move(k, args[1], args[2], /*from_back=*/true, /*to_back=*/false, call, out) == 1;
    if (source_is_missing)
        fc_resp_put_null(out);
    return 0;
}
