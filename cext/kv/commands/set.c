/* Commands of single sets. Several at once: set_algebra.c. A set is a dict without values. */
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
    edit x = edit_found(k, args[1], KV_SET, call, out, say_zero);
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
    entry *from = find_typed(k, args[1], KV_SET, call, out, say_zero);
    if (from == NULL)
        return 0;
    const entry *to = find(k, args[2], call);
    if (to && entry_type(to) != KV_SET) {
        say_wrong_type(out);
        return 0;
    }
    bool there = dict_find(entry_value(from), args[3], NULL);
    fc_resp_put_integer(out, there);
    if (!there || to == from)
        return 0;
    edit source = edit_entry(k, from, KV_SET, call, out);
    dict_remove(source.value, args[3]);
    edit_end(&source, true);
    edit target = edit_begin(k, args[2], KV_SET, call, out);
    edit_end(&target, dict_put(target.value, args[3], (fc_slice){0}));
    return 0;
}

static void say_empty_set(fc_resp_out *out) { fc_resp_put_aggregate(out, FC_RESP_SET, 0); }

/* Each of them is drawn from those that are left: their order is that of all copies. */
static int spop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t count = 1;
    if (argc > 3) {
        say_syntax(out);
        return 0;
    }
    if (argc == 3 && !read_at_least(args[2], 0, "ERR value is out of range, must be positive", &count, out))
        return 0;
    edit x = edit_found(k, args[1], KV_SET, call, out, argc == 3 ? say_empty_set : say_null);
    if (x.value == NULL)
        return 0;
    uint32_t n = dict_count(x.value), left = count < n ? n - (uint32_t)count : 0;
    uint64_t chance = call->chance;
    if (argc == 3)
        fc_resp_put_aggregate(out, FC_RESP_SET, n - left);
    for (; n > left; n--) {
        fc_slice name = dict_at(x.value, (uint32_t)(fc_hash_next(&chance) % n)).name;
        say_text(out, name);
        dict_remove(x.value, name);
    }
    edit_end(&x, count > 0);
    return 0;
}

/* --- reading */

static int sismember(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    const entry *e = find_typed(k, args[1], KV_SET, call, out, say_zero);
    if (e)
        fc_resp_put_integer(out, dict_find(entry_value(e), args[2], NULL));
    return 0;
}

static int smismember(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const entry *e = find(k, args[1], call);
    if (e && entry_type(e) != KV_SET) {
        say_wrong_type(out);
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
    const entry *e = find_typed(k, args[1], KV_SET, call, out, say_zero);
    if (e)
        fc_resp_put_integer(out, dict_count(entry_value(e)));
    return 0;
}

static int smembers(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    const entry *e = find_typed(k, args[1], KV_SET, call, out, say_empty_set);
    if (e == NULL)
        return 0;
    const dict *d = entry_value(e);
    fc_resp_put_aggregate(out, FC_RESP_SET, dict_count(d));
    dict_item item;
    for (dict_walk w = {0}; dict_next(d, &w, &item);)
        say_text(out, item.name);
    return 0;
}

/* --- for entry.c */

static void *read_dict(const char *p, size_t n, const fc_hash_key *key) { return dict_read(p, n, false, key); }
static void *clone_dict(const void *d) { return dict_clone(d); }
/* What Redis says since 7.2; clients' tests look at "intset". */
static const char *encoding(const void *value)
{
    const dict *d = value;
    if (d->pack == NULL)
        return "hashtable";
    dict_item item;
    int64_t number;
    for (dict_walk w = {0}; dict_next(d, &w, &item);)
        if (!read_integer(item.name, &number))
            return "listpack";
    return "intset";
}

const collection_ops set_ops = {
    .free = dict_free,
    .bytes = dict_bytes,
    .clone = clone_dict,
    .track = dict_track,
    .write = dict_write,
    .picture_begin = dict_picture_begin,
    .picture_write = dict_picture_write,
    .picture_end = dict_picture_end,
    .read = read_dict,
    .encoding = encoding,
};

#define SET .group = "set"
#define READS .flags = FC_COMMAND_READS
#define GROWS .flags = FC_COMMAND_WRITES | FC_COMMAND_GROWS
#define TAKES .flags = FC_COMMAND_WRITES

const fc_command set_commands[] = {
    {"sadd", -3, GROWS, ONE_KEY, SET, .run = sadd, .since = "1.0.0", .syntax = "key member...",
     .summary = "Add members"},
    {"srem", -3, TAKES, ONE_KEY, SET, .run = srem, .since = "1.0.0", .syntax = "key member...",
     .summary = "Remove members"},
    {"smove", 4, TAKES, .first_key = 1, .last_key = 2, .key_step = 1, SET, .run = smove, .since = "1.0.0",
     .syntax = "source destination member", .summary = "Move a member to another set"},
    {"spop", -2, TAKES, ONE_KEY, SET, .run = spop, .since = "1.0.0", .syntax = "key [count]",
     .summary = "Remove members chosen at random"},
    {"sismember", 3, READS, ONE_KEY, SET, .run = sismember, .since = "1.0.0", .syntax = "key member",
     .summary = "Is this a member?"},
    {"smismember", -3, READS, ONE_KEY, SET, .run = smismember, .since = "6.2.0", .syntax = "key member...",
     .summary = "Which of these are members?"},
    {"scard", 2, READS, ONE_KEY, SET, .run = scard, .since = "1.0.0", .syntax = "key", .summary = "Number of members"},
    {"smembers", 2, READS, ONE_KEY, SET, .run = smembers, .since = "1.0.0", .syntax = "key", .summary = "All members"},
    {"srandmember", -2, READS, ONE_KEY, SET, .run = srandmember, .since = "1.0.0", .syntax = "key [count]",
     .summary = "Members chosen at random"},
    {"sscan", -3, READS, ONE_KEY, SET, .run = sscan, .since = "2.8.0",
     .syntax = "key cursor [MATCH pattern] [COUNT count]", .summary = "Walk over members step by step"},
    {"sinter", -2, READS, ALL_KEYS, SET, .run = sinter, .since = "1.0.0", .syntax = "key...",
     .summary = "Members that all sets have"},
    {"sunion", -2, READS, ALL_KEYS, SET, .run = sunion, .since = "1.0.0", .syntax = "key...",
     .summary = "Members that any of the sets has"},
    {"sdiff", -2, READS, ALL_KEYS, SET, .run = sdiff, .since = "1.0.0", .syntax = "key...",
     .summary = "Members of the first set that no other has"},
    {"sinterstore", -3, GROWS | FC_COMMAND_COSTLY, ALL_KEYS, SET, .run = sinterstore, .since = "1.0.0",
     .syntax = "destination key...", .summary = "Store what SINTER gives"},
    {"sunionstore", -3, GROWS | FC_COMMAND_COSTLY, ALL_KEYS, SET, .run = sunionstore, .since = "1.0.0",
     .syntax = "destination key...", .summary = "Store what SUNION gives"},
    {"sdiffstore", -3, GROWS | FC_COMMAND_COSTLY, ALL_KEYS, SET, .run = sdiffstore, .since = "1.0.0",
     .syntax = "destination key...", .summary = "Store what SDIFF gives"},
    {"sintercard", -3, READS, .count_at = 1, SET, .run = sintercard, .since = "7.0.0",
     .syntax = "numkeys key... [LIMIT limit]", .summary = "How many members all sets have"},
    {0},
};
