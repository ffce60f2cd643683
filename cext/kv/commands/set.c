/* Set commands. A set is a dict without values. Union, intersection and difference are in algebra.c. */
#include "commands.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"
#include "rows.h"

static int sadd(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    edit change = edit_begin(k, args[1], KV_SET, call, out);
    if (change.value == NULL)
        return 0;
    int64_t added = 0;
    for (uint32_t i = 2; i < argc; i++)
        added += dict_put(change.value, args[i], (fc_slice){0});
    edit_end_with_event(&change, added > 0, "sadd");
    return ks_reply_integer(out, added);
}

static int smove(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    entry *from = ks_find_typed(k, args[1], KV_SET, call, out, ks_reply_zero);
    if (from == NULL)
        return 0;
    const entry *to = ks_find(k, args[2], call);
    if (!ks_check_type(to, KV_SET, out))
        return 0;
    bool exists = dict_find(entry_value(from), args[3], NULL);
    fc_resp_put_integer(out, exists);
    if (!exists || to == from)
        return 0;
    edit source = edit_entry(k, from, KV_SET, call, out);
    dict_remove(source.value, args[3]);
    edit_end_with_event(&source, /*is_changed=*/true, "srem");
    edit target = edit_begin(k, args[2], KV_SET, call, out);
    bool added = dict_put(target.value, args[3], (fc_slice){0});
    edit_end_with_event(&target, added, "sadd");
    return 0;
}

static void reply_empty_set(fc_resp_out *out) { fc_resp_put_aggregate(out, FC_RESP_SET, 0); }

/* Implements SPOP. Members are chosen by index and are in the same order on all replicas, so every replica removes the
 * same ones. */
static int spop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t count = 1;
    if (argc > 3)
        return ks_reply_syntax(out);
    if (argc == 3 && !ks_read_at_least(args[2], /*min=*/0, "ERR value is out of range, must be positive", &count, out))
        return 0;
    edit change = edit_existing(k, args[1], KV_SET, call, out, argc == 3 ? reply_empty_set : fc_resp_put_null);
    if (change.value == NULL)
        return 0;
    uint32_t size = dict_count(change.value);
    uint32_t final_size = count < size ? size - (uint32_t)count : 0;
    uint64_t rng = call->seed;
    if (argc == 3)
        fc_resp_put_aggregate(out, FC_RESP_SET, size - final_size);
    for (; size > final_size; size--) {
        uint32_t index = (uint32_t)(fc_hash_next(&rng) % size);
        fc_slice name = dict_at(change.value, index).name;
        ks_reply_text(out, name);
        dict_remove(change.value, name);
    }
    edit_end_with_event(&change, count > 0, "spop");
    return 0;
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

static int sismember(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const entry *e = ks_find_typed(k, args[1], KV_SET, call, out, ks_reply_zero);
    if (e)
        fc_resp_put_integer(out, dict_find(entry_value(e), args[2], NULL));
    return 0;
}

static int smismember(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const entry *e = ks_find(k, args[1], call);
    if (!ks_check_type(e, KV_SET, out))
        return 0;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, argc - 2);
    for (uint32_t i = 2; i < argc; i++)
        fc_resp_put_integer(out, e && dict_find(entry_value(e), args[i], NULL));
    return 0;
}

static int smembers(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const entry *e = ks_find_typed(k, args[1], KV_SET, call, out, reply_empty_set);
    if (e == NULL)
        return 0;
    const dict *d = entry_value(e);
    fc_resp_put_aggregate(out, FC_RESP_SET, dict_count(d));
    dict_item item;
    for (dict_iter iter = {0}; dict_next(d, &iter, &item);)
        ks_reply_text(out, item.name);
    return 0;
}

