/* Set commands. A set is a dict without values. Union, intersection and difference are in set_algebra.c. */
#include "commands.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"

static int sadd(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    edit x = edit_begin(k, args[1], KV_SET, call, out);
    if (x.value == NULL)
        return 0;
    int64_t added = 0;
    for (uint32_t i = 2; i < argc; i++)
        added += dict_put(x.value, args[i], (fc_slice){0});
    edit_end(&x, added > 0);
    fc_resp_put_integer(out, added);
    return 0;
}

static int srem(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    edit x = edit_existing(k, args[1], KV_SET, call, out, ks_reply_zero);
    if (x.value == NULL)
        return 0;
    int64_t removed = 0;
    for (uint32_t i = 2; i < argc; i++)
        removed += dict_remove(x.value, args[i]);
    edit_end(&x, removed > 0);
    fc_resp_put_integer(out, removed);
    return 0;
}

static int smove(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    entry *from = ks_find_typed(k, args[1], KV_SET, call, out, ks_reply_zero);
    if (from == NULL)
        return 0;
    const entry *to = ks_find(k, args[2], call);
    if (to && entry_type(to) != KV_SET) {
        ks_reply_wrong_type(out);
        return 0;
    }
    bool exists = dict_find(entry_value(from), args[3], NULL);
    fc_resp_put_integer(out, exists);
    if (!exists || to == from)
        return 0;
    edit source = edit_entry(k, from, KV_SET, call, out);
    dict_remove(source.value, args[3]);
    edit_end(&source, true);
    edit target = edit_begin(k, args[2], KV_SET, call, out);
    edit_end(&target, dict_put(target.value, args[3], (fc_slice){0}));
    return 0;
}

static void reply_empty_set(fc_resp_out *out) { fc_resp_put_aggregate(out, FC_RESP_SET, 0); }

/* Members are chosen by index, and all replicas share the order, so they remove the same members. */
static int spop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t count = 1;
    if (argc > 3) {
        ks_reply_syntax(out);
        return 0;
    }
    if (argc == 3 && !ks_read_at_least(args[2], 0, "ERR value is out of range, must be positive", &count, out))
        return 0;
    edit x = edit_existing(k, args[1], KV_SET, call, out, argc == 3 ? reply_empty_set : ks_reply_null);
    if (x.value == NULL)
        return 0;
    uint32_t n = dict_count(x.value), left = count < n ? n - (uint32_t)count : 0;
    uint64_t rng = call->seed;
    if (argc == 3)
        fc_resp_put_aggregate(out, FC_RESP_SET, n - left);
    for (; n > left; n--) {
        fc_slice name = dict_at(x.value, (uint32_t)(fc_hash_next(&rng) % n)).name;
        ks_reply_text(out, name);
        dict_remove(x.value, name);
    }
    edit_end(&x, count > 0);
    return 0;
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

static int sismember(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    const entry *e = ks_find_typed(k, args[1], KV_SET, call, out, ks_reply_zero);
    if (e)
        fc_resp_put_integer(out, dict_find(entry_value(e), args[2], NULL));
    return 0;
}

static int smismember(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const entry *e = ks_find(k, args[1], call);
    if (e && entry_type(e) != KV_SET) {
        ks_reply_wrong_type(out);
        return 0;
    }
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, argc - 2);
    for (uint32_t i = 2; i < argc; i++)
        fc_resp_put_integer(out, e && dict_find(entry_value(e), args[i], NULL));
    return 0;
}

static int scard(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    const entry *e = ks_find_typed(k, args[1], KV_SET, call, out, ks_reply_zero);
    if (e)
        fc_resp_put_integer(out, dict_count(entry_value(e)));
    return 0;
}

static int smembers(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    const entry *e = ks_find_typed(k, args[1], KV_SET, call, out, reply_empty_set);
    if (e == NULL)
        return 0;
    const dict *d = entry_value(e);
    fc_resp_put_aggregate(out, FC_RESP_SET, dict_count(d));
    dict_item item;
    for (dict_iter w = {0}; dict_next(d, &w, &item);)
        ks_reply_text(out, item.name);
    return 0;
}

/* --- collection_ops ----------------------------------------------------------------------------------------------- */

static void *read_dict(const char *p, size_t n, const fc_hash_key *key) { return dict_read(p, n, false, key); }
static void *clone_dict(const void *d) { return dict_clone(d); }
/* Reports the encoding names of Redis 7.2, because client test suites check for "intset". */
static const char *encoding(const void *value)
{
    const dict *d = value;
    if (d->pack == NULL)
        return "hashtable";
    dict_item item;
    int64_t number;
    for (dict_iter w = {0}; dict_next(d, &w, &item);)
        if (!ks_read_integer(item.name, &number))
            return "listpack";
    return "intset";
}

const collection_ops ks_set_ops = {
    .free = dict_free,
    .bytes = dict_bytes,
    .clone = clone_dict,
    .track = dict_track,
    .write = dict_write,
    .view_begin = dict_view_begin,
    .view_write = dict_view_write,
    .view_end = dict_view_end,
    .read = read_dict,
    .encoding = encoding,
};

#define SET .group = "set"
#define READS .flags = FC_COMMAND_READS
#define GROWS .flags = FC_COMMAND_WRITES | FC_COMMAND_GROWS
#define WRITES .flags = FC_COMMAND_WRITES

const fc_command ks_set_commands[] = {
    {"sadd", -3, GROWS, ONE_KEY, SET, .run = sadd, .since = "1.0.0", .syntax = "key member...",
     .summary = "Add members"},
    {"srem", -3, WRITES, ONE_KEY, SET, .run = srem, .since = "1.0.0", .syntax = "key member...",
     .summary = "Remove members"},
    {"smove", 4, WRITES, .first_key = 1, .last_key = 2, .key_step = 1, SET, .run = smove, .since = "1.0.0",
     .syntax = "source destination member", .summary = "Move a member to another set"},
    {"spop", -2, WRITES, ONE_KEY, SET, .run = spop, .since = "1.0.0", .syntax = "key [count]",
     .summary = "Remove members chosen at random"},
    {"sismember", 3, READS, ONE_KEY, SET, .run = sismember, .since = "1.0.0", .syntax = "key member",
     .summary = "Check whether a value is a member of a set"},
    {"smismember", -3, READS, ONE_KEY, SET, .run = smismember, .since = "6.2.0", .syntax = "key member...",
     .summary = "Check whether each value is a member of a set"},
    {"scard", 2, READS, ONE_KEY, SET, .run = scard, .since = "1.0.0", .syntax = "key",
     .summary = "Get the number of members in a set"},
    {"smembers", 2, READS, ONE_KEY, SET, .run = smembers, .since = "1.0.0", .syntax = "key",
     .summary = "Get all members of a set"},
    {"srandmember", -2, READS, ONE_KEY, SET, .run = ks_cmd_srandmember, .since = "1.0.0", .syntax = "key [count]",
     .summary = "Get random members of a set"},
    {"sscan", -3, READS, ONE_KEY, SET, .run = ks_cmd_sscan, .since = "2.8.0",
     .syntax = "key cursor [MATCH pattern] [COUNT count]", .summary = "Iterate over the members of a set"},
    {"sinter", -2, READS, ALL_KEYS, SET, .run = ks_cmd_sinter, .since = "1.0.0", .syntax = "key...",
     .summary = "Get the intersection of sets"},
    {"sunion", -2, READS, ALL_KEYS, SET, .run = ks_cmd_sunion, .since = "1.0.0", .syntax = "key...",
     .summary = "Get the union of sets"},
    {"sdiff", -2, READS, ALL_KEYS, SET, .run = ks_cmd_sdiff, .since = "1.0.0", .syntax = "key...",
     .summary = "Get the difference of sets"},
    {"sinterstore", -3, GROWS | FC_COMMAND_COSTLY, ALL_KEYS, SET, .run = ks_cmd_sinterstore, .since = "1.0.0",
     .syntax = "destination key...", .summary = "Store the intersection of sets"},
    {"sunionstore", -3, GROWS | FC_COMMAND_COSTLY, ALL_KEYS, SET, .run = ks_cmd_sunionstore, .since = "1.0.0",
     .syntax = "destination key...", .summary = "Store the union of sets"},
    {"sdiffstore", -3, GROWS | FC_COMMAND_COSTLY, ALL_KEYS, SET, .run = ks_cmd_sdiffstore, .since = "1.0.0",
     .syntax = "destination key...", .summary = "Store the difference of sets"},
    {"sintercard", -3, READS, .count_at = 1, SET, .run = ks_cmd_sintercard, .since = "7.0.0",
     .syntax = "numkeys key... [LIMIT limit]", .summary = "Get the size of the intersection of sets"},
    {0},
};