const fc_command ks_set_commands[] = {
    KS_COMMAND("sadd", -3, sadd, "1.0.0", "key member...", "Add members", GROWS | FAST, GROUP_SET,
               .keys = {KEY(1, INSERTS)}),
    KS_COMMAND("srem", -3, ks_cmd_srem, "1.0.0", "key member...", "Remove members", WRITE | FAST, GROUP_SET,
               .keys = {KEY(1, DELETES)}),
    KS_COMMAND("smove", 4, smove, "1.0.0", "source destination member", "Move a member to another set", WRITE | FAST,
               GROUP_SET, .keys = {KEY(1, POPS), KEY(2, INSERTS)}),
    KS_COMMAND("spop", -2, spop, "1.0.0", "key [count]", "Remove members chosen at random", WRITE | FAST, GROUP_SET,
               .keys = {KEY(1, POPS)}, .tips = VARIES),
    KS_COMMAND("sismember", 3, sismember, "1.0.0", "key member", "Check whether a value is a member of a set",
               READONLY | FAST, GROUP_SET, .keys = {KEY(1, INSPECTS)}),
    KS_COMMAND("smismember", -3, smismember, "6.2.0", "key member...", "Check whether each value is a member of a set",
               READONLY | FAST, GROUP_SET, .keys = {KEY(1, READS)}),
    KS_COMMAND("scard", 2, ks_cmd_scard, "1.0.0", "key", "Get the number of members in a set", READONLY | FAST,
               GROUP_SET, .keys = {KEY(1, INSPECTS)}),
    KS_COMMAND("smembers", 2, smembers, "1.0.0", "key", "Get all members of a set", READONLY, GROUP_SET,
               .keys = {KEY(1, READS)}, .tips = UNORDERED),
    KS_COMMAND("srandmember", -2, ks_cmd_srandmember, "1.0.0", "key [count]", "Get random members of a set", READONLY,
               GROUP_SET, .keys = {KEY(1, READS)}, .tips = VARIES),
    KS_COMMAND("sscan", -3, ks_cmd_sscan, "2.8.0", "key cursor [MATCH pattern] [COUNT count]",
               "Iterate over the members of a set", READONLY, GROUP_SET, .keys = {KEY(1, READS)}, .tips = VARIES),
    KS_COMMAND("sinter", -2, ks_cmd_sinter, "1.0.0", "key...", "Get the intersection of sets", READONLY, GROUP_SET,
               .keys = {KEYS(1, -1, 1, READS)}, .tips = UNORDERED),
    KS_COMMAND("sunion", -2, ks_cmd_sunion, "1.0.0", "key...", "Get the union of sets", READONLY, GROUP_SET,
               .keys = {KEYS(1, -1, 1, READS)}, .tips = UNORDERED),
    KS_COMMAND("sdiff", -2, ks_cmd_sdiff, "1.0.0", "key...", "Get the difference of sets", READONLY, GROUP_SET,
               .keys = {KEYS(1, -1, 1, READS)}, .tips = UNORDERED),
    KS_COMMAND("sinterstore", -3, ks_cmd_sinterstore, "1.0.0", "destination key...", "Store the intersection of sets",
               GROWS | AMPLIFIES, GROUP_SET, .keys = {KEY(1, UPDATES), KEYS(2, -1, 1, READS)}),
    KS_COMMAND("sunionstore", -3, ks_cmd_sunionstore, "1.0.0", "destination key...", "Store the union of sets",
               GROWS | AMPLIFIES, GROUP_SET, .keys = {KEY(1, OVERWRITES), KEYS(2, -1, 1, READS)}),
    KS_COMMAND("sdiffstore", -3, ks_cmd_sdiffstore, "1.0.0", "destination key...", "Store the difference of sets",
               GROWS | AMPLIFIES, GROUP_SET, .keys = {KEY(1, OVERWRITES), KEYS(2, -1, 1, READS)}),
    KS_COMMAND("sintercard", -3, ks_cmd_sintercard, "7.0.0", "numkeys key... [LIMIT limit]",
               "Get the size of the intersection of sets", READONLY, GROUP_SET, .keys = {COUNTED_KEYS(1, READS)}),
    {0},
};
